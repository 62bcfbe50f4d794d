"""The few states that pages show for the many stored states of messages and deliveries."""

import re
from typing import Final

from msgspec import Struct

from esb.message.causes import name_state


class ShownState(Struct, frozen=True):
    """The state of a message or delivery, as pages show it. `tone` gives the icon and the colour."""

    tone: str
    word: str


_WAITING: Final = ShownState("waiting", "waiting")
HELD: Final = ShownState("attention", "held")
"""The one state of all that waits for a person. Its reason says the rest."""
_STATES: Final = frozendict(
    open=_WAITING,
    due=_WAITING,
    forwarded=_WAITING,
    held=HELD,
    delivered=ShownState("ok", "delivered"),
    done=ShownState("ok", "done"),
    expired=ShownState("attention", "expired"),
)
_ENDINGS: Final = frozendict(
    drop="dropped",
    park=HELD.word,
    dead=HELD.word,
    quarantine=HELD.word,
    reply="answered",
    note="noted",
)
_KIND_OF_HELD: Final = re.compile(r" \((?:dead|parked|quarantined)\)(?=: \d)")


def show_state(stored: str) -> ShownState:
    """Translates a stored state into the one that pages show. Any other, such as "dropped", keeps its name."""
    return _STATES.get(name_state(stored), ShownState("idle", stored))


def name_outcome(outcome: str) -> str:
    """Rewrites a text of `format_outcome` in the words of the page: a leading "parked" becomes "held"."""
    stored, space, rest = outcome.partition(" ")
    return name_state(stored) + space + rest


def name_ending(ending: str) -> str:
    """Says what the end of a case does to a message: "park" becomes "held". A reason behind it stays."""
    kind, space, reason = ending.partition(" ")
    return _ENDINGS.get(kind, kind) + space + reason


def without_held_kinds(summary: str) -> str:
    """Rewrites the stored summary of an alert for the page, which has one word for all held items."""
    return _KIND_OF_HELD.sub("", summary)
