"""The source `timer`: creates a message at a fixed interval, or by a cron expression in a time zone."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from itertools import product
from typing import Any, Literal
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError
from msgspec import Struct

from esb import Accept, Busy, Component, Context, Incoming, MessageError, OptionError, StoreError, hook

RETRY_DELAY_S = 1.0
"""Wait before a refused tick is submitted again."""
MIN_CHECK_PAUSE_S = 0.1
MAX_CHECK_PAUSE_S = 60.0
"""While a tick waits for the one before it, the pause between two checks grows from the first value to the second."""
REPORT_AFTER_S = 60.0
"""A tick that waits is reported after this time, or when the next one is due."""
_PROBLEM_KEY = "skipped ticks"


class TimerOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `timer`.

    A timer has `every` (a key of every source) or `cron` with five fields, in the time zone `zone` (default: the bus's
    zone). `missed`: whether the message is made once after a start when runs were missed, or not at all. `body` is the
    text of the message.
    """

    name: str
    cron: str | None = None
    zone: str | None = None
    missed: Literal["once", "skip"] = "once"
    body: str = ""


class Timer:
    """Creates a message for each scheduled instant. The instant is committed together with its message, so that a crash
    repeats no tick.

    A tick waits while the one before it is open and does the same work. Of the ticks that become due meanwhile only the
    latest is made.
    """

    def __init__(self, options: TimerOptions, context: Context) -> None:
        self._options = options
        self._context = context
        self._zone = ZoneInfo(options.zone or context.time_zone)
        self._problem: str | None = None
        self._tick_state: Callable[[str], Awaitable[str]] = _always_ended

    def follow_ticks(self, read_state: Callable[[str], Awaitable[str]], /) -> None:
        """Gets from the bus the function that says whether a tick is "open", "expired" or "ended"."""
        self._tick_state = read_state

    async def run(self, accept: Accept) -> None:
        checkpoint = await self._context.checkpoint()
        await self.run_since(accept, self._context.clock.now() if checkpoint is None else float(checkpoint))

    async def run_since(self, accept: Accept, last: float) -> None:
        """Submits the ticks that follow the instant `last`, until it is cancelled."""
        clock = self._context.clock
        last = min(last, clock.now())  # after the clock was set back the timer goes on at once
        made = last
        is_on_time = False  # we slept until this instant: if it is handled late it still does not count as missed
        while True:
            due = self.next_instant(last)
            now = clock.now()
            if due > now:
                await clock.sleep(due - now)
                is_on_time = True
                continue
            if is_on_time or self._options.missed == "once":
                notes = await self._wait_for_tick(made, due)
                last = self._latest_due(due, max(now, clock.now()))
                made = last
                await self.submit_tick(accept, last, notes)
            else:
                last = self._latest_due(due, now)
            is_on_time = False

    async def _wait_for_tick(self, earlier: float, due: float) -> list[str]:
        """Waits while the tick of the instant `earlier` is open. Returns the notes for the message of the next tick."""
        clock = self._context.clock
        began = clock.now()
        second = self.next_instant(max(due, began))
        problem = f"its message of {_format_time(earlier)} is still open. The next run follows when that has ended"
        while (state := await self._read_state(earlier)) == "open":
            waited_s = clock.now() - began
            if clock.now() >= second or waited_s >= REPORT_AFTER_S:
                await self._report(problem)
            await clock.sleep(min(max(waited_s / 10, MIN_CHECK_PAUSE_S), MAX_CHECK_PAUSE_S))
        await self._report("its last message, or a part of it, was not complete in time" if state == "expired" else "")
        if clock.now() < second:
            return []
        return [f"the runs from {_format_time(due)} on were skipped, because the message before them was still open"]

    async def _read_state(self, instant: float) -> str:
        with suppress(StoreError):  # the status names a store that fails, and the tick then waits for it
            return await self._tick_state(self._source_id(instant))
        return "ended"

    async def _report(self, problem: str) -> None:
        """Shows in the status why runs are skipped, or with "" that none is."""
        if problem == self._problem:
            return
        with suppress(StoreError):  # the next tick tries again
            if problem:
                self._context.logger("timer").warning("timer %s skips runs: %s", self._options.name, problem)
                await self._context.problems.report(_PROBLEM_KEY, "degraded", "skips runs", problem)
            else:
                await self._context.problems.end(_PROBLEM_KEY)
            self._problem = problem

    def _source_id(self, instant: float) -> str:
        return f"{self._options.name} {_format_time(instant)}"

    def _latest_due(self, due: float, now: float) -> float:
        """Returns the latest instant that is due; earlier missed ones are combined with it. Searches backwards from
        now, so that the cost does not depend on how long the bus was down."""
        if self.next_instant(due) > now:
            return due
        if self._options.cron is None:
            every = self._context.every or 60.0
            return now // every * every
        moment = datetime.fromtimestamp(now + 1.0, UTC).astimezone(self._zone)
        backwards = CronSim(self._options.cron, moment, reverse=True)
        newest = next(found for found in (each.timestamp() for each in backwards) if found <= now)
        return max(due, newest)

    def next_instant(self, last: float) -> float:
        """Returns the first instant after `last`, in seconds since the epoch."""
        if self._options.cron is None:
            every = self._context.every or 60.0
            return (last // every + 1) * every
        moment = datetime.fromtimestamp(last, UTC).astimezone(self._zone)
        return float(next(CronSim(self._options.cron, moment)).timestamp())

    async def submit_tick(self, accept: Accept, instant: float, notes: Sequence[str] = ()) -> None:
        """Submits the message of this instant, and tries again while the bus is busy."""
        name = self._options.name
        scheduled = datetime.fromtimestamp(instant, UTC)
        following = datetime.fromtimestamp(self.next_instant(instant), UTC)
        message = Incoming(
            body=self._options.body.encode(),
            about={"name": name, "scheduled": scheduled, "next_scheduled": following},
            source_id=self._source_id(instant),
            notes=notes,
            may_differ=True,  # the configuration may have another body by then
            checkpoint=repr(instant).encode(),
        )
        while True:
            try:
                await accept(message)
                return
            except MessageError as error:
                self._context.logger("timer").warning(
                    "timer %s: its route refused the tick of %s: %s", name, scheduled.isoformat(), error.code
                )
                return
            except Busy, StoreError:
                await self._context.clock.sleep(RETRY_DELAY_S)


async def _always_ended(source_id: str) -> str:
    return "ended"


def _format_time(instant: float) -> str:
    return datetime.fromtimestamp(instant, UTC).isoformat()


@asynccontextmanager
async def _open(options: TimerOptions, context: Context) -> AsyncIterator[Timer]:
    if (options.cron is None) == (context.every is None):
        raise OptionError(
            "timer", "a timer needs either every or cron", 'write every = "5m" or cron = "0 6 * * 1-5"', code="E241"
        )
    check_options(options)
    yield Timer(options, context)


def check_options(options: TimerOptions) -> None:
    """Raises OptionError for an invalid cron expression or time zone."""
    if options.cron is not None:
        try:
            CronSim(options.cron, datetime.now(UTC))
        except CronSimError as error:
            hint = 'write five fields (minute, hour, day, month, weekday), such as "0 6 * * 1-5" for 06:00 on weekdays'
            raise OptionError("cron", f"invalid cron expression: {error}", hint, code="E241") from error
    try:
        ZoneInfo(options.zone or "UTC")
    except (KeyError, ValueError, OSError) as error:
        raise OptionError("zone", f'no time zone "{options.zone}"', "write Europe/Berlin", code="E173") from error


def _warnings(options: TimerOptions) -> Iterable[OptionError]:
    """Warns of six fields: one `*` too many turns a daily timer into an hourly one."""
    fields = (options.cron or "").split()
    if len(fields) != 6:
        return
    text = "cron has six fields, so the first is the second, not the minute"
    second, minute, hour, *_, weekday = fields
    if second.isdigit() and minute.isdigit() and int(minute) < 24 and hour == weekday == "*":
        answers = [
            (f'cron = "{" ".join(fields[:5])}"', f"at {minute}:{second:0>2}"),
            (f'cron = "{" ".join(fields[1:])}"', f"at minute {minute} of every hour"),
        ]
        yield OptionError("cron", text, "write one of these", code="W368", answers=answers)
    else:
        yield OptionError("cron", text, "write minute hour day month weekday", code="W368")


def _zone_warnings(options: TimerOptions, bus: ZoneInfo) -> Iterable[OptionError]:
    """Warns of a tick that falls on another day in the zone of the bus, in winter or in summer."""
    if options.zone and options.cron:
        cron = CronSim(options.cron, datetime.now(UTC))
        zone = ZoneInfo(options.zone)
        clocks = product((1, 7), cron.hours, cron.minutes)
        ticks = (datetime(2025, month, 15, hour, minute, tzinfo=zone) for month, hour, minute in clocks)
        if any(tick.astimezone(bus).day != tick.day for tick in ticks):
            text = f"the route takes the day in {bus}, but the timer fires at a time when {zone} has another date"
            answers = [
                (f'plainDate(now, "{zone}")', "in place of today, for the day of the timer"),
                (f'time_zone = "{zone}"', "in [bus], if that zone is right for all routes"),
            ]
            yield OptionError("zone", text, "write one of these", code="W452", answers=answers)


TIMER = Component(
    kind="source",
    name="timer",
    about="Makes a message at an interval, or at the times of a cron expression",
    options=TimerOptions,
    main="name",
    source_fields=lambda options: ["name", "scheduled", "next_scheduled"],
    open=_open,
    warnings=_warnings,
    zone_warnings=_zone_warnings,
    traits=lambda options: ["repeated lists"] if options.body else ["repeated lists", "no body"],
    trusted=True,
    check=check_options,
    source_id_lifetime=lambda options: 86400.0,  # a tick comes again only when the clock is set back
    example='from = { timer = "nightly", cron = "0 2 * * *", zone = "Europe/Berlin" }',
    rereads=lambda options: True,
    placement="one node",
)


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [TIMER]
