"""Selects the items of a replay, filters their trials, and says what is sent and what is left out."""

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypedDict

from esb.admin.held.failed_deliveries import DeliveryTrial
from esb.admin.held.outdated_items import MAX_NAMED, read_outdated
from esb.admin.held.running_release import warn_of_same_ids
from esb.admin.held.seen_items import MAX_ROWS
from esb.admin.repair.commands import CHANGED, KEEPING_EDITS, command_of
from esb.admin.repair.comparison import DeliveryDifference
from esb.admin.repair.kinds import UNPAIRED, Cause
from esb.admin.repair.later_messages import LaterMessages
from esb.admin.request_parsing import BadRequest, parse_kind, parse_selection
from esb.admin.serializers import format_time
from esb.admin.store import dead_letter_queries
from esb.admin.store.replay import Selected, read_delivered, read_unsent
from esb.admin.store.route_figures import read_unsaved_count
from esb.config.model import Config
from esb.errors import counted
from esb.features.replay.records import read_run
from esb.message.part_names import NO_NAMES, Names

VERDICT_WORDS: Final = {
    "changes": "have new content",
    "same": "have the same content as before",
    "passes": "pass their route now",
    "fails": "would fail in processing: not changed",
    "elsewhere": (
        "have other targets now: sent there, but not where they were already delivered. "
        "A held item without a target stays until you discard it"
    ),
    "untried": "cannot be reprocessed: not changed",
    "undecided": "need a choice for a write that has gone out: not released",
}
"""The verdicts of a trial, in words."""
_DOUBT_REMARKS: Final = {
    Cause.UNSURE_ROW: (
        "is paired with a corrected row or document by a guess. The target may get one twice and lack another. "
        "Check it there"
    ),
    Cause.MORE_ROWS: "has a message with further rows now. A repair does not send them. Send these rows again",
}


class TrialJson(TypedDict):
    """The result of planning one stored item again. `verdict` is a key of `VERDICT_WORDS`."""

    id: str
    route: str
    target: str
    accepted: str
    failure: str
    verdict: str
    details: list[str]
    address: list[str]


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
    reached = read_reached(db, request)
    most = limit if reached is None else MAX_ROWS
    letters = dead_letter_queries.read_dead_letters(db, parse_kind(request), selection, limit=most)
    items = {Selected(item.row, item.kind == "message", item.accepted_at) for item in letters}
    if reached is not None:
        items = {item for item in items if item.position > reached}
    return sorted(items, key=lambda item: item.position)[:limit]


def read_reached(db: sqlite3.Connection, request: Mapping[str, Any]) -> tuple[float, int, bool] | None:
    """Returns how far an earlier replay has come in this store, for a request that selects its rest."""
    earlier = read_run(db, request["rest_of"]) if request.get("rest_of") else None
    return None if earlier is None else earlier.reached


def _select_rows(db: sqlite3.Connection, request: Mapping[str, Any]) -> list[int]:
    return [item.row for item in select_items(db, request, MAX_ROWS)]


def count_unstored(db: sqlite3.Connection, request: Mapping[str, Any]) -> int:
    """Counts the deliveries that a request would select if they had been kept, by whole hours. Raises BadRequest."""
    selection = parse_selection(request)
    if request["kind"] != "delivered" or selection.ids:
        return 0
    routes = [selection.route] if selection.routes is None else selection.routes
    return sum(read_unsaved_count(db, name, selection.target, selection.since, selection.until) for name in routes)


def parse_through(request: Mapping[str, Any]) -> str:
    """Returns a request's `through`: the configuration that reprocesses the replayed items, or "sent" for none.

    Raises BadRequest if it is invalid.
    """
    through: str = request.get("through") or "now"
    if through not in ("now", "sent", KEEPING_EDITS) and not through.startswith("plan:"):
        raise BadRequest(f"--through {through:.60}: write plan:HASH, now or sent")
    if request.get("changed") and through == "sent":
        raise BadRequest("--changed compares with a new plan, not with what was sent. Write --through now or plan:HASH")
    return through


def targets_of(trials: Sequence[DeliveryTrial]) -> set[str]:
    """Returns the names of the targets that a replay would send to, according to these dry runs."""
    return {output.target or trial.target for trial in trials for output in trial.outputs}


def count_verdicts(trials: Sequence[DeliveryTrial]) -> dict[str, int]:
    return {verdict: n for verdict in VERDICT_WORDS if (n := sum(item.verdict == verdict for item in trials))}


def count_replaced_edits(ready: Sequence[DeliveryTrial]) -> int:
    """The number of deliveries whose edited body a replay would replace."""
    return sum(item.replaces_edit for item in ready)


