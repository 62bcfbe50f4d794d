"""`esb new map`: infers the maps between two samples, and marks the rules that the samples do not prove.

Begin with `suggestion.py`. `scopes.py` lists the values of the source, `terms.py` defines a candidate rule, and
`matching.py` builds an outline with `field_choice.py` and `list_choice.py`. `map_text.py` writes it as TOML.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    import click

    from esb.cli.cli_part import CliPart


@hook
def esb_cli() -> CliPart:
    from esb.cli.cli_part import CliPart

    return CliPart(verbs=_list_verbs)


def _list_verbs(group: str) -> Sequence[click.Command]:
    if group != "new":
        return ()
    from esb.features.new_map.commands import new_map

    return (new_map,)
