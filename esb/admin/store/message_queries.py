"""Admin queries: lists of messages, figures, and the log of actions. Never writes."""

import json
import re
import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Literal

import msgspec
from msgspec import Struct

from esb.engine.store.encryption.statements import any_form, opened
from esb.engine.store.journeys import MESSAGE, MessageRow, delivery_id, list_routes, message_row
from esb.engine.store.outbox.accounting import EVIDENCE_BOOK, IS_PROBE, PROBED_DELIVERIES, PROBED_MESSAGES
from esb.engine.store.outbox.engine_queries import next_due
from esb.engine.store.outbox.handed_over import count_by_target
from esb.engine.store.outbox.rows import HELD_STATES, IS_HELD
from esb.engine.store.parts.registry import require_alone, require_page_alone
from esb.engine.store.records import SentRecord
from esb.engine.store.sqlite.selects import select_rows
from esb.engine.store.sqlite.uid_index import ROW_OF_UID, row_of
from esb.engine.store.staged import inherited
from esb.message.values.value_rules import usual_spellings

HeldQueue = Literal["dead", "parked", "quarantine"]
"""Where things wait for a person: failed deliveries, parked deliveries and messages, invalid data."""
QUEUE_STATES: Mapping[HeldQueue, tuple[str, str]] = {
    "dead": ("dead", "dead"),
    "parked": ("parked", "unmatched"),
    "quarantine": ("", "quarantined"),
}
"""The states of the deliveries and of the messages in each queue."""
QUEUE_OF_STATE: Mapping[str, HeldQueue] = {
    state: queue for queue, states in QUEUE_STATES.items() for state in states if state
}
HeldKind = Literal[HeldQueue, "held"]
"""One queue, or `held` for all of them."""

_CORRECTION_SUFFIX = re.compile(r"\.c\d+$")
ROUTE_FIGURES = f"""SELECT name, entry, n FROM account_total WHERE book = 'messages' AND entry NOT LIKE 'pruned %'
UNION ALL SELECT route, 'accepted', -count(*) FROM message WHERE {IS_PROBE} GROUP BY 1
UNION ALL SELECT route, state, -count(*) FROM message WHERE {IS_PROBE} AND state <> 'open' GROUP BY 1, 2
UNION ALL SELECT name, 'accepted', -n FROM account_total WHERE book = '{PROBED_MESSAGES}'
UNION ALL SELECT name, entry, -n FROM account_total WHERE book IN ('{PROBED_MESSAGES}', '{EVIDENCE_BOOK}')"""
"""Rows whose sums are the counts of each route, without probe messages and evidence."""
TARGET_FIGURES = f"""SELECT name, sum(n) FROM (
SELECT name, n FROM account_total WHERE book = 'deliveries' AND entry = 'delivered'
UNION ALL SELECT d.target, -count(*) FROM message CROSS JOIN delivery d ON d.message = message.id
WHERE {IS_PROBE} AND d.state = 'delivered' GROUP BY 1
UNION ALL SELECT name, -n FROM account_total WHERE book = '{PROBED_DELIVERIES}' AND entry = 'delivered') GROUP BY 1"""
"""The deliveries of each target, without probe messages. CROSS JOIN makes SQLite begin with the few messages."""
_OLDEST = """SELECT min(at) FROM (
SELECT m.accepted_at AS at FROM (SELECT message FROM delivery WHERE target = :t AND state = 'due' AND due IS NOT NULL
ORDER BY due, id LIMIT 1) head JOIN message m ON m.id = head.message UNION ALL
SELECT m.accepted_at FROM (SELECT message FROM delivery WHERE target = :t AND state = 'due' AND attempts > 0
ORDER BY id LIMIT 1) head JOIN message m ON m.id = head.message UNION ALL
SELECT (SELECT min(accepted_at) FROM held WHERE (state, route, target, fingerprint) = (g.state, g.route, g.target,
g.fingerprint) AND is_outdated = g.is_outdated) FROM held_group g WHERE g.state = 'parked' AND g.target = :t)"""
_SENT = "SELECT s.delivery, s.record, s.body FROM delivery d JOIN sent s ON s.delivery = d.id WHERE d.message = ?"
_decode_sent = msgspec.msgpack.Decoder(SentRecord).decode


class RouteFigures(Struct, frozen=True, kw_only=True):
    """The counts of a route: all messages, the `open` ones, and the closed ones by state."""

    route: str
    came: int
    open: int
    closed: Mapping[str, int]


class TargetFigures(Struct, frozen=True, kw_only=True):
    """The backlog of a target: its deliveries (without parked ones), its bytes (with them), and the time of the oldest.
    `forwarded` counts the deliveries that the broker has."""

    target: str
    waiting: int
    bytes: int
    parked: int
    dead: int
    delivered: int
    oldest: float | None
    next_due: float | None
    forwarded: int = 0


class ActionRow(Struct, frozen=True):
    """One entry of the log of actions."""

    at: float
    actor: str
    what: str
    object: str
    why: str


