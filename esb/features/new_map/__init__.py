"""`esb new map`: infers the maps between two samples, and marks the rules that the samples do not prove.

Begin with `suggestion.py`. `scopes.py` lists the values of the source, `terms.py` defines a candidate rule, and
`matching.py` builds an outline with `field_choice.py` and `list_choice.py`. `map_text.py` writes it as TOML.
"""

from collections.abc import Sequence

lazy import click

from esb.hooks import hook
lazy from esb.cli.cli_part import CliPart
lazy from esb.features.new_map.commands import new_map


@hook
def esb_cli() -> CliPart:
    return CliPart(verbs=_list_verbs)


def _list_verbs(group: str) -> Sequence[click.Command]:
    if group != "new":
        return ()
    return (new_map,)
