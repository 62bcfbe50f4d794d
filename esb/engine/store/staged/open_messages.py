"""Reads stored messages with all that their planning needs, and their rejected parts."""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from esb.engine.store.outbox.accounting import IS_PROBE
from esb.engine.store.outbox.facts import IS_NOT_IN_TURN, PLAN_AGAIN, Stage, StageKind, is_at_step, may_have_asked
from esb.engine.store.outbox.rows import (
    HAS_RECIPIENTS,
    WAS_REPLACED,
    Row,
    marking_damage,
    part_line,
    unpack_texts,
    unpack_values,
)
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged import faulty_files, inherited
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.staged.step_requests import read_answers, read_recorded_answers
from esb.plugin.remote_steps import Answer

_TO_PLAN = Columns(f"""m.id, m.uid, m.made, m.route, m.caller, m.accepted_at, m.stage,
{inherited.HEADERS} AS headers, {inherited.SOURCE} AS source,
CASE m.stage WHEN '{PLAN_AGAIN}' THEN '' ELSE {inherited.CONFIG_HASH} END AS config_hash,
{body_table.content()}, b.media, b.size,
m.parts, p.uid AS parent_uid, m.part, m.last, m.trace, b.sha256, m.edited""")
_JOINS = "LEFT JOIN body b ON b.id = coalesce(m.edited, m.body) LEFT JOIN message p ON p.id = m.parent"
_PLANNED = f"SELECT {_TO_PLAN} FROM message m {_JOINS}"
_ACTIVE = f"SELECT {_TO_PLAN} FROM message m INDEXED BY message_active {_JOINS}"
"""The index lacks the messages that wait for their turn: they may be very many."""
_IS_ACTIVE = f"m.stage <> '' AND m.{IS_NOT_IN_TURN}"
_IS_OPEN = f"""{_IS_ACTIVE} AND m.stage <> 'key'
AND NOT {is_at_step("m.stage", "fold", "fold-here", "parts", "remote")}"""
_OPEN = f"{_ACTIVE} WHERE {_IS_OPEN} AND m.id > ? ORDER BY m.id LIMIT ?"
_OPEN_AMONG = f"""SELECT {_TO_PLAN} FROM json_each(?) wanted CROSS JOIN message m ON m.id = wanted.value {_JOINS}
WHERE {_IS_OPEN} ORDER BY wanted.key"""
_OPEN_SHARES = f"""SELECT m.id, m.route, coalesce(root.route, m.route) AS first_route
FROM message m INDEXED BY message_active LEFT JOIN message root ON root.id = m.root
WHERE {_IS_OPEN} AND m.id > ? ORDER BY m.id LIMIT ?"""
_STAGED = f"{_ACTIVE} WHERE {_IS_ACTIVE} AND m.stage GLOB ? AND m.id > ? ORDER BY m.id LIMIT ?"
_BY_ROWS = f"{_PLANNED} WHERE m.id IN (SELECT value FROM json_each(?)) ORDER BY m.id DESC"
_NEWEST = f"""SELECT id, route, accepted_at FROM message WHERE made = 'source'
AND NOT ({IS_PROBE}) AND id > ? ORDER BY id DESC LIMIT ?"""
_IS_REJECTED = f"""m.parent = ?1 AND m.made = 'part'
AND (((m.state = 'quarantined' OR m.{WAS_REPLACED}) AND NOT {HAS_RECIPIENTS})
OR ((m.state = 'dead' OR EXISTS (SELECT 1 FROM delivery WHERE message = m.id AND {WAS_REPLACED}))
AND m.id IN (SELECT value FROM json_each(?2))))"""
_REJECTED = f"""SELECT m.id, m.trace, {body_table.content()}, b.sha256, {faulty_files.REASON} FROM message m
LEFT JOIN body b ON b.id = m.body WHERE {_IS_REJECTED} ORDER BY m.part"""
_COUNT_REJECTED = f"SELECT count(*) FROM message m WHERE {_IS_REJECTED}"

MAX_REJECTED_PARTS = 200_000
"""Rejected parts of one message that are returned with it."""


def open_messages(db: sqlite3.Connection, limit: int, after: int, file: Callable[[str], BodyFile]) -> list[OpenMessage]:
    """Messages whose planning is not finished, in order. A released one is planned with the current configuration."""
    return _open_messages(db, _select_to_plan(db, _OPEN, after, limit), file)


def open_messages_among(
    db: sqlite3.Connection, rows: Sequence[int], file: Callable[[str], BodyFile]
) -> list[OpenMessage]:
    """The messages among these whose planning is not finished, in the given order."""
    return _open_messages(db, _select_to_plan(db, _OPEN_AMONG, msgspec.json.encode(rows).decode()), file)


def read_open_shares(db: sqlite3.Connection, limit: int, after: int) -> list[tuple[int, str, str]]:
    """Returns the row and the route of each open message, and the route at which it entered the bus, in order."""
    return db.execute(_OPEN_SHARES, (after, limit)).fetchall()