IN_ROUTES = "+m.route IN (SELECT value FROM json_each(:routes))"
_TERMS = {
    "routes": IN_ROUTES,
    "route": "m.route = :route",
    "parked": f"""m.id IN (SELECT id FROM message m WHERE {IS_HELD} AND m.state = 'unmatched' UNION ALL
SELECT message FROM delivery WHERE state IN ('dead', 'parked') AND state = 'parked')""",
    "state": "m.state = :state",
    "since": "+m.accepted_at >= :since",
    "until": "+m.accepted_at < :until",
    "after": "m.id < :after",
    "table": f"substr({inherited.CONFIG_HASH}, 1, length(:table)) = :table",
    "key": f"""m.id IN (SELECT message FROM keyed WHERE value IN {any_form(":key")}
UNION SELECT message FROM keyed WHERE value IN {any_form(":value")} AND name = :name
UNION SELECT {row_of(":key")})""",
}
"""The `+` keeps SQLite from the index by time, whose rows it would have to sort."""
_ACTIONS = f"""SELECT at, actor, what, object, why FROM action WHERE (?1 IS NULL OR actor = ?1)
AND (?2 IS NULL OR what = ?2)
AND EXISTS (SELECT 1 FROM json_each(?3)
    WHERE value = '' OR instr(lower({opened("object")} || char(10) || {opened("why")}), lower(value)))
AND (?4 IS NULL OR at >= ?4) AND (?5 IS NULL OR at < ?5) ORDER BY rowid DESC LIMIT ?6"""


def messages(
    db: sqlite3.Connection,
    *,
    route: str | None = None,
    routes: Sequence[str] | None = None,
    state: str | None = None,
    since: float | None = None,
    until: float | None = None,
    key: str | None = None,
    limit: int = 100,
    after: int | None = None,
    config_hash: str | None = None,
    any_spelling: bool = False,
) -> list[MessageRow]:
    """Messages, the newest first. `after` is the row of the last one of the page before. `config_hash` is the beginning
    of the hash of the configuration that planned them. `key` is a business key, as `order=4711` or its value alone, or
    a message's id. With `any_spelling`, 100.0 also finds 100."""
    name, _, value = (key or "").partition("=")
    if key and any_spelling:
        search = partial(
            messages,
            db,
            route=route,
            routes=routes,
            state=state,
            since=since,
            until=until,
            limit=limit,
            after=after,
            config_hash=config_hash,
        )
        found = {item.row: item for text in key_spellings(key) for item in search(key=text)}
        return [found[row] for row in sorted(found, reverse=True)[: None if limit < 0 else limit]]
    given = {
        "route": route,
        "state": None if state == "parked" else state,
        "parked": state == "parked" or None,
        "since": since,
        "until": until,
        "after": after,
        "key": key,
        "name": name,
        "value": value,
        "table": config_hash,
        "routes": list_routes(routes),
    }
    terms = " AND ".join(text for term, text in _TERMS.items() if given[term] is not None) or "1"
    if state in HELD_STATES:
        terms += f" AND {IS_HELD}"
    rows = db.execute(f"{MESSAGE} WHERE {terms} ORDER BY m.id DESC LIMIT :limit", {**given, "limit": limit})
    page = [message_row(row) for row in rows.fetchall()]
    require_page_alone(db, [item.row for item in page], limit)
    return page


def key_spellings(key: str) -> list[str]:
    """A key such as `order=100.0` or `100.0`, with the usual spellings of its value."""
    name, equals, value = key.partition("=")
    return [f"{name}={text}" for text in usual_spellings(value)] if equals else usual_spellings(key)


def parts(db: sqlite3.Connection, uid: str, limit: int) -> list[MessageRow]:
    """The parts of a message. Parts that were not simply delivered come first."""
    query = f"""{MESSAGE} JOIN message p ON p.id = m.parent WHERE p.id = {ROW_OF_UID}
AND m.made = 'part' AND m.state %s 'done'
ORDER BY m.part LIMIT ?"""
    found = db.execute(query % "<>", (uid, limit)).fetchall()
    found += db.execute(query % "=", (uid, limit - len(found))).fetchall()
    listed = [message_row(row) for row in found]
    require_alone(db, [item.row for item in listed], limit)
    return listed


def find_delivery(db: sqlite3.Connection, name: str) -> int | None:
    """The row of a delivery by its id, also with the suffix that its target has got for a correction."""
    rows = db.execute(
        "SELECT d.id, m.uid, d.target, d.nr, d.round FROM message m JOIN delivery d ON d.message = m.id"
        f" WHERE m.id = {ROW_OF_UID}",
        (name[:36],),
    )
    by_id = {delivery_id(*parts): row for row, *parts in rows.fetchall()}
    return by_id.get(name) or by_id.get(_CORRECTION_SUFFIX.sub("", name))


