"""Runs one replay in the bus: one item first, then twice as many in each step, up to the rate. Each step waits for the
outcomes of the one before."""

import logging
import math
import sqlite3
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from itertools import batched, chain
from typing import Any, Final

from msgspec.structs import replace

from esb.admin.api.members import Members
from esb.admin.changes.applying import PlanOutdated, load_planned
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.failed_deliveries import DeliveryTrial, Planning, try_items
from esb.admin.held.halted_targets import RejectionPauses, find_halts
from esb.admin.held.outdated_items import read_outdated
from esb.admin.held.planned_outputs import write_outputs
from esb.admin.messages.message_words import describe_later
from esb.admin.repair.commands import REPLAY, command_of
from esb.admin.store import config_history
from esb.admin.store.dead_letters import read_maybe_sent
from esb.admin.store.held_marks import keep_seen
from esb.admin.store.released_items import Watched, begin_watch
from esb.admin.store.replay import Selected, read_routes, resend_outputs
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.reentry import PlanAgain, ReplacementContent, reenter
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.uid_index import find_row
from esb.errors import EsbError, describe
from esb.features.replay import records
from esb.features.replay.changed_rules import ChangeWatch
from esb.features.replay.defaults import describe_unsure
from esb.features.replay.records import Phase
from esb.features.replay.step_outcomes import POLL_S, StepOutcomes
from esb.features.replay.trials import RepeatFilter, count_marks, parse_through, read_reached, targets_of
from esb.features.replay.turns import Turns
from esb.groups import group_by
from esb.remedies import PLAN

log = logging.getLogger("esb.admin")

BATCH_ITEMS: Final = 50
"""Items that are planned and committed together."""
ASK_OTHERS_S: Final = 2.0
SAVE_RETRY_S: Final = 5.0

Groups = deque[list[Selected]]
"""Items in groups that no commit may divide."""
_Stored = Mapping[str, Sequence[ReplacementContent]]


@asynccontextmanager
async def open_planning(control: ControlBus, request: Mapping[str, Any]) -> AsyncIterator[Planning]:
    """Opens the configuration with which a replay plans its items, as the request's `through` names it.

    That is the running one, the one on disk, or one that a plan has applied. Raises BadRequest, PlanOutdated and
    ConfigUnavailable.
    """
    bus = control.require_bus()
    through = parse_through(request)
    plan = through.removeprefix("plan:")
    if plan == through:
        yield Planning(bus.config, bus.registry, through == "sent", command_of(request), waive=request.get("waive", ""))
    elif applied := await control.query(config_history.find_applied, plan):
        async with control.past_configs.open_config(applied) as config:
            yield Planning(config, bus.registry, command=command_of(request))
    elif len(plan) < 8:
        raise PlanOutdated(f"there is no plan {plan}").with_remedies(PLAN.of())
    else:
        yield Planning(*await load_planned(bus, plan, {}), command=command_of(request))


class Ended(Exception):
    """Ends a replay that cannot go on, with its final phase and a note."""

    def __init__(self, phase: Phase, note: str = "") -> None:
        self.phase = phase
        self.note = note


