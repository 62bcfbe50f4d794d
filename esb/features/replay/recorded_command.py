"""The command that repeats a replay.

A record has only the position of a business key in its message, because the value may be hidden, or be erased later.
"""

from __future__ import annotations

import shlex
import sqlite3
from collections.abc import Sequence

from esb.admin.access.redactor import Redactor
from esb.admin.request_parsing import SELECTION_OPTIONS, selection_command
from esb.admin.store.message_queries import key_spellings
from esb.engine.store.outbox.rows import keyed_rows, unpack_keys
from esb.engine.store.sqlite.uid_index import find_row
from esb.features.replay.records import ReplayRun


def locate_key(db: sqlite3.Connection, ids: Sequence[str], key: str) -> tuple[str, int] | None:
    """The first of these messages that has the key, and the position among its keys."""
    spellings = key_spellings(key)
    for uid in ids:
        for position, (_, name, value) in enumerate(_read_keys(db, uid)):
            if value in spellings or f"{name}={value}" in spellings:
                return uid, position
    return None if key in ids else ("", 0)


def read_command(db: sqlite3.Connection, run: ReplayRun, redactor: Redactor) -> str:
    """A key that is not in this store is shown as `KEY`."""
    selection = {"kind": run.kind, **run.selection}
    if "lookup" in selection and "process_again" not in selection:
        times = [word for name in ("since", "until") if name in selection for word in (f"--{name}", selection[name])]
        options = ["--delivered", *times] if run.kind == "delivered" else []
        return shlex.join(["esb", "tables", "replay", selection["lookup"], selection["change"], *options])
    if "row_key_at" in selection:
        uid, position = selection["row_key_at"]
        selection["ids"] = ["KEY"]
        for route, name, value in _read_keys(db, uid)[position : position + 1]:
            selection["ids"] = [f"{name}={redactor.redact_keys(route, {name: value})[name]}"]
    words = [selection_command(selection, "replay")]
    if "process_again" in selection and "ids" in selection:
        words += [f"--{name} {shlex.quote(selection[name])}" for name in SELECTION_OPTIONS if name in selection]
    flags = [f"--{name.replace('_', '-')}" for name in ("changed", "process_again") if name in selection]
    flags += [f"--cause {shlex.quote(name)}" for name in selection.get("causes", ())]
    return " ".join([*words, f"--through {run.through}", *flags])


def _read_keys(db: sqlite3.Connection, uid: str) -> list[tuple[str, str, str]]:
    """The route, name and value of each key."""
    found = db.execute("SELECT route, keys FROM message WHERE id = ?", (find_row(db, uid),)).fetchall()
    return [(route, name, value) for route, keys in found for value, name, _ in keyed_rows(unpack_keys(keys), 0)]
