"""Finds messages by key, text, route, target, state and time. Never writes.

The newest messages are tested first. If they do not fill the page, a criterion that few messages meet is turned into a
list of rows, by one pass over a narrow index. One that many messages meet is tested row by row."""

import json
import re
import sqlite3
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from esb.admin.held.troubles import Trouble
from esb.admin.store.message_queries import IN_ROUTES
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.encryption.statements import any_form, folded_if_sealed, opened
from esb.engine.store.journeys import DELIVERY_CAUSE, LAST_CODE, MESSAGE, MessageRow, list_routes, message_row
from esb.engine.store.outbox.file_names import fold_text
from esb.engine.store.outbox.rows import HELD_STATES, IS_HELD, unpack_texts, unpack_values
from esb.engine.store.parts.registry import require_ending_alone, require_page_alone, require_uids_alone
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.open_checks import primary_code
from esb.engine.store.sqlite.selects import select_rows
from esb.engine.store.sqlite.uid_index import row_of, rows_beginning_with
from esb.engine.store.staged import inherited
from esb.plugin.remote_steps import requested_route

NEWEST_ROWS = 2000
"""Rows that are tested first."""
MAX_LISTED_ROWS = 5000
"""Rows up to which a criterion becomes a list."""
MIN_ENDING_CHARS = 6
"""A shorter piece of an id is the ending of too many rows to look for it within parts."""
_STEPS_PER_CHECK = 1_000_000
"""SQLite's steps between two checks of the time. Each check waits for the interpreter lock of a busy bus."""
_SEALED_STEPS_PER_CHECK = 1000
"""In an encrypted store each decrypted value waits for that lock too."""

_DELIVERY_STATES: Final[Mapping[str, str]] = frozendict(
    open="'due', 'forwarded', 'parked'",
    done="'delivered'",
    held="'dead', 'parked'",
    dead="'dead'",
    parked="'parked'",
    expired="'expired'",
    dropped="'dropped'",
    superseded="'superseded'",
)
"""The states of a delivery that a state means beside a target."""
_ORDER = "ORDER BY m.accepted_at DESC, m.id DESC"
_HELD = "d.state IN ('dead', 'parked') AND d.state = :state"
"""The first term lets SQLite use the index of held deliveries."""
_OPEN = """SELECT message FROM (
SELECT message FROM delivery WHERE target = :target AND state = 'due' AND due IS NOT NULL UNION ALL
SELECT message FROM delivery WHERE target = :target AND line IS NOT NULL AND +state = 'due' AND due IS NULL UNION ALL
SELECT message FROM delivery WHERE target = :target AND state = 'forwarded' UNION ALL
SELECT message FROM delivery WHERE target = :target AND state IN ('dead', 'parked') AND state = 'parked'
) ORDER BY +message DESC"""
"""The open deliveries of a target, by the indexes of its lane. One without a due time waits in the line of its key."""
_KEY_START = f"""SELECT message FROM keyed WHERE +name IN (SELECT value FROM json_each(:names{{n}}))
AND {folded_if_sealed("value")} BETWEEN :start{{n}} AND :end{{n}}"""
_WITH_ONCE_KEY = f"""SELECT h.id FROM json_each(:holders) j CROSS JOIN message h ON h.id = {row_of("j.value")} UNION ALL
SELECT m.id FROM message m WHERE {IS_HELD}
AND EXISTS (SELECT 1 FROM json_each(:holders) j WHERE instr({opened("m.reason")}, j.value))"""
_FILE_NAME = f"instr({opened('f.name')}, :folded)"
_MESSAGE_REASON = f"""r.reason <> '' AND ({opened("r.reason")} LIKE :pattern ESCAPE '\\'
OR instr(lower({opened("r.trace")}), :ascii))"""
"""The decision log has the code, the field and the rule."""
_DELIVERY_REASON = f"d.error <> '' AND {opened('d.error')} LIKE :pattern ESCAPE '\\'"
_ATTEMPT = f"(instr(lower({opened('a.params')}), :ascii) OR a.code = upper(:folded))"
_TEXTS = """SELECT d.target, d.error, a.code, a.params FROM delivery d LEFT JOIN attempt a ON a.delivery = d.id
WHERE d.message = ? ORDER BY d.id, a.n DESC"""
_TROUBLES = f"""SELECT d.target, {DELIVERY_CAUSE}, {LAST_CODE} FROM delivery d
WHERE d.message = ? AND d.error <> '' ORDER BY d.id"""
_DELIVERIES = "SELECT * FROM delivery WHERE message IN (SELECT value FROM json_each(?))"
_STORED = f"""SELECT {inherited.SOURCE}, {body_table.content()}, b.media, {inherited.HEADERS} FROM message m
LEFT JOIN body b ON b.id = m.body WHERE m.id = ?"""

