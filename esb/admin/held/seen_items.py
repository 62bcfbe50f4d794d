"""Selects the held items of an action, without those that its caller cannot have seen."""

from typing import NamedTuple

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import WithLater
from esb.admin.store.dead_letter_queries import DeadLetter, Selection, read_dead_letters
from esb.admin.store.held_marks import keep_seen
from esb.admin.store.message_queries import HeldKind
from esb.errors import EsbError

MAX_ROWS = 1_000_000
"""More rows than any store has of one kind."""


class ItemChanged(EsbError):
    """A held item is no longer as the caller has seen it."""

    code = "C409"
    admin_status = 409


class SeenItems(NamedTuple):
    """The held items that an action takes, and the part of its response that counts the others."""

    deliveries: list[DeadLetter]
    messages: list[DeadLetter]
    later: WithLater


async def select_seen(control: ControlBus, kind: HeldKind, selection: Selection, seen: str | None) -> SeenItems:
    """Reads the selected held items, without those that were held or changed after `seen`. Raises BadRequest."""
    selected = await control.query(read_dead_letters, kind, selection, limit=MAX_ROWS)
    items = await control.query(keep_seen, selected, seen)
    return SeenItems(
        deliveries=[item for item in items if not item.is_message],
        messages=[item for item in items if item.is_message],
        later=count_later(len(selected) - len(items)),
    )


def count_later(count: int) -> WithLater:
    """The part of a response that counts the items which an action has left alone."""
    return {"later": count} if count else {}
