"""Counts from the store what each target has got from the canary, and what the running configuration would send it.

The comparison is that of "Process again", so its button sends what is counted here. The differences of an ended trial
are owed: they stay a problem until they are repaired or acknowledged.
"""

import asyncio
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.repair.kinds import Cause
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.bus import Bus
from esb.engine.store.journal_chain import OperatorAction, log_action, read_head
from esb.engine.store.outbox.transaction import Transaction
from esb.errors import EsbError
from esb.features.canary import periods, queries
from esb.features.canary.periods import Difference, Findings, TrialPeriod
from esb.features.canary.slot import CanarySlot
lazy from esb.admin.repair.comparison import Compared, DeliveryDifference
lazy from esb.admin.repair.families import select_heads
lazy from esb.features.replay.again.search import Search

BACKGROUND_S: Final = 0.2
"""The time for counting in one round of the maintenance. The next one continues."""
REQUEST_S: Final = 5.0
"""The time for counting when a person asks for the canary."""
LATE_MESSAGES_S: Final = 60.0
"""A message that the canary has planned may be committed this long after the end of the trial."""
BATCH_MESSAGES: Final = 50

_DECIDED_ELSEWHERE: Final = frozenset(
    {Cause.HELD, Cause.RESENT, Cause.EDITED, Cause.ENDED, Cause.ENDED_BY_OTHER, Cause.DISCARDED, Cause.ERASED}
)
"""A held item is a problem of its own, and the others were ended or changed on purpose."""
_UNFINISHED: Final[Difference] = ("unfinished", "")


class Tally(Struct):
    """The findings of one period in memory. `outdated` are the rows to compare again, because the configuration or the
    journal has changed since `version`."""

    findings: Findings
    version: tuple[str, int] = ("", 0)
    outdated: list[int] = []
    is_complete: bool = False
    is_saved: bool = True


class Tallies(Struct):
    """The part of a bus that has the tallies, by the names of their periods."""

    by_name: dict[str, Tally] = {}
    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)


class CountedPeriod(Struct, frozen=True):
    """A period with its findings. Until it `is_complete`, there may be more."""

    period: TrialPeriod
    findings: Findings
    is_complete: bool


async def count_periods(control: ControlBus, *, with_running: bool = False) -> list[CountedPeriod]:
    """Continues to count the owed periods, returns them, and forgets those that are settled.

    `with_running` adds the periods of the running trial, and takes more time.
    """
    if not await control.query(periods.read_periods):
        return []
    bus = control.require_bus()
    deadline = monotonic() + (REQUEST_S if with_running else BACKGROUND_S)
    counted = []
    async with bus.parts[Tallies].lock:
        await _forget_running(bus)
        known = await _mark_owed(bus, await control.query(periods.read_periods))
        for period in known:
            if period.is_owed or with_running:
                tally = await _count(control, period, _find_last_row(period, known), deadline)
                if period.is_owed:
                    await _save(bus, period, tally)
                counted.append(CountedPeriod(period, tally.findings, tally.is_complete))
    return counted


async def continue_counting(control: ControlBus) -> None:
    """Counts the owed periods for a short time, unless a request does so now."""
    if not control.require_bus().parts[Tallies].lock.locked():
        await count_periods(control)


async def settle_promoted(bus: Bus) -> None:
    """Forgets the periods of a promoted configuration at once, before another change can replace it."""
    with suppress(EsbError):  # the next count does it too
        async with bus.parts[Tallies].lock:
            await _forget_running(bus)


async def _forget_running(bus: Bus) -> None:
    """Forgets the periods of the configuration that runs now, because its results are the wanted ones."""
    for period in await bus.store.query(periods.read_periods):
        if period.tried == bus.config.hash:
            await _forget(bus, period)


async def _mark_owed(bus: Bus, known: Sequence[TrialPeriod]) -> list[TrialPeriod]:
    """Records that periods are owed: all if no trial runs, and else those that a later, owed one has continued."""
    marked = list(known)
    is_running = bus.parts[CanarySlot].is_running
    for at, period in enumerate(known):
        if not period.is_owed and (not is_running or any(later.is_owed for later in known[at:])):
            marked[at] = replace(period, is_owed=True)
            await bus.store.write(partial(periods.save_period, period=marked[at]))
    return marked


async def read_owed(control: ControlBus) -> list[Findings]:
    """The findings of the owed periods, as far as they are counted. It compares no message, and waits for no count."""
    tallies = {} if control.bus is None else control.bus.parts[Tallies].by_name
    found = []
    for period in await control.query(periods.read_periods):
        if period.is_owed:
            tally = tallies.get(period.name)
            found.append(await control.query(periods.read_findings, period) if tally is None else tally.findings)
    return found


