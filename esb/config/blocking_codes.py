"""The findings that always block, and whose own hint is the usual answer. A waiver is the only other one.

A finding that has several settings to offer, or that blocks only for some causes, uses `Diagnostics.block` instead.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from esb.config.specs.components import Place
from esb.config.toml.answers import offer_waiver, waiver_answer
from esb.errors import Problem, as_blocking

BLOCKING_CODES: Final[Mapping[str, str]] = {
    "W311": "if the broker's consumer_timeout is longer",
    "W313": "if a repeated event does no harm",
    "W314": "if the server redirects only to results",
    "W320": "if you keep the case for later",
    "W325": "if no file will fit both patterns",
    "W364": "if the gathered message needs no time",
    "W365": "if the case is meant to be off",
    "W366": "if it is meant to be false",
    "W367": "if it does what you mean",
    "W377": "if the target is meant to get rejected messages, as an archive is",
    "W423": "if that part need not be checked",
    "W443": "if the type of the shape is right",
    "W445": "if the receiver takes both forms",
    "W446": "if the receiver wants a string",
    "W450": "if the times are right",
    "W470": "if the field is meant to be absent",
    "W471": "if the contract is incomplete",
    "W502": "if a late request does no harm",
    "W530": "if the plugin reads the secret itself",
    "W550": "if the order does not matter",
    "W590": "if the address is right",
    "W640": "if the route needs only the events of other buses",
    "W680": "if the way is encrypted by other means",
    "W750": "if the path is right",
    "W751": "if the separator belongs to the text",
    "W752": "if the field never repeats, and you mean its characters or names",
    "W770": "if the IDs are meant to be equal",
    "W782": "if the sender needs no reply",
    "W810": "if no such data is kept too long",
    "W820": "if the fallback is meant",
    "W821": "if the braces are meant as text",
    "W822": "if the target needs no such value",
    "W910": "if the way is encrypted by other means",
    "W950": "if the braces are meant as text",
    "W951": "if the receiver decodes it twice",
    "W952": "if the message is meant to go on whole",
    "W956": "if the field really has this name",
    "W993": "the routes never write the same rows",
}
"""Each code, and when its waiver is right."""


def as_finding(problem: Problem, raw_values: Mapping[str, Any]) -> Problem:
    """Turns a warning with one of these codes into a blocking finding that also offers its waiver."""
    condition = BLOCKING_CODES.get(problem.code)
    if condition is None or problem.is_blocking:
        return problem
    waiver = waiver_answer(problem.code, _find_section(problem.place, raw_values), condition)
    return as_blocking(replace(problem, hint=offer_waiver(problem.hint, waiver)))


def _find_section(place: str, raw_values: Mapping[str, Any]) -> Place:
    """Returns the kind and the name of the section that has a place, or the whole place if it is in no section.

    A name can contain dots, so only the configuration shows where it ends.
    """
    kind, _, rest = place.partition(".")
    sections = raw_values.get(kind)
    if not isinstance(sections, Mapping):
        return (place,)
    names = [name for name in sections if f"{rest}.".startswith(f"{name}.")]
    return (kind, max(names, key=len)) if names else (place,)
