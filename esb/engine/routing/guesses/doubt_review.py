"""Decides whether the doubts of a planned message hold it, or only give a line of `esb explain`."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from esb.config.specs.components import Place
from esb.config.ways import BY_STEPS
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, all_steps
from esb.engine.routing.guesses.doubts import Doubt, DoubtWarnings
from esb.engine.routing.plan_record import Unplanned
from esb.engine.routing.purpose import PURPOSE, planning_with, previewing
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import NewMessage
from esb.errors import MessageError
from esb.message.guesses import WORK, Guess, Work, call_with, is_noting_guesses, report_guess
from esb.message.message import Message

_WITH_CELLS: Final = frozenset(("delimited", "null cells"))


class DoubtReview:
    """Decides for one route whether the doubtful guesses made in a plan hold its message."""

    def __init__(self, route: CompiledRoute, warnings: DoubtWarnings) -> None:
        self._route = route
        self.warnings = warnings

    def review(self, pending: Unplanned, record: NewMessage, plan_again: Callable[[], NewMessage]) -> PlanEnded | None:
        """Decides whether the doubts of a plan, which are probably wrong guesses about the data, stop its message.

        Returns the hold or drop that replaces the plan, or None if the plan stays.
        """
        decisions = pending.context.decisions
        drop = self.find_drop(decisions.doubts)
        if drop is not None:
            return drop
        if PURPOSE.get().tried_doubt is not None or (record.state in HELD_STATES and not list(_list_sent(record))):
            return None
        row_doubts = [
            doubt for doubt in decisions.doubts if doubt.rows is not None and self.is_open(doubt, pending.message)
        ]
        if record.stage and self._sends_nothing_at(pending.stop):
            row_doubts = []  # they are reviewed behind that step
        if is_noting_guesses():
            for doubt in row_doubts:
                self.explain(doubt)
        harmful = [
            doubt
            for doubt in row_doubts
            if _may_have_dropped(doubt, record, has_failed=bool(decisions.errors))
            or self._reaches_target(doubt, record, plan_again)
        ]
        return self._find_hold([*harmful, *_without_rows(decisions.doubts)], pending.message)

    def find_drop(self, doubts: Iterable[Doubt]) -> PlanEnded | None:
        """Returns the error that drops a stored row if its doubts show it to be a footer line which the read now skips.
        Otherwise returns None.
        """
        if any(map(self._is_foot, doubts)):
            return PlanEnded("dropped", "this line is the foot of its table")
        return None

    def require_none(self, doubts: Iterable[Doubt], message: Message) -> None:
        """Raises PlanEnded if one of these doubts of a staged step holds the message."""
        ending = self._find_hold(_without_rows(doubts), message)
        if ending is not None:
            raise ending

    def is_open(self, doubt: Doubt, message: Message) -> bool:
        """Whether a doubt (a probably wrong guess about the data) still applies. It does not if it is waived, or if an
        option that settles it was added to the `read` step after its file was read.
        """
        cure = doubt.rows.cure if doubt.rows is not None and doubt.is_of_part else None
        if cure is not None and self._has_read_option(*cure):
            return False
        return self.warnings.find(doubt, message.route, message.accepted_at, message.source) is not None

    def report(self, doubt: Doubt, uid: str) -> None:
        """Reports a doubt as a notice, because it has come too late to hold the message `uid`."""
        self._pass_on(doubt.to_guess(), doubt.within, uid)

    def explain(self, doubt: Doubt) -> None:
        """Gives a doubt about rows to a listener such as `esb explain`. A running bus reports nothing."""
        self._pass_on(replace(doubt.to_guess(), is_notice=False), doubt.within, uid="")

    def _pass_on(self, guess: Guess, within: Place, uid: str) -> None:
        work = Work(self._route.report_guess, place=within, route=self._route.spec.name, uid=uid)
        call_with(WORK, work, report_guess, guess)

    def _find_hold(self, doubts: Iterable[Doubt], message: Message) -> PlanEnded | None:
        """Returns the error that quarantines a message because of these doubts, or None if it may go on."""
        error = self.warnings.find_error(doubts, message)
        return None if error is None else PlanEnded("quarantined", str(error), error.errors)

    def _read_options(self) -> Mapping[str, Any]:
        """The codec options of the last read before the split."""
        reads = [step for step in self._route.steps[: self._route.split_index] if step.kind == "read"]
        return reads[-1].spec.options.codec_options if reads else {}

    def _has_read_option(self, option: str, value: str | int) -> bool:
        """Whether an option of the route's `read` step has this value, or is a list that contains it."""
        written = self._read_options().get(option)
        return value in written if isinstance(written, list | tuple) else bool(written == value)

    def _is_foot(self, doubt: Doubt) -> bool:
        """Whether the read's option `foot` would now skip, as a footer line, the row that this part was made of."""
        if doubt.rows is None or not doubt.is_of_part:
            return False
        return bool(0 < doubt.rows.foot <= self._read_options().get("foot", 0))

    def _sends_nothing_at(self, stop: int | None) -> bool:
        """Whether the step at index `stop` changes no other system: it is the split, or its requests only read."""
        step = self._route.steps[stop or 0]
        only_reads = step.kind == "remote" and not any(to.may_change for to in step.request_targets.values())
        return only_reads or stop == self._route.split_index

    def _reaches_target(self, doubt: Doubt, record: NewMessage, plan_again: Callable[[], NewMessage]) -> bool:
        """Whether the rows of a table that were probably misinterpreted affect what any target receives.

        The rows of a whole table reach a target if it would get something else without them. A route that fails without
        them, and ignores a second one, uses them as totals.
        """
        sent = list(_list_sent(record))
        if doubt.is_of_part or record.stage or not sent:
            return bool(sent)
        if self._is_copy(doubt):
            return False
        if not any(step.kind == "read" and step.place == doubt.within for step in self._list_steps()):
            return True
        other = call_with_rows(doubt, plan_again, times=0)
        is_needed = other is None or other.state in HELD_STATES
        if is_needed and doubt.rows is not None and not doubt.rows.is_misread:
            other = call_with_rows(doubt, plan_again, times=2)
        return other is None or list(_list_sent(other)) != sent

    def _list_steps(self) -> Iterator[CompiledStep]:
        """Yields the steps that shape the route's output, as `_list_sent` lists it. The steps of copies and of requests
        are left out.
        """
        return all_steps(self._route, without=BY_STEPS)

    def _is_copy(self, doubt: Doubt) -> bool:
        """Whether the route only converts a table from one format into another. A doubtful line that is no record, such
        as a total, then keeps its position and does no harm.
        """
        if doubt.rows is None or doubt.rows.is_misread:
            return False
        steps = (step for step in self._list_steps() if step.effect.body != "same")
        return all(
            step.effect.body in ("read", "written") and _WITH_CELLS.intersection(step.codec_traits) for step in steps
        )