def _find_last_row(period: TrialPeriod, known: Sequence[TrialPeriod]) -> int:
    """The row after which the messages with a period's hash belong to a later trial of the same configuration."""
    later = [other.row for other in known if other.tried == period.tried and other.row > period.row]
    return min(later, default=sys.maxsize)


async def _count(control: ControlBus, period: TrialPeriod, last_row: int, deadline: float) -> Tally:
    """Compares the new messages of a period, and those whose findings may be outdated, until the deadline."""
    tallies = control.require_bus().parts[Tallies].by_name
    if period.name not in tallies:
        tallies[period.name] = Tally(await control.query(periods.read_findings, period))
    tally = tallies[period.name]
    findings = tally.findings
    version = (control.config.hash, (await control.query(read_head)).number)
    if not tally.outdated:
        is_changed = version != tally.version
        tally.outdated = findings.list_rows() if is_changed else sorted(findings.rows.get(_UNFINISHED, ()))
        tally.version = version
    newest = min(last_row, await control.query(queries.last_row))
    while tally.outdated or findings.after < newest:
        if tally.outdated:
            await _compare(control, tally, tally.outdated[:BATCH_MESSAGES])
            del tally.outdated[:BATCH_MESSAGES]
        else:
            rows = await control.query(select_heads, Selection(), period.tried, findings.after, BATCH_MESSAGES)
            await _compare(control, tally, [row for row in rows if row <= newest])
            findings.after = min(rows[-1], newest) if len(rows) == BATCH_MESSAGES else newest
        if monotonic() > deadline:
            break
    tally.is_complete = not tally.outdated and findings.after >= newest
    return tally


async def _compare(control: ControlBus, tally: Tally, rows: Sequence[int]) -> None:
    """Renews the findings of these messages. A message that was pruned keeps those that it had."""
    if not rows:
        return
    pruned = set(rows)
    async for batch, _ in Search(control, {}, None).compare(rows):
        for compared in batch:
            row = compared.family.head.message.row
            pruned.discard(row)
            before = tally.findings.of_message(row)
            differences = _list_differences(compared, before)
            if differences != before:
                tally.findings.replace(row, differences)
                tally.is_saved = False
    tally.findings.rows.get(_UNFINISHED, set()).difference_update(pruned)


def _list_differences(compared: Compared, before: set[Difference]) -> set[Difference]:
    """The differences of one message, which had those in `before` at its last comparison."""
    if before and any(item.cause is Cause.DELETED for item in compared.differences):
        return before
    found = set(filter(None, map(_classify, compared.differences)))
    is_repaired = not compared.is_ready and any(kind in ("missing", "different") for kind, _ in before)
    # The preview of its repair has listed the wrong targets, and esb can do no more about them.
    return {item for item in found if item[0] != "wrong"} if is_repaired else found


def _classify(item: DeliveryDifference) -> Difference | None:
    match item.kind:
        case "missing" | "different" | "wrong":
            return item.kind, item.target
        case "withdrawn":
            return "wrong", item.target
        case "left_out" if item.cause in (Cause.UNFINISHED, Cause.MAYBE_SENT):
            return _UNFINISHED
        case "left_out" if item.cause not in _DECIDED_ELSEWHERE:
            return "left_out", item.target
    return None


async def _save(bus: Bus, period: TrialPeriod, tally: Tally) -> None:
    """Saves the changed findings of an ended period, or forgets the period if nothing is left of them."""
    is_over = tally.is_complete and bus.clock.now() > period.until + LATE_MESSAGES_S
    if is_over and not any(tally.findings.rows.values()):
        await _forget(bus, period)
    elif tally.is_complete and not tally.is_saved:
        packed = msgspec.msgpack.encode(tally.findings)
        await bus.store.write(partial(periods.save_findings, period=period, packed=packed))
        tally.is_saved = True


async def _forget(bus: Bus, period: TrialPeriod) -> None:
    await bus.store.write(partial(periods.delete_period, period=period))
    bus.parts[Tallies].by_name.pop(period.name, None)


async def acknowledge(control: ControlBus, hashes: Collection[str], act: OperatorAction) -> int:
    """Forgets the owed periods whose hashes begin with one of these, or all without any. Returns their messages that
    have a difference."""
    bus = control.require_bus()
    owed = [item for item in await count_periods(control) if item.period.tried.startswith(tuple(hashes) or "")]
    open_items = [item for item in owed if periods.count_messages([item.findings])]

    def write(transaction: Transaction) -> None:
        for item in open_items:
            log_action(transaction, act, f"canary {item.period.tried}")
            periods.delete_period(transaction, item.period)

    async with bus.parts[Tallies].lock:
        await bus.store.write(write)
        for item in open_items:
            bus.parts[Tallies].by_name.pop(item.period.name, None)
    return sum(len(item.findings.list_rows()) for item in open_items)