Position = tuple[float, int]
"""The place of a message in the order of a search: the time of its acceptance, and its row."""


class KeyMatch(Struct, frozen=True):
    """A business key with its value. Messages of `not_routes` are not found by it."""

    name: str
    value: str
    not_routes: tuple[str, ...] = ()


class KeyStart(Struct, frozen=True):
    """The beginning of the value of a business key with one of these names."""

    names: tuple[str, ...]
    start: str


class Search(Struct, frozen=True, kw_only=True):
    """The criteria of a search. A message must meet one of those up to `text`, where any is given, and each of the
    others. `uid` may be the beginning of an id. `before` is the position of the last message of the previous page."""

    uid: str = ""
    uid_part: str = ""
    keys: tuple[KeyMatch, ...] = ()
    key_starts: tuple[KeyStart, ...] = ()
    once_keys: Mapping[str, str] = {}
    """Idempotency keys, by the uids of their messages. A held repeat of such a message is found too."""
    text: str = ""
    route: str = ""
    routes: tuple[str, ...] | None = None
    target: str = ""
    state: str = ""
    is_held: bool = False
    table: str = ""
    since: float | None = None
    until: float | None = None
    before: Position | None = None

    @property
    def is_by_name(self) -> bool:
        """Whether it asks for an id or a whole key."""
        return bool(self.uid or self.uid_part or self.keys)


class FoundMessages(Struct, frozen=True):
    """Messages, the newest first, and the targets of each row with the states of their deliveries. For a `text` some
    may not contain it: compare with `read_texts`. `timed_out`: there may be more."""

    rows: list[MessageRow]
    targets: Mapping[int, Mapping[str, str]]
    timed_out: bool = False


class MessageTexts(Struct, frozen=True):
    """The texts of a message that are searched, and its body. `reasons` have target and reason; `attempts` have target,
    code, error and answer."""

    source: Mapping[str, Any]
    reasons: Sequence[tuple[str, str]]
    attempts: Sequence[tuple[str, str, str, str]]
    body: bytes | None
    body_file: str | None
    media: str
    headers: Mapping[str, str]
    troubles: Sequence[tuple[str, Trouble]]
    """The facts behind each reason, with its target."""


class Criterion(Struct, frozen=True):
    """One criterion in SQL: as a query for the rows that meet it, and as a test of the row `m`. A query with `DESC`
    gives the highest rows first."""

    rows: str
    test: str


_ANY_HELD: Final = [
    Criterion(f"SELECT id FROM message m WHERE {IS_HELD} ORDER BY id DESC", IS_HELD),
    Criterion(
        "SELECT message FROM delivery WHERE state IN ('dead', 'parked')",
        "EXISTS (SELECT 1 FROM delivery d WHERE d.message = m.id AND +d.state IN ('dead', 'parked'))",
    ),
]


def find_messages(db: sqlite3.Connection, search: Search, limit: int, seconds: float) -> FoundMessages:
    """The newest messages that meet the criteria, as far as they are found within the time."""
    require_uids_alone(db, search.once_keys)
    if len(search.uid_part) >= MIN_ENDING_CHARS:
        require_ending_alone(db, search.uid_part)
    deadline = time.monotonic() + seconds
    timed_out = False
    numbers: list[int] = []
    steps = _SEALED_STEPS_PER_CHECK if cipher_of(db).is_on else _STEPS_PER_CHECK
    db.set_progress_handler(lambda: int(time.monotonic() >= deadline), steps)
    try:
        numbers.extend(_select(db, search, limit))  # the rows before an interruption stay
    except sqlite3.Error as error:
        if primary_code(error) != sqlite3.SQLITE_INTERRUPT:
            raise
        timed_out = True
    finally:
        db.set_progress_handler(None, 0)
    require_page_alone(db, numbers, limit)
    listed = json.dumps(numbers)
    query = f"{MESSAGE} WHERE m.id IN (SELECT value FROM json_each(?)) {_ORDER}"
    targets: dict[int, dict[str, str]] = {}
    for _, message, target, state in sorted(select_rows(db, "id, message, target, state", _DELIVERIES, (listed,))):
        targets.setdefault(message, {})[target] = state
    return FoundMessages([message_row(row) for row in db.execute(query, (listed,))], targets, timed_out)


