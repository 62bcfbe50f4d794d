"""Holds a message of an inbox that would overwrite a newer value.

A home that is cut off from the broker goes on accepting from its own callers, while older messages wait in its inbox.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from esb.engine.bus import Bus
from esb.engine.store.records import NewMessage
from esb.errors import MessageError, Problem
from esb.features.cluster.forwarded_messages import to_incoming
from esb.features.cluster.inbox.frames import InboxFrame
from esb.message.joined_rows import ANY_KEY
from esb.plugin.sources import Incoming

_DIRECT: Final = """WITH RECURSIVE family(id, at, uid) AS (
SELECT id, accepted_at, uid FROM message m WHERE accepted_at > ? AND made = 'source'
AND NOT EXISTS (SELECT 1 FROM ledger WHERE message_row = m.id)
UNION ALL SELECT m.id, f.at, f.uid FROM family f JOIN message m ON m.parent = f.id)
SELECT d.target, d.order_key, f.at, f.uid FROM family f JOIN delivery d ON d.message = f.id
WHERE d.order_key IS NOT NULL
UNION ALL SELECT 'route ' || t.line, t.key, f.at, f.uid FROM family f JOIN turn t ON t.message = f.id ORDER BY at"""
"""The keys of the messages that callers have sent to this node itself: those of an inbox have a source message id."""
_EVERY_KEY: Final = None

NewestKeys = dict[tuple[str, str | None], tuple[float, str]]
"""The time and the id of the newest message, by its target or ordered route, and its key."""


class Overtaking:
    """Judges the frames of one backlog. The store is read once, because the home accepts nothing else meanwhile."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._newest: NewestKeys | None = None

    async def mark(self, frames: Sequence[InboxFrame]) -> list[Incoming]:
        """The messages of these frames. An overtaken one has a problem, for which it is quarantined."""
        if self._newest is None:
            self._newest = await self._bus.store.query(_read_newest, frames[0].sent_at)
        return [await self._judge(frame, to_incoming(item)) for frame in frames for item in frame.messages]

    async def _judge(self, frame: InboxFrame, message: Incoming) -> Incoming:
        if not self._newest or (plan := await self._bus.inbound.preview(frame.route, frame.source, message)) is None:
            return message
        at, newer = max(
            (self._newest[key] for key in self._rivals(plan.message) if key in self._newest), default=(0.0, "")
        )
        if at <= frame.sent_at or await self._bus.store.sources.sender_status(plan.message.uid):
            return message
        reason = f"outdated: it waited for its home, and may overwrite a newer value, that of {newer}"
        return replace(message, problem=Problem(MessageError.code, reason), can_reject=False)

    def _rivals(self, planned: NewMessage) -> Iterator[tuple[str, str | None]]:
        """The keys that a message may write. With further steps it may write any key."""
        if planned.stage and (planner := self._bus.planners.current(planned.route)):
            yield from ((target, _EVERY_KEY) for target in planner.route.targets)
        if planned.turn is not None:
            yield f"route {planned.turn.line}", planned.turn.key
        for item in planned.deliveries:
            if item.order_key is not None:
                yield item.target, _EVERY_KEY if item.order_key == ANY_KEY else item.order_key
                yield item.target, ANY_KEY
        for made in planned.made_messages:
            yield from self._rivals(made)


def _read_newest(db: sqlite3.Connection, since: float) -> NewestKeys:
    rows = db.execute(_DIRECT, (since,))
    return {(target, name): (at, uid) for target, key, at, uid in rows for name in (key, _EVERY_KEY)}
