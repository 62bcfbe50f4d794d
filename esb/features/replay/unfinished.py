"""Gives the command that repeats a replay, and reports one that has ended early until a person finishes or stops it.

A record has only the position of a business key in its message, because the value may be hidden, or be erased later.
"""

import math
import shlex
import sqlite3
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import (
    list_selection_options,
    parse_kind,
    parse_selection,
    selection_command,
    show_selection,
)
from esb.admin.serializers import ProblemJson
from esb.admin.store.dead_letter_queries import read_dead_letters
from esb.admin.store.message_queries import key_spellings
from esb.engine.store.outbox.rows import keyed_rows, unpack_keys
from esb.engine.store.sqlite.uid_index import find_row
from esb.features.replay.records import MAX_RECORDED_IDS, ReplayRun, read_runs
from esb.message.part_names import Names
from esb.remedies import RemedyKind

_FINISH: Final = RemedyKind("Finish it", page="/ui/replays/{name}")
_STOP: Final = RemedyKind("Leave the rest unsent", "replays stop {name}", "/ui/replays/{name}")
_REPEAT: Final = "to finish it, repeat it with all its IDs"


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for the status for each interrupted replay that still has items to send.

    The texts have no counts, so that all workers report the same problem.
    """
    problems: list[ProblemJson] = []
    for run in await control.query(read_runs):
        if await is_unfinished(control, run):
            finishing = await control.query(_describe_finishing, run, await control.redactor({}, ""), control.names)
            problems.append(
                {
                    "component": f"replay.{run.name}",
                    "state": "degraded",
                    "title": f"Replay {run.name} was interrupted",
                    "reason": "finish it, or stop it to leave the rest unsent" if finishing else _REPEAT,
                    "command": f"esb replays show {run.name}",
                    "remedies": [{**_FINISH.of(name=run.name), "command": finishing}, _STOP.of(name=run.name)],
                }
            )
    return problems


async def is_unfinished(control: ControlBus, run: ReplayRun) -> bool:
    """Whether the replay has left items that nobody has taken care of since."""
    if not run.is_interrupted(None if control.bus is None else control.bus.started):
        return False
    return run.kind == "delivered" or await control.query(_has_held_items, run)


def _has_held_items(db: sqlite3.Connection, run: ReplayRun) -> bool:
    selection = parse_selection({**run.selection, **run.period})
    if len(selection.ids) == MAX_RECORDED_IDS:  # there may have been more
        selection = replace(selection, ids=())
    until = min(selection.until or math.inf, math.nextafter(run.started, math.inf))
    return bool(read_dead_letters(db, parse_kind({"kind": run.kind}), replace(selection, until=until), limit=1))


def _describe_finishing(db: sqlite3.Connection, run: ReplayRun, redactor: Redactor, names: Names) -> str:
    """Returns the command that finishes a replay; "" if it had more IDs than are recorded."""
    selection = {**run.selection, **run.period}
    if "lookup" not in selection and len(selection.get("ids", ())) == MAX_RECORDED_IDS:
        return ""
    command = read_command(db, replace(run, selection=selection), redactor, names)
    return f"{command} --first-time" if run.kind == "delivered" and not run.sends_only_changes else command


def locate_key(db: sqlite3.Connection, ids: Sequence[str], key: str) -> tuple[str, int] | None:
    """Returns the ID of the first of these messages that has a business key, and the key's position in it.

    If none has it, the result is None when `key` is one of the IDs, and otherwise ("", 0).
    """
    spellings = key_spellings(key)
    for uid in ids:
        for position, (_, name, value) in enumerate(_read_keys(db, uid)):
            if value in spellings or f"{name}={value}" in spellings:
                return uid, position
    return None if key in ids else ("", 0)


def read_command(db: sqlite3.Connection, run: ReplayRun, redactor: Redactor, names: Names) -> str:
    """Builds the command line that repeats a replay. A key that is not in this store is shown as `KEY`."""
    selection = {"kind": run.kind, **show_selection(run.selection, names)}
    if "lookup" in selection:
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
        words += list_selection_options(selection)
    flags = [
        f"--{name.replace('_', '-')}" for name in ("changed", "process_again", "replace_edits") if name in selection
    ]
    flags += [f"--cause {shlex.quote(name)}" for name in selection.get("causes", ())]
    return " ".join([*words, f"--through {run.through}", *flags])


def _read_keys(db: sqlite3.Connection, uid: str) -> list[tuple[str, str, str]]:
    """Reads the route, name and value of each business key of a message."""
    found = db.execute("SELECT route, keys FROM message WHERE id = ?", (find_row(db, uid),)).fetchall()
    return [(route, name, value) for route, keys in found for value, name, _ in keyed_rows(unpack_keys(keys), 0)]