def warn_of_kept_ids(ready: Sequence[DeliveryTrial]) -> list[str]:
    """Warns of the corrections that a replay would send under an ID which the target may have carried out."""
    return warn_of_same_ids([item.id for item in ready if item.is_outcome_unknown and item.verdict == "changes"])


def trial_json(item: DeliveryTrial) -> TrialJson:
    return {
        "id": item.id,
        "route": item.route,
        "target": item.target,
        "accepted": format_time(item.accepted_at),
        "failure": item.failure,
        "verdict": item.verdict,
        "details": list(item.details),
        "address": list(item.address),
    }


class RepeatFilter:
    """Marks or leaves out the replayed outputs that would overwrite a newer value, or arrive out of order.

    It serves one request in one store. Its methods return all trials, without the outputs that are left out.
    """

    def __init__(
        self, db: sqlite3.Connection, config: Config, request: Mapping[str, Any], items: Sequence[Selected] = ()
    ) -> None:
        self._later = LaterMessages(config, request, command_of(request))
        if items and request["kind"] == "delivered" and not request.get("changed"):
            self._later.add_repeated(db, [item.row for item in items], partial(_select_rows, request=request))

    def check(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        return self.check_order(db, self.check_values(db, trials))

    def check_values(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        mark = partial(self._later.mark_outdated, db)
        return [trial if self._is_newest_part(db, trial) else trial.marked(mark) for trial in trials]

    def _is_newest_part(self, db: sqlite3.Connection, trial: DeliveryTrial) -> bool:
        """Whether no row of a part with several rows has a newer value at its target.

        One query checks all rows, because a query for each would block a commit for seconds.
        """
        guard = self._later.guard
        if guard is None or len(trial.rows) < 2:
            return False
        return not read_outdated(db, guard.records.config, [Selected(trial.row)], [trial], guard)

    def check_order(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        return [trial.marked(partial(self._later.mark_overtaken, db)) for trial in trials]


def count_marks(trials: Iterable[DeliveryTrial]) -> Counter[str]:
    """Counts the deliveries of a replay's dry run that are outdated or out of order, under the field names of
    `ReplayRun`.

    `replaced` counts values, and the others count deliveries.
    """
    counts = Counter[str]()
    for trial in trials:
        causes = {row.cause for row in trial.rows if row.kind == "outdated"}
        counts["replaced"] += sum(row.replaced for row in trial.rows)
        counts["unsure"] += bool(causes - {Cause.OUTDATED, Cause.OVERTAKEN})
        counts["too_late"] += Cause.OVERTAKEN in causes
        counts["overtaken"] += any(row.is_overtaken for row in trial.rows)
    return counts


class Remarks:
    """Collects the warnings about replayed deliveries. It names the first deliveries for each, and counts the rest."""

    def __init__(self, names: Names = NO_NAMES) -> None:
        self._renamed = names
        self._named: dict[str, list[str]] = {}
        self._counts = Counter[str]()

    def add(self, trials: Iterable[DeliveryTrial]) -> None:
        for trial in trials:
            for remark in dict.fromkeys(self._list_remarks(trial)):
                self._counts[remark] += 1
                if self._counts[remark] <= MAX_NAMED:
                    self._named.setdefault(remark, []).append(trial.id)

    def _list_remarks(self, trial: DeliveryTrial) -> Iterator[str]:
        yield from (_describe_mark(row) for row in trial.rows if row.kind == "outdated" or row.is_overtaken)
        is_repair = trial.command is CHANGED or trial.failure
        if trial.cause and (is_repair or trial.cause in UNPAIRED):
            yield f"is left out: {trial.cause.value}"
        if trial.doubt and trial.is_sent:
            yield _DOUBT_REMARKS[trial.doubt]
        if trial.replaces_edit:
            keeping = KEEPING_EDITS if trial.failure else "sent"
            yield f"has a correction by hand. This replay replaces it, and only --through {keeping} keeps it"
        if is_repair and trial.missing:
            targets = ", ".join(self._renamed.shown("target", name) for name in trial.missing)
            yield f"has a message that is missing at {targets}: --process-again sends it there"

    def list_warnings(self) -> list[str]:
        warnings = []
        for remark, names in self._named.items():
            warnings += [f"{name} {remark}" for name in names]
            more = self._counts[remark] - len(names)
            if more:
                warnings.append(f"the same applies to {counted(more, 'further delivery', 'further deliveries')}")
        return warnings


def _describe_mark(row: DeliveryDifference) -> str:
    if row.is_overtaken:
        return f"arrives out of order: {row.note}"
    if row.cause in (Cause.OVERTAKEN, Cause.MAYBE_OVERTAKEN):
        return f"is left out, because {row.note}. --overwrite sends it"
    return "has an outdated value: left out" if row.replaced else "may overwrite a newer value: left out"
