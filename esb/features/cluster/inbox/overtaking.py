"""Quarantines a forwarded message that may have been overtaken while it waited in the queue (the inbox) of the node
that owns its route (the home).

A home that is cut off from the broker goes on accepting from its own callers, while other messages wait in its inbox.
No node knows which came first. So the home saves the order keys that it accepts meanwhile, until its inbox is empty.
The index of newest values cannot answer this: a waiting message has no age, and the order of any target counts.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from functools import partial
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.route_groups import find_changed_targets
from esb.config.sections.part_keys import has_order
from esb.config.specs.routes import TopicSpec
from esb.config.ways import OUTSIDE_TO, targets_of
from esb.engine.bus import Bus
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage
from esb.engine.store.sqlite import cursor_table
from esb.errors import Problem
from esb.features.cluster.inbox.frames import InboxFrame
from esb.message.csv.joined_rows import ANY_KEY
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.sources import Incoming

ORDER_UNKNOWN: Final = "order unknown: it waited for its home, which may have accepted a newer value without the broker"

OrderKey = tuple[str, str]
"""A target or an ordered route, and a key of its order."""


async def save_keys(bus: Bus, queue: str, route: str, source: str, messages: Sequence[Incoming]) -> None:
    """Saves the order keys of messages that this node accepts directly, and that may overtake older ones in its queue
    at the broker.

    Raises StoreError.
    """
    keys: set[OrderKey] = set()
    for message in messages:
        if not isinstance(message.body, bytes):  # a stream can be read only once
            keys.update(_keys_behind(bus.config, route))
        elif (plan := await bus.inbound.preview(route, source, message)) is not None:
            keys.update(_keys_of(bus.config, plan.message))
    if keys:
        await bus.store.write(partial(_save, queue, keys))


async def mark_if_overtaken(bus: Bus, queue: str, frame: InboxFrame, message: Incoming) -> Incoming:
    """Marks a new message from the broker's queue for quarantine if this node has meanwhile accepted one with the same
    order key directly.
    """
    plan = await bus.inbound.preview(frame.route, frame.source, message)
    is_overtaken = (
        plan is not None
        and await bus.store.query(_has_any, queue, set(_keys_of(bus.config, plan.message)))
        and not await bus.store.sources.sender_status(plan.message.uid)
    )
    return replace(message, problem=Problem("M298", ORDER_UNKNOWN)) if is_overtaken else message


def read_keys(db: sqlite3.Connection, queue: str) -> list[str]:
    """Reads the saved order keys of messages that may have overtaken the forwarded ones waiting in `queue`.

    There are none once the node that reads this queue has seen it empty.
    """
    return list(cursor_table.read_all(db, f"inbox {queue}"))


def forget_keys(queue: str, transaction: Transaction) -> None:
    cursor_table.delete(transaction.db, f"inbox {queue}", *read_keys(transaction.db, queue))


def _save(queue: str, keys: set[OrderKey], transaction: Transaction) -> None:
    for name in {name for place, key in keys for name in (place, _name(place, key))}:
        cursor_table.save(transaction.db, f"inbox {queue}", name, b"1")


def _has_any(db: sqlite3.Connection, queue: str, keys: set[OrderKey]) -> bool:
    """Whether a message with one of these order keys may have been overtaken while it waited in `queue`.

    That is so if one of them collides with a key that is saved for this queue.
    """
    rivals = ([place] if key == ANY_KEY else [_name(place, key), _name(place, ANY_KEY)] for place, key in keys)
    return any(cursor_table.read(db, f"inbox {queue}", name) for names in rivals for name in names)


def _name(place: str, key: str) -> str:
    """Returns the name under which an order key is saved: a hash, because an erasure would not find a key here."""
    return sha256(ascii((place, key)).encode()).hexdigest()


def _keys_of(config: Config, planned: NewMessage) -> Iterator[OrderKey]:
    """Yields the order keys of all that a processed message may write, each with its target or route.

    With further steps, or as an event, it may write any key.
    """
    if planned.stage or planned.made == "event":
        yield from _keys_behind(config, planned.route, has_turn=planned.turn is not None)
    if planned.turn is not None:
        yield f"route {planned.turn.line}", planned.turn.key
    yield from ((item.target, item.order_key) for item in planned.deliveries if item.order_key is not None)
    yield from (key for made in planned.made_messages for key in _keys_of(config, made))


def _keys_behind(config: Config, start: str, *, has_turn: bool = False) -> Iterator[OrderKey]:
    """Yields a wildcard order key for each ordered target and route that the messages of a route or a topic may reach.

    With `has_turn` the key in the first route's own order is known.
    """
    graph = RouteGraph(config.routes)
    firsts = graph.subscribers(start.removeprefix(TOPIC_PREFIX)) if start.startswith(TOPIC_PREFIX) else [start]
    is_partitioned = config.topics.get(start.removeprefix(TOPIC_PREFIX), TopicSpec()).partition_by is not None
    for route in graph.reached(firsts):
        has_keys = is_partitioned or (has_order(route) and not (has_turn and route.name == start))
        targets = find_changed_targets(config, route)
        yield from ((target.name, ANY_KEY) for target in targets if target.keeps_order)
        if has_keys:  # not the targets of steps: a log that two routes tap would hold the messages of both
            yield from ((target.name, ANY_KEY) for target in targets_of(config, [route], without=OUTSIDE_TO))
            yield f"route {route.name}", ANY_KEY
