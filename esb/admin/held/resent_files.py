"""Finds the files that are held as a whole, although a later file has brought most of their rows.

Equal rows are no proof of a correction. So a finding only keeps a file from leaving by itself, and an
operator can still send it. It never changes the fate of the later file.
"""

import json
import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple, cast

from esb.admin.control_bus import ControlBus
from esb.admin.held.file_contents import FileContents
from esb.admin.held.passed_calls import warn_of_passed_work
from esb.admin.store.dead_letter_queries import DeadLetter, read_by_row
from esb.config.model import Config
from esb.config.repeated_rows import expects_repeats, find_doubling_age, list_file_routes
from esb.config.route_graph import RouteGraph
from esb.config.specs.routes import RouteSpec
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import MessageState
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged import inherited
from esb.engine.store.staged.faulty_files import describe_correction, is_same_name, sender_of
from esb.engine.store.staged.part_keys import change_held

MAX_COMPARED: Final = 50
"""The later files that a held file is compared with: first those of its name, then the next ones."""
_FILES: Final = f"""SELECT m.id, m.uid, m.route, m.state NOT IN ('quarantined', 'unmatched', 'dropped', 'superseded'),
m.accepted_at, {inherited.SOURCE} FROM message m
WHERE m.id >= ? AND m.part IS NULL AND m.route IN (SELECT value FROM json_each(?)) ORDER BY m.id"""
_WHOLES: Final = """SELECT iif(m.made = 'part' AND m.part = 1 AND m.last, m.parent, m.id), m.uid FROM message m
WHERE m.id IN (SELECT value FROM json_each(?))"""
_STATE: Final = "SELECT state FROM message WHERE id = ?"
_FIRST_WHOLE: Final = "SELECT min(id) FROM message WHERE id IN (SELECT value FROM json_each(?)) AND part IS NULL"


class _File(NamedTuple):
    """A stored file of a route. `has_passed` says that it was neither held nor dropped."""

    row: int
    sender: tuple[str, str]
    """The route with the folder, and the sender of a mail."""
    uid: str
    name: str
    has_passed: bool
    route: str
    accepted_at: float


class Resent(NamedTuple):
    """The warning that a later file may have corrected a held item. Only a person may then send the item.
    `reason` replaces that of the item when nothing else holds it any more.
    """

    warning: str
    reason: str = ""


async def find_resent(control: ControlBus, letters: Sequence[DeadLetter]) -> dict[str, Resent]:
    """Finds the held items that a later file has corrected, or may have. Returns their warnings by their ids."""
    found = await _compare_files(control, letters)
    for item in letters:
        if item.cause == "corrected":
            found[item.id] = Resent(f"sending {item.id} repeats a row: a later file has corrected it")
        elif item.cause in ("seems-corrected", "resembled"):
            warning = f"sending {item.id} may repeat rows: a later file seems to correct it"
            found.setdefault(item.id, Resent(warning))
    return found


def save_reasons(transaction: Transaction, kept: Sequence[tuple[DeadLetter, Resent]]) -> None:
    """Stores a new reason for each file that stays held because a later file seems to correct it, although its own
    fault is gone.
    """
    for letter, resent in kept:
        is_unchanged = select_value(transaction.db, _STATE, (letter.row,)) == letter.state
        if resent.reason and is_unchanged:
            change_held(transaction, letter.row, cast(MessageState, letter.state), resent.reason, "seems-corrected")


