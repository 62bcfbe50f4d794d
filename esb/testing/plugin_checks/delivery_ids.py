"""Tries the declaration `idempotent="by id"`: both attempts of a delivery must bring the peer the same id.

The peer's record alone cannot decide that. A right target may hash the id, add the time, or send the id in a header
that its peer does not record. So the check also watches whether the target reads the id at all.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from msgspec import field
from msgspec.structs import asdict

from esb.message.message import Delivery
from esb.testing.plugin_checks.findings import Violation

_HINT: Final = 'Send delivery.id with each attempt, or declare idempotent as "yes" or "no"'
_FIELDS_WITH_ID: Final = ("id", "message_id", "values")


class WatchedDelivery(Delivery, frozen=True, kw_only=True):
    """A delivery that notes when its id is read, directly or in a filled template. Its copies share the notes."""

    id_reads: list[str] = field(default_factory=list)

    @classmethod
    def of(cls, delivery: Delivery) -> WatchedDelivery:
        return cls(**asdict(delivery))

    def __getattribute__(self, name: str) -> Any:
        value = super().__getattribute__(name)
        if name in _FIELDS_WITH_ID and super().__getattribute__("message_id") in str(value):
            self.id_reads.append(name)
        return value


def compare_attempts(delivery_id: str, first: Sequence[bytes], repeat: Sequence[bytes], *, is_read: bool) -> str:
    """Describes the id in the messages that the peer got in two attempts. Raises Violation if the id changes."""
    if not first or not repeat:
        return '"by id" is not confirmed: no peer has recorded both attempts'
    first_ids = _find_ids(delivery_id, first)
    repeat_ids = _find_ids(delivery_id, repeat)
    if first_ids & repeat_ids:
        return "the peer gets the same id"
    if first_ids and repeat_ids:
        raise Violation(f"the id {min(first_ids)!r} became {min(repeat_ids)!r}. {_HINT}")
    if is_read or first_ids or repeat_ids:
        return '"by id" is not confirmed: the id is not in both records of the peer'
    if not any(message in first for message in repeat):
        raise Violation(f"it never reads the id, and {first[0]!r:.60} became {repeat[0]!r:.60}. {_HINT}")
    return '"by id" is not confirmed: it never reads the id, so the body must have one'


def _find_ids(delivery_id: str, messages: Sequence[bytes]) -> set[str]:
    """Finds the id in the messages, together with the number of an attempt behind it, such as `-2`."""
    pattern = re.escape(delivery_id) + r"(?:[-_]\d\b)?"
    return set(re.findall(pattern, repr(messages)))  # some peers record strings or objects
