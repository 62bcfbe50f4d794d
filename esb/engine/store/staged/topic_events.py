"""Events of topics: messages that are kept for subscribers, in the order of their commits, and the position of each
subscription.

Events have numbers of their own, because row numbers of messages are given out before they are written.
"""

import heapq
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec import Struct

from esb.engine.store.hold_terms import not_on_hold
from esb.engine.store.outbox.rows import unpack_texts, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.staged import inherited
from esb.errors import BodyDamaged
from esb.message.topic_names import TOPIC_PREFIX, topic_matches

PAGE_EVENTS = 200
"""Events that a subscriber gets at once, at most."""
PAGE_BYTES = 4_000_000
"""Bytes of their bodies, and one event."""

_TOPICS = """WITH RECURSIVE known (name) AS (SELECT min(topic) FROM event UNION ALL
SELECT (SELECT min(topic) FROM event WHERE topic > name) FROM known WHERE name IS NOT NULL)
SELECT name FROM known WHERE name IS NOT NULL"""
_AFTER = "SELECT seq, message FROM event WHERE topic = ? AND seq > ? ORDER BY seq LIMIT ?"
_OF_EVENT = Columns(f"""m.uid, {inherited.HEADERS} AS headers, {inherited.SOURCE} AS source,
m.accepted_at, b.media, b.size, {body_table.content()}, b.sha256""")
_EVENT = f"""SELECT {_OF_EVENT} FROM message m
JOIN body b ON b.id = m.body WHERE m.id = ?"""
_LAST = "SELECT coalesce((SELECT seq FROM sqlite_sequence WHERE name = 'event'), 0)"
_BEFORE = f"SELECT coalesce((SELECT min(seq) - 1 FROM event WHERE at >= ?), ({_LAST}))"


class TopicEvent(Struct, frozen=True, kw_only=True):
    """One event as it was published. `body` is a file when it is large."""

    seq: int
    uid: str
    topic: str
    published: float
    body: bytes | BodyFile
    size: int
    media: str
    headers: Mapping[str, str]
    source: Mapping[str, Any]


class SubscriptionSpec(Struct, frozen=True):
    """A subscription as it is configured. `start` is where a new one begins: "new", "earliest", or a time in seconds
    since the epoch."""

    name: str
    pattern: str
    start: str | float = "new"


class SubscriptionState(Struct, frozen=True, kw_only=True):
    """The position of a subscription: the last event that it has, and how often it was set back (`round`). `lag` is the
    number of events that it does not have yet, `oldest` the time of the first of them."""

    name: str
    pattern: str
    position: int
    round: int
    lag: int = 0
    oldest: float | None = None


def save_subscriptions(transaction: Transaction, wanted: Sequence[SubscriptionSpec], last: int | None = None) -> None:
    """Saves the configured subscriptions.

    A known one continues at its position. A removed one keeps its position, but holds no events back. A new one with
    the start "new" begins after the event `last`, or after all that are published now.
    """
    db = transaction.db
    db.execute("UPDATE subscription SET live = 0")
    for item in wanted:
        found = db.execute("UPDATE subscription SET live = 1, pattern = ? WHERE name = ?", (item.pattern, item.name))
        if not found.rowcount:
            begin = last if last is not None and item.start == "new" else find_position(db, item.start)
            given = (item.name, item.pattern, begin)
            db.execute("INSERT INTO subscription (name, pattern, position) VALUES (?, ?, ?)", given)


def newest_event(db: sqlite3.Connection) -> int:
    """The number of the newest event; 0 for none."""
    return find_position(db, "new")


def find_position(db: sqlite3.Connection, start: str | float) -> int:
    """Returns the number of the last event before `start`, which is "earliest", "new" or a time."""
    if start == "earliest":
        return 0
    query, given = (_LAST, ()) if start == "new" else (_BEFORE, (start,))
    found: int = db.execute(query, given).fetchone()[0]
    return found


def count_available(db: sqlite3.Connection, wanted: SubscriptionSpec) -> int:
    """How many events a new subscription would get at once; 0 for one that existed before."""
    if read_subscription(db, wanted.name) is not None:
        return 0
    last = find_position(db, wanted.start)
    known = [name for name in read_topics(db) if topic_matches(wanted.pattern, name)]
    counted = [db.execute("SELECT count(*) FROM event WHERE topic = ? AND seq > ?", (name, last)) for name in known]
    return sum(found.fetchone()[0] for found in counted)


def rewind(transaction: Transaction, name: str, start: str | float) -> int:
    """Sets a subscription back, so that it gets the events since then again as new messages. It never moves forward,
    which would skip unread events. Returns the number of events that it will get.
    """
    given = (find_position(transaction.db, start), name)
    query = "UPDATE subscription SET position = min(position, ?), round = round + 1 WHERE name = ?"
    transaction.db.execute(query, given)
    return next((item.lag for item in read_subscriptions(transaction.db) if item.name == name), 0)


def save_position(transaction: Transaction, state: SubscriptionState, position: int) -> bool:
    """Saves the position of a subscription. False, and nothing is saved, when it was set back meanwhile."""
    found = transaction.db.execute(
        "UPDATE subscription SET position = ? WHERE name = ? AND round = ? AND position < ?",
        (position, state.name, state.round, position),
    )
    return found.rowcount > 0