async def _compare_files(control: ControlBus, letters: Sequence[DeadLetter]) -> dict[str, Resent]:
    """Compares each held file with the later files of its sender, and returns the warnings by id.

    Finds nothing while the bus is stopped.
    """
    if not letters or control.bus is None:
        return {}
    config = control.config
    now = control.bus.clock.now()
    oldest_s = now - min(item.accepted_at for item in letters)
    routes = {item.route for item in letters} & RouteGraph(config.routes).paths(list_file_routes(config)).keys()
    doubling_ages = {name: find_doubling_age(config, config.routes[name]) for name in routes}
    doubling = {name for name in routes if oldest_s > doubling_ages[name]}
    rows = {item.row for item in letters if item.kind == "message" and item.route in doubling}
    if not rows:
        return {}
    names = await control.query(_name_wholes, list(rows))
    files = await control.query(_read_files, list(names), list(doubling))
    contents = FileContents(control)
    found = {}
    held_files = [file for file in files if file.row in names]
    for held in held_files:
        later = _list_later(held, files, config.routes[held.route])
        doubled = [file for file in later if now - file.accepted_at > doubling_ages[held.route]]
        uid = names[held.row]
        resent = await _find_correction(config, contents, held._replace(uid=uid), doubled)
        if resent is not None:
            found[uid] = resent
    return found


async def _find_correction(
    config: Config, contents: FileContents, held: _File, later: Sequence[_File]
) -> Resent | None:
    """Looks for a later file that seems to correct the held one, and returns the warning for it."""
    doubt = None
    for file in later:
        old = await contents.read(held.row)
        new = await contents.read(file.row)
        if old is None or new is None:
            warning = f"sending {held.uid} may repeat rows: it can no longer be compared with the later file {file.uid}"
            reason = f"the later file {file.name!r} may have corrected it, and can no longer be compared"
            doubt = doubt or Resent(warning, reason=reason)
        elif old.is_repeated_by(new) or old.is_corrected_by(new, config.hash):
            warning = f"sending {held.uid} may repeat rows: the later file {file.uid} seems to correct it"
            return Resent(warning, reason=describe_correction(file.name))
    return doubt


def read_letters(db: sqlite3.Connection, rows: Sequence[int]) -> list[DeadLetter]:
    """The held messages in these rows."""
    letters = (read_by_row(db, "message", row) for row in rows)
    return [letter for letter in letters if letter]


async def warn_of_repeats(control: ControlBus, letters: Sequence[DeadLetter]) -> list[str]:
    """Returns the warnings that sending these items may repeat rows or messages, or that a correction misses a called
    route.
    """
    resent = await find_resent(control, letters)
    warnings = [item.warning for item in resent.values()]
    duplicates = sum(item.cause == "duplicate" for item in letters)
    if duplicates:
        warnings.append(f"items that were held as duplicates, and arrive twice: {duplicates}")
    return warnings + await control.query(warn_of_passed_work, letters, control.names)


def _name_wholes(db: sqlite3.Connection, held: Sequence[int]) -> dict[int, str]:
    """Returns the IDs of held messages by their row IDs. A message that is the only part of a split file gets the row
    ID of that file.
    """
    return dict(db.execute(_WHOLES, (json.dumps(held),)).fetchall())


def _read_files(db: sqlite3.Connection, held: Sequence[int], routes: Sequence[str]) -> list[_File]:
    """The files of these routes from the first held one on."""
    first_row = select_value(db, _FIRST_WHOLE, (json.dumps(held),))
    files = []
    for row, uid, route, has_passed, accepted_at, packed in db.execute(_FILES, (first_row, json.dumps(routes))):
        source = unpack_values(packed)
        if source.get("name"):
            sender = (sender_of(route, source), str(source.get("from")))
            file = _File(
                row=row,
                sender=sender,
                uid=uid,
                name=str(source["name"]),
                has_passed=has_passed,
                route=route,
                accepted_at=accepted_at,
            )
            files.append(file)
    return files


def _list_later(held: _File, files: Sequence[_File], route: RouteSpec) -> list[_File]:
    """Returns the later files that may be a correction of the held one, beginning with those of its name."""
    later = [file for file in files if file.row > held.row and file.sender == held.sender and file.has_passed]
    if expects_repeats(route):
        later = [file for file in later if file.accepted_at <= held.accepted_at + route.once_for]
    return sorted(later, key=lambda file: not is_same_name(held.name, file.name))[:MAX_COMPARED]