def call_with_rows[T](doubt: Doubt, plan: Callable[[], T], *, times: int) -> T | None:
    """Tests the effect of a table's doubtful rows: calls `plan` as a preview in which the `read` step gives each of
    them `times` times. Returns the result, or None if it fails then.
    """
    try:
        with (
            previewing(),
            planning_with(tried_doubt=doubt, row_times=times, logs_faults=False, missed_rows=None, passed_steps=None),
        ):
            return plan()
    except PlanEnded, MessageError:
        return None


def _may_have_dropped(doubt: Doubt, record: NewMessage, *, has_failed: bool) -> bool:
    """Whether a message may have been dropped only because rows were misread. `has_failed`: `bad` has dropped it."""
    rows = doubt.rows
    if rows is None or record.state != "dropped":
        return False
    return rows.is_always_problem or (has_failed and (rows.is_misread or rows.is_shifted))


def _without_rows(doubts: Iterable[Doubt]) -> list[Doubt]:
    return [doubt for doubt in doubts if doubt.rows is None]


def _list_sent(record: NewMessage) -> Iterator[object]:
    """Yields everything that leaves the bus by this plan, or may do so later, for comparing two plans. Copies of a tap
    do not count.
    """
    for delivery in record.deliveries:
        yield delivery.target, delivery.values, (delivery.body or record.body).data
    if record.answer is not None:
        yield record.answer.body
    if record.stage or record.made == "event":
        yield record.body.data
    for child in record.made_messages:
        if child.state in HELD_STATES:
            yield child.body.data
        elif child.made != "tap":
            yield from _list_sent(child)
