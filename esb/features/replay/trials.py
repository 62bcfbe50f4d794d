"""Selects the items of a replay and interprets their trials. Commands import this module, so it loads no engine."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypedDict

from esb.admin.repair.commands import KEEPING_EDITS, command_of
from esb.admin.request_parsing import BadRequest, parse_kind, parse_selection
from esb.admin.serializers import format_time
from esb.admin.store import dead_letter_queries
from esb.admin.store.replay import Selected, read_delivered, read_unsent
from esb.admin.store.route_figures import read_unsaved_count

if TYPE_CHECKING:
    from esb.admin.held.failed_deliveries import DeliveryTrial

VERDICT_WORDS: Final = {
    "changes": "have new content",
    "same": "have the same content as before",
    "passes": "pass their route now",
    "fails": "would fail in processing: not changed",
    "elsewhere": "have other targets now: sent there, but not where they were already delivered",
    "untried": "cannot be reprocessed: not changed",
    "undecided": "need a choice for a write that has gone out: not released",
}
"""The verdicts of a trial, in words."""


class TrialJson(TypedDict):
    id: str
    route: str
    target: str
    accepted: str
    failure: str
    verdict: str
    details: list[str]


def select_items(db: sqlite3.Connection, request: Mapping[str, Any], limit: int) -> list[Selected]:
    """The items of one store that a request selects, the oldest first. Raises BadRequest."""
    selection = parse_selection(request)
    if request["kind"] == "waiting":
        return [Selected(row) for row in read_unsent(db, request["target"], limit)]
    if request["kind"] == "delivered":
        first_time = bool(request.get("first_time"))
        return [
            Selected(row)
            for row in read_delivered(db, selection, limit, first_time=first_time, config_hash=request.get("table"))
        ]
    letters = dead_letter_queries.read_dead_letters(db, parse_kind(request), selection, limit=limit)
    unique = {(item.accepted_at, item.row, item.kind == "message") for item in letters}
    return [Selected(row, is_message, accepted_at) for accepted_at, row, is_message in sorted(unique)]


def count_unstored(db: sqlite3.Connection, request: Mapping[str, Any]) -> int:
    """The deliveries that a request would select if they had been kept, by whole hours. Raises BadRequest."""
    selection = parse_selection(request)
    if request["kind"] != "delivered" or selection.ids:
        return 0
    routes = [selection.route] if selection.routes is None else selection.routes
    return sum(read_unsaved_count(db, name, selection.target, selection.since, selection.until) for name in routes)


def check_through(through: str) -> str:
    """Returns the word. Raises BadRequest."""
    if through not in ("now", "sent", KEEPING_EDITS) and not through.startswith("plan:"):
        raise BadRequest(f"--through {through:.60}: write plan:HASH, now or sent")
    return through


def check_changed(request: Mapping[str, Any], through: str) -> None:
    """Raises BadRequest."""
    if request.get("changed") and through == "sent":
        raise BadRequest("--changed compares with a new plan; write --through now or plan:HASH")


def is_sent(trial: DeliveryTrial, kind: str, *, only_changed: bool = False) -> bool:
    """Whether a replay of this kind sends the item."""
    if kind == "waiting" and trial.is_unclear:
        return False
    verdicts = command_of({"kind": kind, "changed": only_changed}).verdicts
    return trial.verdict == "passes" or (trial.verdict in verdicts and bool(trial.outputs))


def targets_of(trials: Sequence[DeliveryTrial]) -> set[str]:
    """The targets that would get these items."""
    return {output.target or trial.target for trial in trials for output in trial.outputs}


def count_verdicts(trials: Sequence[DeliveryTrial]) -> dict[str, int]:
    return {verdict: n for verdict in VERDICT_WORDS if (n := sum(item.verdict == verdict for item in trials))}


def count_replaced_edits(ready: Sequence[DeliveryTrial], through: str) -> int:
    """The number of deliveries whose edited body a replay would replace."""
    if through in ("sent", KEEPING_EDITS):
        return 0
    return sum(item.is_edited and item.verdict != "same" and bool(item.target) for item in ready)


def trial_json(item: DeliveryTrial) -> TrialJson:
    return {
        "id": item.id,
        "route": item.route,
        "target": item.target,
        "accepted": format_time(item.accepted_at),
        "failure": item.failure,
        "verdict": item.verdict,
        "details": list(item.details),
    }
