"""The names of the effects that a delivery has at its target, and their sentences. This module loads no engine."""

from collections.abc import Iterable, Mapping
from typing import Final, Literal, TypedDict

from esb.admin.api.merge_rules import Identity
from esb.redaction import printable

Effect = Literal["adds", "replaces", "changes", "reads", "retries", "doubles", "rekeys", "may-double"]

EFFECT_WORDS: Final[Mapping[Effect, str]] = {
    "adds": "added, for the first time",
    "replaces": "replaces what the target has under the same key, if anything",
    "changes": "sent for the first time, and may change what the target has",
    "reads": "only reads, and changes nothing",
    "retries": "added, unless an earlier attempt has arrived",
    "doubles": "added a second time. What was sent before stays, so the target gets it twice",
    "rekeys": "added a second time, under another key. What was sent under the old key stays",
    "may-double": "may be added a second time. esb cannot tell whether it replaces what was sent before",
}
DOUBLING: Final[frozenset[Effect]] = frozenset({"doubles", "rekeys", "may-double"})
"""With these effects the target may keep the old content beside the new one, so a person must agree."""


class EffectJson(TypedDict):
    """The number of deliveries that an action would send to one target with one effect.

    `address` is that of the configuration, and has no value of a message. `about` has the effect in words.
    """

    target: Identity[str]
    effect: Identity[Effect]
    count: int
    address: str
    about: str
    needs_consent: bool


def describe_effects(effects: Iterable[EffectJson]) -> list[str]:
    """Returns the lines that a command prints before it sends. Those that need consent begin with "!"."""
    lines = []
    for item in effects:
        mark = "! " if item["needs_consent"] else ""
        address = item["address"] and f" ({printable(item['address'])})"
        lines.append(f"{mark}{item['count']} to {item['target']}{address}: {item['about']}")
    return lines