class ReplayJob(ABC):
    """Paces and commits one replay in one store. A subclass gives the items and their repairs, and may raise Ended."""

    def __init__(self, control: ControlBus, request: Mapping[str, Any]) -> None:
        self._control = control
        self._bus = control.require_bus()
        self._request = request
        self._name: str = request["name"]
        self._wait_s: float
        self._turns = Turns(control, self._name)
        self._outcomes = StepOutcomes(control)
        self._pauses = RejectionPauses(control)
        self._reached: tuple[float, int, bool] | None = None
        self._changes = ChangeWatch(self._bus)
        self._routes: set[str] = set()
        """The routes of the selected items. `_open` fills it."""

    @abstractmethod
    def _open(self) -> AbstractAsyncContextManager[Groups]:
        """Yields the replay's items in groups, and keeps open what is needed to send them."""

    @abstractmethod
    async def _send_batch(self, items: Sequence[Selected]) -> list[str]:
        """Commits and counts the items, and returns the ids to wait for."""

    @abstractmethod
    def _describe_end(self) -> str:
        """A note on the items that were left alone; "" without any."""

    async def run(self, per_second: float, wait_s: float) -> None:
        """Sends all items, and then records how the replay has ended. No error of a replay ends the bus.

        `per_second` is the highest rate of this store, and `wait_s` how long a step waits for its outcomes.
        """
        self._wait_s = wait_s
        end = Ended("done")
        try:
            await self._send_all(per_second)
        except Ended as ended:
            end = ended
        except Exception as error:
            log.warning("replay %s: %s", self._name, describe(error), exc_info=not isinstance(error, EsbError))
            end = Ended("halted", describe(error))
        end.note = end.note or self._describe_end()
        if dropped := self._outcomes.dropped:
            note = f"{len(dropped)} not sent but dropped or expired, such as {dropped[0]}"
            end.note = f"{end.note}; {note}" if end.note else note
        save_end = partial(records.end_run, name=self._name, phase=end.phase, note=end.note)
        while True:
            try:
                return await self._control.access.commit(save_end)
            except EsbError:  # the store reports its own trouble
                await self._bus.clock.sleep(SAVE_RETRY_S)

    async def _send_all(self, per_second: float) -> None:
        size = 1
        next_step = 0.0
        async with self._open() as groups:
            while groups:
                await self._wait_for_turn(next_step)
                began = self._bus.clock.now()
                step = _take(groups, self._outcomes.limit_step(size))
                sent = await self._send_in_turns(step)
                if sent:
                    next_step = began + max(1.0, sent / per_second)
                    size = max(1, min(self._outcomes.limit_step(size * 2), math.floor(per_second)))
        if self._outcomes.has_failures:
            raise Ended("failed")

    async def _wait_for_turn(self, moment: float) -> None:
        """Waits for the time of the next step. Raises Ended when the replay has failed in another store, whose record
        has the reason."""
        clock = self._bus.clock
        name = self._name
        while Members(self._control).exist:
            await clock.sleep(min(moment - clock.now(), ASK_OTHERS_S))
            own = await self._control.query(records.read_running, name)
            if own is None or await has_failed_elsewhere(self._control, name):
                raise Ended("stopped")
            if clock.now() >= moment:
                return
        await clock.sleep(moment - clock.now())

    async def _send_in_turns(self, groups: Groups) -> int:
        """Sends each item after the older ones of its key in other stores. Returns how many were sent."""
        sent = 0
        while groups:
            items = list(chain(*groups))
            count = await self._turns.count_free(items, self._wait_s)
            if count:
                sent += await self._send_step(_take(groups, count))
            else:
                await self._check_running()
                await self._wait_for_turn(self._bus.clock.now() + POLL_S)
            await self._turns.finish(items[:count])
        return sent

    async def _send_step(self, groups: Groups) -> int:
        """Sends the items and counts their outcomes. Returns how many were sent."""
        sent: list[str] = []
        start = await self._control.query(begin_watch)
        try:
            while groups:
                await self._check_running()
                if change := await self._changes.find_change(self._routes):
                    raise Ended("halted", change)
                batch = _take(groups, BATCH_ITEMS)
                sent += await self._send_batch(list(chain(*batch)))
                self._reached = batch[-1][0].position
        except Ended:
            await self._await_outcomes(start, sent)
            raise
        await self._await_outcomes(start, sent)
        return len(sent)

    async def _check_running(self) -> None:
        if not self._bus.accepting or not await self._control.query(records.read_running, self._name):
            raise Ended("interrupted")

    async def _check_halts(self, targets: Collection[str]) -> None:
        await self._pauses.resume(targets)
        for halt in await find_halts(self._control, targets):
            raise Ended("halted", f"{halt['name']} accepts nothing now, {halt['why']}")

    async def _commit(self, repair: Callable[[Transaction, OperatorAction], list[str]]) -> list[str]:
        """Commits repairs together with their count, unless the replay is over. Returns the ids to wait for."""
        sent = await self._control.access.commit(partial(records.send_step, name=self._name, repair=repair))
        if sent is None:
            raise Ended("stopped")
        self._bus.outbound.wake()
        return sent

    async def _await_outcomes(self, start: Watched, sent: Sequence[str]) -> None:
        """Waits for the outcomes of a step, and records them. Raises Ended if they end the replay."""
        step = await self._outcomes.wait(start, sent, self._wait_s, self._pauses)

        def save(transaction: Transaction) -> None:
            records.add_outcomes(transaction, self._name, step.counts, step.failed, step.late)
            records.note_progress(transaction, self._name, self._reached, self._pauses.resumed)

        await self._control.access.commit(save)
        if step.end:
            raise Ended(step.end)