def _select(db: sqlite3.Connection, search: Search, limit: int) -> Iterator[int]:
    values = {**_parameters(search), "limit": limit, "most": MAX_LISTED_ROWS + 1}
    is_migrated = db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'message_time'").fetchone() is not None
    by_time = "INDEXED BY message_time" if is_migrated else ""
    terms = list(_filter_terms(search))
    content = _content_criteria(search)
    held = _held_criteria(search)
    target = _target_criteria(search)
    groups = [group for group in ((held, content, target) if search.text else (content, held, target)) if group]
    groups += [_ANY_HELD] if search.is_held else []
    if groups and not search.is_by_name:
        newest = _read_list(db, _query(by_time, terms, str(NEWEST_ROWS + 1)), values)
        tests = [_listed(newest, values), *map(_any_test, groups)]
        found = _read_list(db, _query("NOT INDEXED", tests, ":limit"), values)
        if len(found) == limit or len(newest) <= NEWEST_ROWS:
            yield from found
            return
    is_listed = False
    for group in groups:
        term, is_listed = (_any_test(group), True) if is_listed else _as_term(db, group, values)
        terms.append(term)
    yield from (row for (row,) in db.execute(_query("NOT INDEXED" if is_listed else by_time, terms, ":limit"), values))


def _query(index: str, terms: Sequence[str], limit: str) -> str:
    return f"SELECT m.id FROM message m {index} WHERE {' AND '.join(terms)} {_ORDER} LIMIT {limit}"


def _read_list(db: sqlite3.Connection, query: str, values: Mapping[str, Any]) -> list[int]:
    return [row for (row,) in select_rows(db, "id", f"WITH found (id) AS ({query}) SELECT id FROM found", values)]


def _listed(numbers: Sequence[int], values: dict[str, Any]) -> str:
    """Returns the SQL condition for messages with these row IDs, and adds its parameter to `values`."""
    name = f"rows{len(values)}"
    values[name] = json.dumps(numbers)
    return f"m.id IN (SELECT value FROM json_each(:{name}))"


def _any_test(group: Sequence[Criterion]) -> str:
    return f"({' OR '.join(item.test for item in group)})"


def _as_term(db: sqlite3.Connection, group: Sequence[Criterion], values: dict[str, Any]) -> tuple[str, bool]:
    """Returns the SQL condition for messages that meet one of these criteria, and whether it is a list of row IDs. Adds
    its parameters to `values`.
    """
    numbers: list[int] = []
    tests: list[str] = []
    for item in group:
        found = _read_list(db, f"{item.rows} LIMIT :most", values)
        if len(found) > MAX_LISTED_ROWS:
            tests.append(f"(+m.id <= {max(found)} AND {item.test})" if "DESC" in item.rows else item.test)
        else:
            numbers += found
    listed = _listed(numbers, values)
    return (f"({' OR '.join([f'+{listed}', *tests])})", False) if tests else (listed, True)


def _parameters(search: Search) -> dict[str, Any]:
    """Returns the SQL parameters of a search.

    SQLite ignores the case of ASCII letters only, so that other letters match any here.
    """
    folded = fold_text(search.text)
    at, row = search.before or (None, None)
    values = {
        "uid": search.uid,
        "route": search.route,
        "target": search.target,
        "state": search.state,
        "table": search.table,
        "since": search.since,
        "until": search.until,
        "at": at,
        "row": row,
        "folded": folded,
        "pattern": "%" + re.sub(r"[^\x01-\x7f]", "_", re.sub(r"([\\%_])", r"\\\1", folded)) + "%",
        "ascii": max(re.split(r"[^\x01-\x7f]", folded), key=len),
        "part": search.uid_part,
        "holders": json.dumps(list(search.once_keys)),
        "routes": list_routes(search.routes),
    }
    for n, key in enumerate(search.keys):
        values |= {f"name{n}": key.name, f"value{n}": key.value, f"not{n}": json.dumps(key.not_routes)}
    for n, item in enumerate(search.key_starts):
        values |= {f"names{n}": json.dumps(item.names), f"start{n}": item.start, f"end{n}": f"{item.start}\U0010ffff"}
    return values


def _filter_terms(search: Search) -> Iterator[str]:
    yield "1"
    if search.since is not None:
        yield "m.accepted_at >= :since"
    if search.until is not None and (search.before is None or search.before[0] >= search.until):
        yield "m.accepted_at < :until"
    elif search.before is not None:
        yield "(m.accepted_at, m.id) < (:at, :row)"
    if search.route:
        yield "m.route = :route"
    if search.routes is not None:
        yield IN_ROUTES
    if search.table:
        yield f"substr({inherited.CONFIG_HASH}, 1, length(:table)) = :table"
    if _is_state_of_message(search):
        yield "m.state <> 'done'" if _held_criteria(search) else "m.state = :state"


def _is_state_of_message(search: Search) -> bool:
    return bool(search.state) and not (search.target and search.state in _DELIVERY_STATES)