def read_staged(
    db: sqlite3.Connection, kind: StageKind, limit: int, after: int, file: Callable[[str], BodyFile]
) -> list[OpenMessage]:
    """Messages that wait before a step of this kind, in order."""
    return _open_messages(db, _select_to_plan(db, _STAGED, str(Stage(kind, "*")), after, limit), file)


def read_newest(db: sqlite3.Connection, limit: int, after: int = 0) -> list[tuple[int, str, float]]:
    """Row, route and time of the messages that sources brought last, behind the row `after`, the newest first."""
    return db.execute(_NEWEST, (after, limit)).fetchall()


def stored_messages(db: sqlite3.Connection, rows: Sequence[int], file: Callable[[str], BodyFile]) -> list[OpenMessage]:
    """Messages with their bytes, ready to be planned, the newest first."""
    return _open_messages(db, db.execute(_BY_ROWS, (msgspec.json.encode(rows).decode(),)).fetchall(), file)


def asking_messages(db: sqlite3.Connection, rows: Sequence[int], file: Callable[[str], BodyFile]) -> list[OpenMessage]:
    """The messages among these that wait at a step with requests, with the answers of earlier steps, in order."""
    found = map(_TO_PLAN.read, reversed(_select_to_plan(db, _BY_ROWS, msgspec.json.encode(rows).decode())))
    asking = [row for row in found if Stage.parse(row.stage).kind == "remote"]
    at_steps = [row.id for row in asking if may_have_asked(row.stage)]
    answers = read_answers(db, at_steps, only_earlier=True) if at_steps else {}
    return [_open_message(row, answers.get(row.id, {}), file) for row in asking]


def messages_with_answers(
    db: sqlite3.Connection, rows: Sequence[int], file: Callable[[str], BodyFile], parts: int = 200
) -> list[OpenMessage]:
    """Stored messages with all answers that they and their first parts have had, to be planned once more by any
    configuration."""
    found = stored_messages(db, rows, file)
    return [replace(message, recorded=read_recorded_answers(db, message.row, parts)) for message in found]


def message_with_answers(db: sqlite3.Connection, uid: str, file: Callable[[str], BodyFile]) -> OpenMessage | None:
    """Returns a stored message with all answers that it and its first parts have had, or None if it is not stored (any
    more).
    """
    found = find_row(db, uid)
    return None if found is None else messages_with_answers(db, [found], file)[0]


def _select_to_plan(db: sqlite3.Connection, query: str, *parameters: object) -> list[Row]:
    return marking_damage(db.execute(query, parameters), _TO_PLAN).fetchall()


def _open_messages(db: sqlite3.Connection, found: Sequence[Row], file: Callable[[str], BodyFile]) -> list[OpenMessage]:
    rows = [_TO_PLAN.read(cells) for cells in found]
    answers = read_answers(db, [row.id for row in rows])
    return [_open_message(row, answers.get(row.id, {}), file) for row in rows]


def _open_message(
    row: Any, answers: Mapping[int, Mapping[str, Answer]], file: Callable[[str], BodyFile]
) -> OpenMessage:
    return OpenMessage(
        row=row.id,
        is_edited=row.edited is not None,
        uid=row.uid,
        made=row.made,
        route=row.route,
        caller=row.caller,
        accepted_at=row.accepted_at,
        stage=row.stage,
        headers=unpack_texts(row.headers),
        source=unpack_values(row.source),
        config_hash=row.config_hash,
        body=row.data,
        body_file=None if row.file is None else file(row.file),
        media=row.media or "",
        size=row.size or 0,
        parts_done=row.parts,
        parent=row.parent_uid,
        part=row.part,
        last=bool(row.last),
        trace=row.trace or b"",
        answers=answers,
        body_sha256=row.sha256,
    )


def rejected_parts(
    db: sqlite3.Connection, uid: str, read: Callable[[str, bytes | None], bytes], refused: Sequence[int] = ()
) -> list[tuple[int | None, bytes, str]]:
    """Returns the line, the raw bytes and the reason of each quarantined or refused part of a message, in order.

    `refused` are rows in the store that count as refused even if their file is forgotten. The parts are held in memory,
    so there are MAX_REJECTED_PARTS at most. One more entry then says how many are left out.
    """
    faulty = faulty_files.read_file(db, uid)
    remembered = [] if faulty is None else [row for row in faulty.bad.values() if row not in faulty.shared]
    given = find_row(db, uid), msgspec.json.encode([*remembered, *refused]).decode()
    rows = db.execute(f"{_REJECTED} LIMIT ?3", (*given, MAX_REJECTED_PARTS))
    found = [
        (part_line(trace), data if data is not None else read(file, sha256) if file is not None else b"", reason)
        for _, trace, data, file, sha256, reason in rows
    ]
    more = (
        db.execute(_COUNT_REJECTED, given).fetchone()[0] - MAX_REJECTED_PARTS if len(found) == MAX_REJECTED_PARTS else 0
    )
    if more > 0:
        found.append((None, b"", f"and {more} more, which are not in this file: esb held export ID"))
    return found
