"""Gives a message the worst state of its deliveries and of all messages that were made of it.

The store calls a message `done` when it is handed to a route or a topic, because accounting and retention need that.
Only messages that a response shows are followed.
"""

import json
import sqlite3
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.config.sections.topics import local_subscriptions
from esb.engine.staged.topic_subscriptions import event_source_id
from esb.engine.store.journeys import MessageRow
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.sqlite.uid_index import ROWS_OF_UIDS, row_of
from esb.engine.store.staged import topic_events
from esb.message.ids import uid_of_source_id
from esb.message.topic_names import topic_matches

MAX_FOLLOWED: Final = 500
"""The newest messages of a family that are followed. Of the others only those in trouble are read."""
_FAMILY: Final = f"""WITH RECURSIVE family (id) AS (SELECT id FROM message WHERE id IN {ROWS_OF_UIDS}
UNION SELECT child.id FROM family JOIN message child
    ON child.id IN (SELECT id FROM message WHERE parent = family.id ORDER BY part DESC LIMIT ?)
UNION SELECT {row_of("f.gathered_into")} FROM family JOIN message_facts f USING (id) WHERE f.gathered_into <> ''
ORDER BY 1 DESC LIMIT ?) SELECT id FROM family"""
_TROUBLED: Final = """WITH followed (id) AS (SELECT value FROM json_each(:followed)), troubled (id) AS (
SELECT id FROM message WHERE reason <> '' AND id BETWEEN :first AND :last AND state NOT IN ('done', 'dropped')
UNION ALL SELECT message FROM delivery
    WHERE error <> '' AND message BETWEEN :first AND :last AND state NOT IN ('delivered', 'dropped'))
SELECT min(m.id) FROM troubled CROSS JOIN message m USING (id) LEFT JOIN delivery d ON d.message = m.id
WHERE m.parent IN followed OR m.root IN followed GROUP BY m.state, d.state"""
"""One message for each kind of trouble in a family. The indexes of reasons have only the few rows with one."""
_STATES: Final = f"""SELECT DISTINCT m.state, iif(d.round AND d.ended_at AND d.state <> 'dead', NULL, d.state),
e.topic, e.seq, iif(e.seq, m.uid, '') FROM json_each(?) listed CROSS JOIN message m ON m.id = listed.value
LEFT JOIN delivery d ON d.message = m.id AND (d.{IS_TO_RECIPIENT} OR d.state = 'parked')
LEFT JOIN event e ON e.message = m.id AND m.made = 'event'"""
"""The states of some messages, and their events. An ended repeat says nothing: the target has it."""
_INCOMPLETE: Final = "incomplete"
"""Is among the states of a family that was not read whole, and so is never called done."""


async def read_overall_state(control: ControlBus, message: MessageRow) -> str:
    """The state of a message as people mean it: "held", "open", "expired", "dropped", or else its stored state."""
    subscribers = {str(source.name): route.name for route, source in local_subscriptions(control.config)}
    return _choose_state(message.state, await control.query(_read_family_states, message.uid, subscribers))


def _choose_state(stored: str, found: Collection[str]) -> str:
    if any(state in found for state in (*HELD_STATES, "parked")):
        return "held"
    if "open" in found:
        return "open"
    if stored not in ("done", "split", "gathered"):
        return stored
    if "expired" in found:
        return "expired"
    if _INCOMPLETE in found and stored == "done":
        return "split"
    return "dropped" if stored == "done" and "dropped" in found and "delivered" not in found else stored


def _read_family_states(db: sqlite3.Connection, uid: str, subscribers: Mapping[str, str]) -> set[str]:
    """The states of a message, its descendants and their deliveries. An event that a subscriber has not read is open.

    `subscribers` has the route of each subscription.
    """
    states: set[str] = set()
    uids = [uid]
    while uids:
        family = [row for (row,) in db.execute(_FAMILY, (json.dumps(uids), MAX_FOLLOWED, MAX_FOLLOWED))]
        if len(family) == MAX_FOLLOWED:
            states.add(_INCOMPLETE)
            span = {"followed": json.dumps(family), "first": min(family), "last": max(family)}
            family += [row for (row,) in db.execute(_TROUBLED, span)]
        rows = db.execute(_STATES, (json.dumps(family),)).fetchall()
        states.update(state for message, delivery, *_ in rows for state in (message, delivery) if state)
        events = [(topic, seq, event) for _, _, topic, seq, event in rows if event]
        uids = []
        for is_unread, made in _follow_events(db, events, subscribers):
            states.update(["open"] if is_unread else [])
            uids += made
    return states


def _follow_events(
    db: sqlite3.Connection, events: Sequence[tuple[str, int, str]], subscribers: Mapping[str, str]
) -> Iterator[tuple[bool, list[str]]]:
    """Yields for each event and subscriber whether it is unread, and the uids of the messages that it may have made."""
    if not events:
        return
    for name, route in subscribers.items():
        standing = topic_events.read_subscription(db, name)
        for topic, seq, event in events:
            if standing is not None and topic_matches(standing.pattern, topic):
                source_ids = (event_source_id(name, rewinds, event) for rewinds in range(standing.round + 1))
                yield seq > standing.position, [uid_of_source_id(route, source_id) for source_id in source_ids]
