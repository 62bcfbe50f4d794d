"""The few states that pages show for the many stored states of messages and deliveries."""

from typing import Final

from msgspec import Struct


class ShownState(Struct, frozen=True):
    """The state of a message or delivery, as pages show it.

    `tone` gives the icon and the colour. `detail` tells apart the stored states that share a word.
    """

    tone: str
    word: str
    detail: str = ""


_STATES: Final = frozendict(
    open=ShownState("waiting", "waiting"),
    due=ShownState("waiting", "waiting"),
    forwarded=ShownState("waiting", "waiting"),
    held=ShownState("attention", "held"),
    dead=ShownState("attention", "held", "dead letter"),
    quarantined=ShownState("attention", "held", "quarantined"),
    parked=ShownState("attention", "held", "parked"),
    unmatched=ShownState("attention", "held", "parked, unmatched"),
    delivered=ShownState("ok", "delivered"),
    done=ShownState("ok", "done"),
    split=ShownState("idle", "passed on", "split"),
    gathered=ShownState("idle", "passed on", "gathered"),
    dropped=ShownState("idle", "ended", "dropped"),
    expired=ShownState("attention", "ended", "expired"),
    superseded=ShownState("idle", "ended", "superseded"),
)


def show_state(stored: str) -> ShownState:
    """Translates a stored state into the one that pages show.

    A state that only a newer node knows keeps its name.
    """
    return _STATES.get(stored, ShownState("idle", stored))


def name_state(stored: str) -> str:
    """Returns the shown word for a stored state, with its detail, such as "held (parked)"."""
    shown = show_state(stored)
    return f"{shown.word} ({shown.detail})" if shown.detail else shown.word


def name_outcome(outcome: str) -> str:
    """Rewrites a text of `format_outcome` in the words of the page: a leading "parked" becomes "held (parked)"."""
    stored, space, rest = outcome.partition(" ")
    return name_state(stored) + space + rest if show_state(stored).word == "held" else outcome
