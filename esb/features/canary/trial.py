"""A canary trial: another configuration plans a share of the messages, and both configurations are compared on every
message."""

import asyncio
import hashlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store.config_history import actual_plan, requested_plan
from esb.clock import Clock
from esb.config.model import Config
from esb.config.policies.canary_limits import CanaryLimit, Evidence, exceeded_limit, has_enough_evidence, parse_limit
from esb.config.specs.bus import Canary
from esb.dry_run.impact import ComparedMessage, RepliesMissing
from esb.dry_run.successors import is_successor, read_successors
from esb.engine.routing.planner import Planner
from esb.engine.routing.purpose import planning_with
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.store.config_changes import PlannedChange
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.staged.open_messages import message_with_answers, messages_with_answers
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.store import Store
from esb.errors import PLUGIN_ERRORS, EsbError, describe
from esb.expressions.key_template import KeyTemplate
from esb.features.canary import queries
from esb.features.canary.evidence import CanaryEvidence, State, TrialConfigs, TrialRecord, pack
from esb.features.canary.periods import TrialPeriod, save_period
from esb.message.message import Message
from esb.plugin.watchdog import Watchdog

log = logging.getLogger("esb.canary")

MAX_QUEUED: Final = 100
"""Messages that wait for their comparison. Further ones are only counted. The evidence is saved after as many
comparisons."""
MAX_BODY_BYTES: Final = 262_144
"""Larger bodies are not compared."""
REST_FACTOR: Final = 4.0
"""The pause after a comparison, as a multiple of its duration: live messages come first."""


async def _share_with_nobody(seen: Evidence) -> None:
    """Does nothing. It is `TrialGroup.share` for a bus without other workers or nodes."""


class TrialGroup(Struct, frozen=True):
    """The callbacks by which a canary trial reaches the other workers and nodes.

    `share` sends them the results, `undo` ends their trials, and `promote` makes them run the tried configuration.
    """

    share: Callable[[Evidence], Awaitable[None]] = _share_with_nobody
    undo: Callable[[OperatorAction], None] = lambda act: None
    promote: Callable[[OperatorAction], None] = lambda act: None


