"""Holds a message of an inbox that would overwrite a newer value.

A home that is cut off from the broker goes on accepting from its own callers, while older messages wait in its inbox.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config, TopicSpec
from esb.config.route_graph import ALL_EDGES, RouteGraph
from esb.config.sections.part_keys import has_order
from esb.engine.bus import Bus
from esb.engine.store.records import NewMessage
from esb.errors import MessageError, Problem
from esb.features.cluster.forwarded_messages import to_incoming
from esb.features.cluster.inbox.frames import InboxFrame
from esb.message.joined_rows import ANY_KEY
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.sources import Incoming

_DIRECT: Final = """WITH RECURSIVE family(id, at, uid) AS (
SELECT id, accepted_at, uid FROM message m WHERE accepted_at > ? AND made = 'source'
AND NOT EXISTS (SELECT 1 FROM ledger WHERE message_row = m.id)
UNION ALL SELECT m.id, f.at, f.uid FROM family f JOIN message m ON m.parent = f.id)
SELECT d.target, d.order_key, f.at, f.uid FROM family f JOIN delivery d ON d.message = f.id
WHERE d.order_key IS NOT NULL
UNION ALL SELECT m.route, NULL, f.at, f.uid FROM family f JOIN message m ON m.id = f.id WHERE m.made = 'event'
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
            self._newest = await self._bus.store.query(_read_newest, self._bus.config, frames[0].sent_at)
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
        """The keys that a message may write. With further steps, or as an event, it may write any key."""
        if planned.stage or planned.made == "event":
            yield from ((name, _EVERY_KEY) for name in _orders_behind(self._bus.config, planned.route))
        if planned.turn is not None:
            yield f"route {planned.turn.line}", planned.turn.key
            yield f"route {planned.turn.line}", ANY_KEY
        for item in planned.deliveries:
            if item.order_key is not None:
                yield item.target, _EVERY_KEY if item.order_key == ANY_KEY else item.order_key
                yield item.target, ANY_KEY
        for made in planned.made_messages:
            yield from self._rivals(made)


def _orders_behind(config: Config, start: str) -> Iterator[str]:
    """The ordered targets and routes that the messages of a route or a topic may reach."""
    graph = RouteGraph(config.routes, ALL_EDGES)
    firsts = graph.subscribers(start.removeprefix(TOPIC_PREFIX)) if start.startswith(TOPIC_PREFIX) else [start]
    is_partitioned = config.topics.get(start.removeprefix(TOPIC_PREFIX), TopicSpec()).partition_by is not None
    for route in graph.reached(firsts):
        may_have_keys = is_partitioned or has_order(route) or route.name == start
        targets = (config.targets[to.target] for to in route.recipients if to.target and to.target in config.targets)
        yield from (target.name for target in targets if target.keeps_order or may_have_keys)
        if has_order(route) and route.name != start:
            yield f"route {route.name}"


def _read_newest(db: sqlite3.Connection, config: Config, since: float) -> NewestKeys:
    """An event has no key, so it counts for any key of its subscribers."""
    newest: NewestKeys = {}
    for place, key, at, uid in db.execute(_DIRECT, (since,)):
        for name in _orders_behind(config, place) if key is None else [place]:
            newest[name, ANY_KEY if key is None else key] = newest[name, _EVERY_KEY] = at, uid
    return newest