def targets(db: sqlite3.Connection) -> list[TargetFigures]:
    """The waiting, parked and dead deliveries of each target that has any."""
    waiting = db.execute("SELECT target, rows, bytes FROM waiting").fetchall()
    rows = {name: n for name, n, _ in waiting}
    sizes = {name: size for name, _, size in waiting}
    held: dict[tuple[str, str], int] = {
        (state, name): n
        for state, name, n in db.execute(
            "SELECT state, target, sum(n) FROM held_group WHERE target <> '' GROUP BY 1, 2"
        )
    }
    delivered: dict[str, int] = dict(db.execute(TARGET_FIGURES))
    away = dict(count_by_target(db))
    names = sorted({name for name, n in rows.items() if n} | {name for _, name in held} | set(delivered))
    return [
        TargetFigures(
            target=name,
            waiting=rows.get(name, 0) - held.get(("parked", name), 0),
            bytes=sizes.get(name, 0),
            parked=held.get(("parked", name), 0),
            dead=held.get(("dead", name), 0),
            delivered=delivered.get(name, 0),
            oldest=oldest_accepted(db, name),
            next_due=next_due(db, name, 0.0),
            forwarded=away.get(name, 0),
        )
        for name in names
    ]


def routes(db: sqlite3.Connection) -> list[RouteFigures]:
    """The counts of each route, pruned messages included, probe messages left out."""
    counts: dict[str, dict[str, int]] = {}
    for name, entry, n in select_rows(db, "name, entry, n", ROUTE_FIGURES):
        entries = counts.setdefault(name, {})
        entries[entry] = entries.get(entry, 0) + n
    return [_route_figures(name, found) for name, found in sorted(counts.items())]


def nest_counts[Outer, Inner](rows: Iterable[tuple[Outer, Inner, int]]) -> dict[Outer, dict[Inner, int]]:
    """The counts in rows of two keys and a count, by the first key and then by the second."""
    found: dict[Outer, dict[Inner, int]] = {}
    for outer, inner, count in rows:
        found.setdefault(outer, {})[inner] = count
    return found


def _route_figures(name: str, entries: Mapping[str, int]) -> RouteFigures:
    received = 0
    closed = {}
    for entry, n in entries.items():
        if entry == "accepted" or entry.startswith("made "):
            received += n
        elif n:
            closed[entry] = n
    return RouteFigures(route=name, came=received, open=received - sum(closed.values()), closed=closed)


def actions(
    db: sqlite3.Connection,
    limit: int = 100,
    *,
    actor: str | None = None,
    what: str | None = None,
    texts: Collection[str] = ("",),
    since: float | None = None,
    until: float | None = None,
) -> list[ActionRow]:
    """The log of actions, the newest first. One of the `texts` is a part of the object or of the reason."""
    return [
        ActionRow(*row) for row in db.execute(_ACTIONS, (actor, what, json.dumps(list(texts)), since, until, limit))
    ]


def actions_on(db: sqlite3.Connection, kinds: Sequence[str], things: Sequence[str], since: float) -> list[ActionRow]:
    """The last thousand actions of these kinds on these things, the oldest first.

    The journal has no index, so it is read backwards to a day before `since`: the clock may have been set back.
    """
    query = f"""SELECT at, actor, what, object, why FROM action WHERE what IN (SELECT value FROM json_each(?))
AND {opened("object")} IN (SELECT value FROM json_each(?))
AND rowid > coalesce((SELECT rowid FROM action WHERE at < ? - 86400 ORDER BY rowid DESC LIMIT 1), 0)
ORDER BY rowid DESC LIMIT 1000"""
    rows = db.execute(query, (json.dumps(kinds), json.dumps(things), since)).fetchall()
    return [ActionRow(*row) for row in reversed(rows)]


def last_action_times(db: sqlite3.Connection, what: str) -> dict[str, float]:
    """The time of the last action of this kind for each thing that had one."""
    return dict(db.execute(f"SELECT {opened('object')}, max(at) FROM action WHERE what = ? GROUP BY 1", (what,)))


def last_action(db: sqlite3.Connection, what: str, thing: str) -> ActionRow | None:
    """The last action of this kind on this thing; None when there was none."""
    row = db.execute(
        f"SELECT at, actor, what, object, why FROM action WHERE what = ? AND {opened('object')} = ?"
        " ORDER BY rowid DESC LIMIT 1",
        (what, thing),
    ).fetchone()
    return None if row is None else ActionRow(*row)


def read_canary_undo(db: sqlite3.Connection, config_hash: str) -> ActionRow | None:
    """The action that has ended the canary trial of a configuration; None if there is none, or it was started again."""
    ended = last_action(db, "canary undo", f"canary {config_hash}")
    begun = last_action(db, "canary start", f"canary {config_hash}")
    return None if ended is None or (begun is not None and begun.at > ended.at) else ended


def oldest_accepted(db: sqlite3.Connection, target: str) -> float | None:
    """The acceptance time of the oldest message that waits for this target."""
    found: float | None = db.execute(_OLDEST, {"t": target}).fetchone()[0]
    return found


class StoredSent(Struct, frozen=True):
    """The record of what was sent for a delivery, and the row of the sent body."""

    record: SentRecord
    body_id: int


def read_sent_records(db: sqlite3.Connection, message: int) -> dict[int, StoredSent]:
    """Returns the records of what was sent for a message's deliveries, by the rows of the deliveries."""
    return {row: StoredSent(_decode_sent(record), body) for row, record, body in db.execute(_SENT, (message,))}