def _held_criteria(search: Search) -> list[Criterion]:
    """Returns the criteria for a search by a held state.

    A message is held, dead or parked also when one of its deliveries is.
    """
    if search.state == "held" and not search.target:
        return _ANY_HELD
    own = "unmatched" if search.state == "parked" else search.state
    if not _is_state_of_message(search) or own not in HELD_STATES:
        return []
    term = f"m.state = '{own}'"
    criteria = [Criterion(f"SELECT id FROM message m WHERE {IS_HELD} AND {term} ORDER BY id DESC", term)]
    if search.state in ("dead", "parked"):
        rows = f"SELECT d.message FROM delivery d WHERE {_HELD}"
        criteria.append(Criterion(rows, f"+m.id IN ({rows})"))
    return criteria


def _target_criteria(search: Search) -> list[Criterion]:
    if not search.target:
        return []
    states = _DELIVERY_STATES.get(search.state)
    term = "d.target = :target" if states is None else f"+d.state IN ({states}) AND d.target = :target"
    rows = f"SELECT d.message FROM delivery d WHERE {term}"
    if states is None:
        rows += " ORDER BY d.message DESC"
    elif search.state == "held":
        rows += f" AND d.state IN ({states})"
    elif search.state in ("dead", "parked"):
        rows += f" AND {_HELD}"
    elif search.state == "open" and requested_route(search.target) is None:  # a request to a route is in no lane
        rows = _OPEN
    return [Criterion(rows, f"EXISTS (SELECT 1 FROM delivery d WHERE d.message = m.id AND {term})")]


def _content_criteria(search: Search) -> list[Criterion]:
    lists = [_KEY_START.format(n=n) for n in range(len(search.key_starts))]
    lists += [f"SELECT id FROM ({rows_beginning_with(':uid')})"] if search.uid else []
    lists += ["SELECT id FROM message WHERE instr(uid, :part)"] if search.uid_part else []
    lists += [_WITH_ONCE_KEY] if search.once_keys else []
    criteria = [Criterion(rows, f"+m.id IN ({rows})") for rows in lists]
    for n in range(len(search.keys)):
        keyed = f"k.value IN {any_form(f':value{n}')} AND k.name = :name{n} AND k.message = m.id"
        term = f"{keyed} AND m.route NOT IN (SELECT value FROM json_each(:not{n}))"
        rows = f"SELECT k.message FROM keyed k CROSS JOIN message m WHERE {term} ORDER BY k.message DESC"
        criteria.append(Criterion(rows, f"EXISTS (SELECT 1 FROM keyed k WHERE {term})"))
    if search.text:
        criteria += [
            _in_table("file_name f", "f.message", _FILE_NAME),
            _in_table("message r", "r.id", _MESSAGE_REASON),
            _in_table("delivery d", "d.message", _DELIVERY_REASON),
            Criterion(
                f"SELECT d.message FROM attempt a CROSS JOIN delivery d ON d.id = a.delivery WHERE {_ATTEMPT}",
                "EXISTS (SELECT 1 FROM delivery d CROSS JOIN attempt a ON a.delivery = d.id"
                f" WHERE d.message = m.id AND {_ATTEMPT})",
            ),
        ]
    return criteria


def _in_table(table: str, message: str, term: str) -> Criterion:
    return Criterion(
        f"SELECT {message} FROM {table} WHERE {term} ORDER BY {message} DESC",
        f"EXISTS (SELECT 1 FROM {table} WHERE {message} = m.id AND {term})",
    )


def read_texts(db: sqlite3.Connection, messages: Sequence[int]) -> dict[int, MessageTexts]:
    """The texts of these messages by their rows. Messages that were pruned meanwhile are left out."""
    found = {}
    for message in messages:
        stored = db.execute(_STORED, (message,)).fetchone()
        if stored is not None:
            rows = db.execute(_TEXTS, (message,)).fetchall()
            reasons = dict.fromkeys((target, error) for target, error, _, _ in rows if error)
            attempts = dict.fromkeys(
                (target, code, *_failure_texts(params)) for target, _, code, params in rows if code
            )
            source, data, file, media, headers = stored
            facts = dict.fromkeys(db.execute(_TROUBLES, (message,)).fetchall()) if reasons else ()
            found[message] = MessageTexts(
                source=unpack_values(source),
                reasons=list(reasons),
                attempts=list(attempts),
                body=data,
                body_file=file,
                media=media or "",
                headers=unpack_texts(headers),
                troubles=[(target, Trouble(cause=cause, code=code)) for target, cause, code in facts],
            )
    return found


def _failure_texts(params: bytes | None) -> tuple[str, str]:
    """The error of a failed attempt, and the answer of its target."""
    values = unpack_values(params)
    return str(values.get("text", "")), str(values.get("evidence", ""))
