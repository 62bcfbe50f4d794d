"""Reports a replay that has ended early, until a person finishes or stops it."""

from __future__ import annotations

import math
import sqlite3

from msgspec.structs import replace

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import parse_kind, parse_selection
from esb.admin.serializers import ProblemJson
from esb.admin.store.dead_letter_queries import read_dead_letters
from esb.features.replay.recorded_command import read_command
from esb.features.replay.records import MAX_RECORDED_IDS, ReplayRun, read_runs


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """The texts have no counts, so that all workers report one problem."""
    problems: list[ProblemJson] = []
    for run in await control.query(read_runs):
        if await is_unfinished(control, run):
            advice = await control.query(_describe_finishing, run, await control.redactor({}, ""))
            problems.append(
                {
                    "component": f"replay.{run.name}",
                    "state": "degraded",
                    "title": f"Replay {run.name} was interrupted",
                    "reason": f"to finish it: {advice}; to leave the rest unsent: esb replays stop {run.name}",
                    "command": f"esb replays show {run.name}",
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


def _describe_finishing(db: sqlite3.Connection, run: ReplayRun, redactor: Redactor) -> str:
    selection = {**run.selection, **run.period}
    if "lookup" in selection and "process_again" in selection:  # no command selects these messages
        return f"open it under Replays in the web UI, which leads to the change of {selection['lookup']}"
    if "lookup" not in selection and len(selection.get("ids", ())) == MAX_RECORDED_IDS:
        return "repeat its command, with all its IDs"
    command = read_command(db, replace(run, selection=selection), redactor)
    return f"{command} --first-time" if run.kind == "delivered" and not run.sends_only_changes else command