class CanaryTrial:
    """Runs one canary trial: picks the messages for the tried configuration, compares both on every message, and ends
    the trial when a limit is exceeded.

    `row` is the last message before it. Until it `is_signed` (`[bus] approve`) it only compares. `promoted_by` is set
    when another member has promoted the configuration, and `on_end` is called when the trial ends.
    """

    def __init__(
        self,
        spec: Canary,
        configs: TrialConfigs,
        sticky: KeyTemplate | None,
        store: Store,
        clock: Clock,
        watchdog: Watchdog,
    ) -> None:
        self.spec = spec
        self.routes = configs.routes
        self.began = clock.now()
        self.until = self.began + spec.duration
        self.state: State = "tried"
        self.why = ""
        self.alarm = ""
        self.row = 0
        self.is_signed = True
        self.started_by: OperatorAction | None = None
        self.promoted_by: OperatorAction | None = None
        self.group = TrialGroup()
        self.on_end: Callable[[], None] = lambda: None
        self.evidence = CanaryEvidence(configs)
        self._configs = configs
        self._sticky = sticky
        self._store = store
        self._clock = clock
        self._watchdog = watchdog
        self._limits: Sequence[CanaryLimit] = [parse_limit(text) for text in spec.undo_if]
        self._queue: deque[tuple[OpenMessage | str, str]] = deque()
        self._queued = asyncio.Event()
        self._unsaved = 0
        self._unanswered: deque[tuple[str, str]] = deque()
        self._last_successor = 0
        self.idle = True

    def restore(self, record: TrialRecord) -> None:
        """Continues from a stored state. The time while the bus was down does not count."""
        self.began = record.since
        self.until = self._clock.now() + record.left
        self.row = record.row
        self.state = record.state
        self.why = record.why
        self.alarm = record.alarm
        self.evidence.restore(record)
        self._last_successor = record.last_successor

    @property
    def record(self) -> TrialRecord:
        """The state to store."""
        return TrialRecord(
            running=self.plan.before,
            tried=self.plan.after,
            since=self.began,
            left=max(self.until - self._clock.now(), 0.0),
            row=self.row,
            state=self.state,
            why=self.why,
            alarm=self.alarm,
            missed=self.evidence.missed,
            impact=self.evidence.impact,
            timings=self.evidence.timings,
            others=self.evidence.others,
            last_successor=self._last_successor,
            reached=self.evidence.reached,
        )

    @property
    def config(self) -> Config:
        """The configuration that is tried."""
        return self._configs.tried.config

    @property
    def plan(self) -> PlannedChange:
        """The change that a promotion makes."""
        return actual_plan(self._configs.running.config, self.config)

    @property
    def requested_plan(self) -> PlannedChange:
        """The change from the running to the tried configuration, in the form in which operators sign it."""
        return requested_plan(self._configs.running.config, self.config)

    @property
    def is_proven(self) -> bool:
        """Whether the trial has run for its full time, with enough messages that have reached every changed part, and
        was not undone."""
        over = self._clock.now() >= self.until
        is_enough = has_enough_evidence(self.evidence.total, self.spec.share) and self.evidence.has_reached_all
        return self.state == "tried" and over and is_enough

    def choose(self, planner: Planner, message: Message, size: int, *, compared: bool) -> Planner:
        """Chooses whether the running or the canary configuration routes a message, and returns its planner.

        The message is compared later, unless it was `compared` by another worker.
        """
        tried = self._configs.tried.planners.get(message.route)
        if self.state != "tried" or tried is None or message.route not in self.routes:
            return planner
        # A body that was not read is one that the running configuration ignores.
        sends = self.is_signed and (len(message.raw) == size or tried.route.ignores_body)
        chosen = tried if sends and self._position(planner, message) < self.spec.share else planner
        if not compared and (len(message.raw) != size or size > MAX_BODY_BYTES):
            self.evidence.missed += 1
        elif not compared:
            self._enqueue(_as_stored(message, size), chosen.route.config_hash)
        return chosen

    def on_answered(self, route: str, uid: str) -> None:
        """Queues a stored message for comparison, now that it has all its replies or was aggregated of others. The
        comparison uses the recorded replies.
        """
        if self.state == "tried" and route in self.routes:
            self._enqueue(uid, "")

    def planner(self, route: str) -> Planner | None:
        """Returns the planner that processes a route by the canary configuration; None when the trial has ended."""
        return self._configs.tried.planners.get(route) if self.state == "tried" else None

    def _enqueue(self, message: OpenMessage | str, sent_by: str) -> None:
        """Queues a message for comparison, or counts it when the queue is full."""
        if len(self._queue) >= MAX_QUEUED:
            self.evidence.missed += 1
        else:
            self._queue.append((message, sent_by))
            self.idle = False
            self._queued.set()

    def _position(self, planner: Planner, message: Message) -> float:
        """A number from 0 to 1 that decides which configuration plans the message. It is the same in all processes for
        messages that belong together, and 1 for a message without the value of `sticky`."""
        if self._sticky is None:
            return _hash_position(message.uid)
        try:
            asks = "body" in self._sticky.text and len(message.raw) <= MAX_BODY_BYTES
            scope = self._watchdog.guard(
                f"route {message.route}", planner.key_scope if asks else planner.scope, message
            )
            return _hash_position(self._sticky.fill(scope).text)
        except (PlanEnded, *PLUGIN_ERRORS):
            return 1.0

    async def run(self) -> None:
        """Compares queued messages one at a time until the trial ends."""
        if self.started_by is not None:
            await self.record_action(self.started_by)
        while self.state == "tried":
            await self._queued.wait()
            self._queued.clear()
            while self._queue and self.state == "tried":
                message, sent_by = self._queue.popleft()
                row = await self._read_message(message, sent_by) if isinstance(message, str) else message
                if row is not None:
                    await self._compare(row, sent_by)
                if not self._queue or self._unsaved >= MAX_QUEUED:
                    await self._save()
            self.idle = True

    async def _read_message(self, uid: str, sent_by: str) -> OpenMessage | None:
        """Reads a message from the store, to compare the two configurations on it.

        Returns None when it was compared at its arrival or with its caller, or is too large.
        """
        row = await self._store.read(message_with_answers, uid, self._store.bodies.file)
        if row is None or row.size > MAX_BODY_BYTES or row.made == "call":
            return None
        return row if sent_by or row.answers or row.made == "gathered" else None

    async def _enqueue_stored(self) -> None:
        """Queues for comparison the stored messages of which the trial is not notified.

        These are the messages whose parts or following routes have waited for replies, and new responses and copies of
        dead letters.
        """
        while self._unanswered:
            self._enqueue(*self._unanswered.popleft())
        routes = self.evidence.successor_routes
        after = max(self.row, self._last_successor)
        rows = await self._store.query(read_successors, routes, after, MAX_QUEUED) if routes else []
        self._last_successor = max([after, *rows])
        if not rows:
            return
        for row in await self._store.read(messages_with_answers, rows, self._store.bodies.file):
            if row.made == "route" and is_successor(row) and row.size <= MAX_BODY_BYTES and not row.answers:
                self._enqueue(row, row.config_hash)

    async def _compare(self, row: OpenMessage, sent_by: str) -> None:
        try:
            comparison = await asyncio.to_thread(self._plan_both, row, sent_by)
        except RepliesMissing as missing:
            if missing.is_inner and len(self._unanswered) < MAX_QUEUED // 2:
                self._unanswered.append((row.uid, sent_by))
            return  # it comes again
        except Exception as error:
            log.warning("a message could not be compared: %s", describe(error))
            comparison = None
        self.evidence.add(comparison)
        self._unsaved += 1
        if comparison is None:
            return
        if self.evidence.compared == 1:
            await self.group.share(self.evidence.summary)  # from now on its messages count as evidence
        await self._check_limits()
        await asyncio.sleep(min(sum(comparison.planning_s) * REST_FACTOR, 1.0))

    def _plan_both(self, row: OpenMessage, sent_by: str) -> ComparedMessage | None:
        with planning_with(logs=False, logs_faults=False):
            return self.evidence.compare(row, sent_by)

    async def update(self) -> None:
        """Reads the outcomes of the messages that were sent, shares them with the group, and checks the limits."""
        if self.state == "tried":
            await self._enqueue_stored()
            self.evidence.delivery_counts = await self._store.query(queries.read_outcomes, self.row, self.routes)
            await self.group.share(self.evidence.summary)
            await self._check_limits()
            await self._save()

    async def add_evidence(self, node: str, seen: Evidence) -> None:
        """Adds the evidence of another member."""
        self.evidence.others[node] = seen
        await self._check_limits()

    async def _check_limits(self) -> None:
        if self.state != "tried":
            return
        why = exceeded_limit(self._limits, self.evidence.total)
        if why:
            log.error("the trial of configuration %s was ended: %s. See esb canary status", self.config.hash[:12], why)
            await self.undo(OperatorAction(what="canary undo", actor="bus", why=why))

    async def undo(self, act: OperatorAction) -> None:
        """Ends the trial in the whole group. The running configuration plans all new messages; messages that the tried
        one has planned keep their plan. The trial does not start again by itself."""
        self.group.undo(act)
        await self.undo_here(act)

    async def undo_here(self, act: OperatorAction) -> None:
        """Ends the trial in this process only."""
        self.mark_undone(act)
        await self.record_action(act)

    def mark_undone(self, act: OperatorAction) -> None:
        """Marks the trial as undone, in memory only.

        When the bus itself ends a trial, status shows an alarm until another configuration or trial runs, or a person
        acknowledges it.
        """
        alarm = f"the trial of {self.spec.config} was undone: {act.why}"
        self.alarm = alarm if act.actor == "bus" else ""
        self._end("undone", act.why)

    async def end_alarm(self, act: OperatorAction) -> None:
        """Ends the alarm of a trial that the bus has undone, because a person has seen it."""
        data = pack(replace(self.record, alarm=""))

        def write(transaction: Transaction) -> None:
            log_action(transaction, act, f"canary {self.config.hash}")
            queries.save_trial(transaction, data)

        await self._store.write(write)
        self.alarm = ""

    def end(self) -> None:
        """Ends a running trial without an alarm, because another configuration runs or another trial begins."""
        if self.state == "tried":
            self._end("over", "")

    def _end(self, state: State, why: str) -> None:
        self.state = state
        self.why = why
        self.idle = True
        self.on_end()
        self._queue.clear()
        self._queued.set()

    async def record_action(self, act: OperatorAction) -> None:
        """Writes an action and the state of the trial to the store. An error is logged."""

        def write(transaction: Transaction) -> None:
            log_action(transaction, act, f"canary {self.config.hash}")
            save(transaction)

        save = self._prepare_saving()
        try:
            await self._store.write(write)
        except EsbError as error:
            log.warning("%s could not be written to the audit log: %s", act.what, describe(error))

    def _prepare_saving(self) -> Callable[[Transaction], None]:
        """Returns the function that writes the present state of the trial, and its period so far."""
        data = pack(self.record)
        period = TrialPeriod(
            tried=self.config.hash,
            row=self.row,
            since=self.began,
            until=self._clock.now(),
            is_owed=self.state == "undone",
        )

        def save(transaction: Transaction) -> None:
            queries.save_trial(transaction, data)
            save_period(transaction, period)

        return save

    async def _save(self) -> None:
        """Saves the trial's results so far in the store. After an error the next call saves them."""
        self._unsaved = 0
        if self.state != "tried":
            return
        try:
            await self._store.write(self._prepare_saving())
        except EsbError as error:
            log.warning("trial results could not be saved yet: %s", describe(error))


def _hash_position(text: str) -> float:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big") / 2**64


def _as_stored(message: Message, size: int) -> OpenMessage:
    """A message that is being accepted, in the form in which the store returns one."""
    return OpenMessage(
        row=0,
        uid=message.uid,
        made="source",
        route=message.route,
        caller=message.caller,
        accepted_at=message.accepted_at,
        stage="",
        headers=message.headers,
        source=message.source,
        config_hash="",
        body=message.raw,
        body_file=None,
        media=message.media_type,
        size=size,
    )