def read_subscription(db: sqlite3.Connection, name: str) -> SubscriptionState | None:
    """The state of a subscription; None for one that never existed."""
    row = db.execute("SELECT name, pattern, position, round FROM subscription WHERE name = ?", (name,)).fetchone()
    if row is None:
        return None
    name, pattern, position, round_ = row
    return SubscriptionState(name=name, pattern=pattern, position=position, round=round_)


def read_subscriptions(db: sqlite3.Connection) -> list[SubscriptionState]:
    """The state of all configured subscriptions, with their lag."""
    rows = db.execute("SELECT name, pattern, position, round FROM subscription WHERE live = 1 ORDER BY name").fetchall()
    known = read_topics(db)
    made = []
    for name, pattern, position, turn in rows:
        behind = [
            db.execute("SELECT count(*), min(seq) FROM event WHERE topic = ? AND seq > ?", (topic, position)).fetchone()
            for topic in known
            if topic_matches(pattern, topic)
        ]
        first = min((seq for _, seq in behind if seq is not None), default=None)
        oldest = None if first is None else db.execute("SELECT at FROM event WHERE seq = ?", (first,)).fetchone()[0]
        lag = sum(count for count, _ in behind)
        made.append(
            SubscriptionState(name=name, pattern=pattern, position=position, round=turn, lag=lag, oldest=oldest)
        )
    return made


def count_events(db: sqlite3.Connection) -> list[tuple[str, int, float]]:
    """Each topic that has events: how many, and since when."""
    query = "SELECT count(*), (SELECT at FROM event WHERE topic = ?1 ORDER BY seq LIMIT 1) FROM event WHERE topic = ?1"
    topics = []
    for name in read_topics(db):
        count, oldest = db.execute(query, (name,)).fetchone()
        topics.append((name, count, oldest))
    return topics


def read_topics(db: sqlite3.Connection) -> list[str]:
    """The topics that have events, by name."""
    return [name for (name,) in db.execute(_TOPICS)]


def read_next_events(
    db: sqlite3.Connection, state: SubscriptionState, bodies: Callable[[str], BodyFile]
) -> list[TopicEvent]:
    """The next events of a subscription, in the order of their commits. `bodies` gives the files of large ones.
    Raises BodyDamaged when the next one is damaged."""
    pending = [
        [(seq, message, topic) for seq, message in db.execute(_AFTER, (topic, state.position, PAGE_EVENTS))]
        for topic in read_topics(db)
        if topic_matches(state.pattern, topic)
    ]
    made: list[TopicEvent] = []
    bytes_read = 0
    for seq, message, topic in heapq.merge(*pending):
        if len(made) == PAGE_EVENTS or bytes_read >= PAGE_BYTES:
            break
        row = _OF_EVENT.read(db.execute(_EVENT, (message,)).fetchone())
        if row is None:
            continue  # pruned since the first query
        bytes_read += row.size
        try:
            made.append(_to_event(seq, topic, row, bodies))
        except BodyDamaged:
            if not made:
                raise
            break
    return made


def read_event(db: sqlite3.Connection, seq: int, bodies: Callable[[str], BodyFile]) -> TopicEvent | None:
    """The event of this number; None when it is no longer kept."""
    topic, message = db.execute("SELECT topic, message FROM event WHERE seq = ?", (seq,)).fetchone() or ("", None)
    row = _OF_EVENT.read(db.execute(_EVENT, (message,)).fetchone())
    return None if row is None else _to_event(seq, topic, row, bodies)


def _to_event(seq: int, topic: str, row: Any, bodies: Callable[[str], BodyFile]) -> TopicEvent:
    if row.file is not None:
        with suppress(OSError):  # the reader of the event meets that error too
            bodies(row.file).check(row.sha256)
    return TopicEvent(
        seq=seq,
        uid=row.uid,
        topic=topic,
        published=row.accepted_at,
        size=row.size,
        media=row.media,
        body=row.data if row.file is None else bodies(row.file),
        headers=unpack_texts(row.headers),
        source=unpack_values(row.source),
    )


def find_consumed(db: sqlite3.Connection, route: str, before: float, limit: int) -> list[int]:
    """The oldest messages of a topic that were published before this time and that every subscription has."""
    topic = route.removeprefix(TOPIC_PREFIX)
    rows = db.execute("SELECT pattern, position FROM subscription WHERE live = 1").fetchall()
    last = min((position for pattern, position in rows if topic_matches(pattern, topic)), default=None)
    query = f"""SELECT e.message, e.at FROM event e LEFT JOIN message m ON m.id = e.message
    WHERE e.topic = ? AND e.seq <= ? AND {not_on_hold("e.at")} ORDER BY e.seq LIMIT ?"""
    found = db.execute(query, (topic, 2**62 if last is None else last, limit)).fetchall()
    return [message for message, at in found if at <= before]


def has_subscriptions(db: sqlite3.Connection) -> bool:
    """Whether the store has a configured subscription, which keeps its unread events from being pruned."""
    return db.execute("SELECT 1 FROM subscription WHERE live = 1 LIMIT 1").fetchone() is not None