class Resending(ReplayJob):
    """Sends stored deliveries again, and releases held messages."""

    def __init__(
        self, control: ControlBus, request: Mapping[str, Any], items: Sequence[Selected], pauses: RejectionPauses
    ) -> None:
        super().__init__(control, request)
        self._pauses = pauses
        self._items = items
        self._kind = request["kind"]
        self._planning: Planning
        # `RepeatFilter` decides on a delivered item, unless it would undo a later list.
        guard = NewerValues(control.config)
        self._guard = (guard.of_lists() if self._kind == "delivered" else guard) if request["keep_newer"] else None
        self._repeats: RepeatFilter
        self._unsure = 0
        self._later = 0

    @asynccontextmanager
    async def _open(self) -> AsyncIterator[Groups]:
        groups = await self._control.query(_group_by_batch, self._items)
        self._routes = await self._control.query(read_routes, self._items)
        self._reached = await self._control.query(read_reached, self._request)
        async with open_planning(self._control, self._request) as self._planning:
            await self._prepare_filter()
            yield groups

    async def _prepare_filter(self) -> None:
        """Builds the filter that leaves out the deliveries which a later message of their key has overtaken.

        A later message makes way for an earlier one only if it is repeated too. The items are therefore
        planned ahead, until the set of repeated items is stable.
        """
        config = self._bus.config
        items = self._items
        looks_ahead = self._planning.command is REPLAY and self._guard is not None
        while True:
            self._repeats = await self._control.query(RepeatFilter, config, self._request, items)
            going = await self._list_going(items) if looks_ahead else items
            if len(going) == len(items):
                return
            items = going

    async def _list_going(self, items: Sequence[Selected]) -> list[Selected]:
        going = []
        for batch in batched(items, BATCH_ITEMS, strict=False):
            await self._check_running()
            trials = await try_items(self._control, self._planning, batch)
            checked = await self._control.query(self._repeats.check, trials)
            going += [Selected(trial.row) for trial in checked if trial.is_sent]
        return going

    def _describe_end(self) -> str:
        count = len(self._guard.left_alone) if self._guard else 0
        if count:
            is_delivered = self._kind == "delivered"
            other_way = "send their files again" if is_delivered else "check the target and discard them"
            return f"{count} not sent because of a newer value: {other_way}, or replay them with --overwrite"
        if self._later:
            return describe_later(self._later)
        return describe_unsure(self._unsure) if self._unsure else ""

    async def _send_batch(self, items: Sequence[Selected]) -> list[str]:
        control = self._control
        # New rows of a lookup make a new configuration with the same name.
        if not self._request["through"].startswith("plan:") and self._planning.config is not self._bus.config:
            self._planning = replace(self._planning, config=self._bus.config, ancestors={})
        trials = await try_items(control, self._planning, items)
        ready = [trial for trial in await self._leave_changed(items, trials) if trial.is_sent]
        if self._guard is not None:  # this also reads the newer values before the transaction
            outdated = await control.query(read_outdated, self._bus.config, items, ready, self._guard)
            needless = {item.id for item in outdated if item.is_needless} & {it.id for it in ready if not it.target}
            self._guard.left_alone += needless
            ready = [item for item in ready if item.id not in needless]
        ready = await control.query(self._repeats.check, ready)
        await self._check_halts(targets_of(ready))
        self._outcomes.looking_up.update(item.id for item in ready if item.only_looks_up)
        stored = {
            item.id: await write_outputs(control, () if item.is_as_stored else item.outputs)
            for item in ready
            if item.target and item.outputs
        }
        return await self._commit(partial(self._repair, ready, stored, len(items)))

    async def _leave_changed(self, items: Sequence[Selected], trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        """Leaves out the trials of items that were changed while they waited for their step."""
        unchanged = await self._control.query(keep_seen, items, self._request.get("seen"))
        self._later += len(items) - len(unchanged)
        rows = {(item.row, item.is_message) for item in unchanged}
        return [trial for trial in trials if (trial.row, not trial.target) in rows]

    def _repair(
        self, ready: Sequence[DeliveryTrial], stored: _Stored, count: int, transaction: Transaction, act: OperatorAction
    ) -> list[str]:
        # A newer value may have come while the bodies were stored.
        ready = self._repeats.check_values(transaction.db, ready)
        marks = count_marks(ready)
        self._unsure += marks.pop("unsure", 0)
        ready = [item for item in ready if item.outputs or not item.target]
        deliveries = {}
        for item in ready:
            if item.target and records.is_unchanged(transaction.db, item.id, self._kind):
                pairs = zip(stored[item.id], item.outputs, strict=False)
                deliveries[item.id] = [replace(output, params=planned.params) for output, planned in pairs]
        messages = [find_row(transaction.db, item.id) for item in ready if not item.target]
        left_alone = self._guard.left_alone if self._guard else []
        before = len(left_alone)
        sent = list(resend_outputs(transaction, deliveries, act, guard=self._guard).values())
        sent += filter(None, reenter(transaction, [PlanAgain(row) for row in messages if row], act, self._guard))
        skipped = count - len(ready) + len(left_alone) - before
        records.add_counts(transaction, self._name, skipped=skipped, had=count - skipped - len(sent), **marks)
        return sent


def _group_by_batch(db: sqlite3.Connection, items: Sequence[Selected]) -> Groups:
    """Groups the items for sending. Each is alone, except for the deliveries of a batch that may have arrived.

    Such a batch stays together, because a part of it would be sent under a new ID.
    """
    batch_of = read_maybe_sent(db, [item.row for item in items if not item.is_message])
    groups = group_by(items, lambda item: item if item.is_message else batch_of.get(item.row, item))
    return deque(groups.values())


def _take(groups: Groups, items: int) -> Groups:
    """Removes and returns the groups for a replay's next step: the first ones that have this many items together."""
    taken: Groups = deque()
    while groups and items > 0:
        taken.append(groups.popleft())
        items -= len(taken[-1])
    return taken


async def has_failed_elsewhere(control: ControlBus, name: str) -> bool:
    """Whether failures or missing outcomes have ended this replay early in another store. A member that cannot be asked
    counts as one without a failure."""
    replies = await Members(control).ask(find_endpoint("GET", "/replays/{name}"), {"name": name})
    return any(records.stops_others(run["phase"], run["left"]) for run in replies.answers.values())
