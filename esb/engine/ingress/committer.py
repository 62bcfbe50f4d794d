"""Commits planned messages, here or at the worker that owns them, and makes the results for their source."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import cast

from msgspec import Struct, field
from msgspec.structs import replace

from esb.engine.ingress.forwarding import KnownOutcome
from esb.engine.ingress.ingress_context import IngressContext
from esb.engine.ingress.preparer import GIVEN_UP, Prepared, Preparer
from esb.engine.ingress.reply_waiter import ReplyWaiter
from esb.engine.store.body_rows import body_files, has_large_bodies
from esb.engine.store.outbox import unsaved_counts
from esb.engine.store.outbox.idempotency.registration import behind_refused
from esb.engine.store.records import SAVED_ELSEWHERE, Acceptance, NewMessage, Stored
from esb.engine.store.sqlite.body_file import StoredBody
from esb.errors import Closing, EsbError, MessageError, OutcomeUnknown, Refusal, StoreError
from esb.plugin.sources import Accepted, Incoming, PlanResult
from esb.plugin.targets import Reply

_OPEN = KnownOutcome(PlanResult(state="open"))
_DONE = KnownOutcome(PlanResult(state="done"))


def must_keep_order(messages: Sequence[Incoming]) -> bool:
    """Whether a batch must be stored strictly in order, so that a failed message stops all messages behind it."""
    return any(
        message.in_order or (message.position is not None and message.position != SAVED_ELSEWHERE)
        for message in messages
    )


def refuse_rest(results: Sequence[Accepted | Exception], count: int) -> list[Accepted | Exception]:
    """Extends `results`, which end with an error, to `count` results by refusing the remaining messages."""
    last = results[-1]
    error = last if isinstance(last, Refusal | StoreError) else behind_refused()
    refusals = [error] * (count - len(results))
    return [*results, *refusals]


def notify_stored(message: Incoming) -> None:
    """Tells the source that its message is safe."""
    if message.on_stored is not None:
        message.on_stored()


class _Batch(Struct, frozen=True):
    """Messages that are being committed together."""

    messages: Sequence[Incoming]
    prepared: list[Prepared]
    """The plan of each message, or its latest error."""
    started: float
    """The time at which their acceptance began."""
    keeps_order: bool
    """No message may be stored behind one that is not."""
    queued: deque[tuple[Acceptance, asyncio.Future[Stored]]] = field(default_factory=deque)
    """The commits that the store has for the next messages."""

    def abandon_queued(self) -> None:
        """Stops waiting for the queued commits. They go on, and asyncio does not log their errors."""
        for _, commit in self.queued:
            commit.add_done_callback(lambda done: done.cancelled() or done.exception())
        self.queued.clear()


class Committer:
    """Commits the messages of the source `name`.

    `reply_waiter` is set where senders wait for more than the commit.
    """

    def __init__(
        self, route: str, name: str, preparer: Preparer, context: IngressContext, reply_waiter: ReplyWaiter | None
    ) -> None:
        self._route = route
        self._name = name
        self._preparer = preparer
        self._context = context
        self._store = context.store
        self._look_up = context.other_stores.look_up
        self._wrapper = context.wrapper
        self._reply_waiter = reply_waiter

    async def commit(self, message: Incoming, acceptance: Acceptance, started: float) -> Accepted:
        """Commits a planned message: here, or at the worker that owns its idempotency key.

        Where the sender waits for a reply, this waits for it too. `started` is the time at which the acceptance began.
        """
        worker = self._context.forwarding.owner_after_planning(self._route, message, acceptance.key)
        if worker is not None:
            return await self._forward_planned(worker, message, acceptance)
        [acceptance] = await self._look_up([acceptance])
        if self._reply_waiter is None:
            storing = self._store.accept(acceptance)
            stored = await self._wrapper.wrap("commit", message, storing)
            notify_stored(message)
            return self._finish(message, acceptance, stored, started=started, reply=None)
        waiting = self._reply_waiter.commit(
            acceptance, on_stored=partial(notify_stored, message), is_abandoned=message.is_abandoned
        )
        stored, reply = await self._wrapper.wrap("reply", message, waiting)
        return self._finish(message, acceptance, stored, started=started, reply=reply)

    async def commit_all(
        self, messages: Sequence[Incoming], prepared: Sequence[Prepared], started: float
    ) -> Sequence[Accepted | Exception]:
        """Commits messages in their order.

        Returns a result for each; an error stays the result of its message.
        """
        keeps_order = must_keep_order(messages)
        if keeps_order or self.fit_one_commit(messages, prepared):
            return await self.commit_batch(messages, prepared, started, keeps_order=keeps_order)
        # Large bodies are written before the first commit: a later message must not overtake one that still writes.
        writes = map(self._write_bodies, messages, prepared)
        prepared = await asyncio.gather(*writes, return_exceptions=True)
        # Each has a task, so that none waits for the reply or the worker of another one.
        commit_alone = partial(self._commit_alone, started=started)
        return await asyncio.gather(*map(commit_alone, messages, prepared))

    def fit_one_commit(self, messages: Sequence[Incoming], prepared: Sequence[Prepared]) -> bool:
        """Whether these messages can be stored together in one commit of this store: none has failed, needs a body
        file, waits for a reply, or belongs to another worker.
        """
        if self._reply_waiter is not None or self._wrapper.needs_single_messages:
            return False
        find_owner = self._context.forwarding.owner_after_planning
        for message, acceptance in zip(messages, prepared, strict=True):
            if not isinstance(acceptance, Acceptance):
                return False
            if acceptance.message.body.file is not None or has_large_bodies(acceptance.message):
                return False
            if find_owner(self._route, message, acceptance.key) is not None:
                return False
        return True

    async def commit_batch(
        self, messages: Sequence[Incoming], prepared: Sequence[Prepared], started: float, *, keeps_order: bool
    ) -> list[Accepted | Exception]:
        """Commits messages together, and handles one that fails by itself.

        With `keeps_order` it stops at the first one that is neither stored nor rejected, and refuses the rest. Without,
        the messages must fit one commit.
        """
        batch = _Batch(messages=messages, prepared=list(prepared), started=started, keeps_order=keeps_order)
        results: list[Accepted | Exception] = []
        try:
            for index, message in enumerate(messages):
                if not batch.queued:
                    await self._enqueue(batch, index)
                if batch.queued:
                    acceptance, commit = batch.queued.popleft()
                    try:
                        stored = await commit
                    except Exception as error:
                        self._note_failure(batch, index, acceptance, error)
                    else:
                        results.append(self._batch_result(batch, index, acceptance, stored))
                        continue
                # The message has an error, or its sender waits for a reply.
                result = await self._commit_alone(message, batch.prepared[index], started)
                results.append(result)
                is_rejected = isinstance(result, MessageError) and self._context.may_reject(message)
                if keeps_order and isinstance(result, Exception) and not is_rejected:
                    return self._refuse_rest(batch, results)
        finally:
            batch.abandon_queued()
        return results

    async def _enqueue(self, batch: _Batch, first: int) -> None:
        """Queues the commits of the messages from `first` up to the next error; none where senders wait for a reply."""
        if not batch.keeps_order:
            acceptances = cast(list[Acceptance], batch.prepared)
            commits = self._store.enqueue_all(await self._look_up(acceptances))
            batch.queued.extend(zip(acceptances, commits, strict=True))
        elif self._reply_waiter is None:
            acceptances = await self._make_ready(batch, first)
            commits = self._store.enqueue_in_order(await self._look_up(acceptances))
            batch.queued.extend(zip(acceptances, commits, strict=True))
            if self._wrapper.needs_single_messages:
                wrap_commit = partial(self._wrapper.wrap, "commit")
                wrapped = map(wrap_commit, batch.messages[first:], commits)
                await asyncio.gather(*wrapped, return_exceptions=True)

    async def _make_ready(self, batch: _Batch, first: int) -> list[Acceptance]:
        """Prepares the messages of a batch for the commit, from `first` up to the next error, and returns their
        acceptances.

        It writes their large bodies to files. An invalid message that cannot be rejected gets an acceptance for the
        quarantine.
        """
        acceptances: list[Acceptance] = []
        for index in range(first, len(batch.messages)):
            prepared = batch.prepared[index]
            try:
                if isinstance(prepared, MessageError) and not self._context.may_reject(batch.messages[index]):
                    prepared = await self._preparer.prepare_quarantined(batch.messages[index], prepared, batch.started)
                elif not isinstance(prepared, Acceptance):
                    break
                elif has_large_bodies(prepared.message):
                    written = await self._store.body_rows.write_large(prepared.message)
                    prepared = replace(prepared, message=written)
                    batch.prepared[index] = prepared
            except Exception as error:
                batch.prepared[index] = error
                break
            acceptances.append(prepared)
        return acceptances

    def _batch_result(self, batch: _Batch, index: int, acceptance: Acceptance, stored: Stored) -> Accepted | Exception:
        """Tells the source that a message of a batch is on disk, and returns its result."""
        if stored.duplicate and not stored.is_own_message:
            self._store.bodies.remove(body_files(acceptance.message))
        try:
            notify_stored(batch.messages[index])
            if batch.prepared[index] is not acceptance:  # it is quarantined for its error
                return Accepted(id=stored.uid, duplicate=stored.duplicate)
            return self._finish(batch.messages[index], acceptance, stored, started=batch.started, reply=None)
        except Exception as error:
            if batch.keeps_order:
                raise  # the messages behind it are stored, so they cannot be refused
            return self.count_refusal(error)

    def _note_failure(self, batch: _Batch, index: int, acceptance: Acceptance, error: Exception) -> None:
        """Records the error of a failed commit as the result of its message. In an ordered batch the store refuses the
        messages behind it, so their queued commits are abandoned.
        """
        batch.prepared[index] = error
        if batch.keeps_order:
            if not isinstance(error, EsbError):
                raise error
            batch.abandon_queued()
            if not isinstance(error, OutcomeUnknown):
                self._store.bodies.remove(body_files(acceptance.message))

    def _refuse_rest(self, batch: _Batch, results: list[Accepted | Exception]) -> list[Accepted | Exception]:
        """Refuses the remaining messages of an ordered batch after an error, and returns all results.

        Their body files are removed, unless the messages may be stored after all.
        """
        if not isinstance(results[-1], OutcomeUnknown):
            remaining = batch.prepared[len(results) :]
            unstored = [prepared.message for prepared in remaining if isinstance(prepared, Acceptance)]
            self._store.bodies.remove([file for message in unstored for file in body_files(message)])
        refusals = refuse_rest(results, len(batch.messages))[len(results) :]
        for refusal in refusals:
            self.count_refusal(refusal)
        return [*results, *refusals]

    async def count_delivered(
        self, messages: Sequence[Incoming], prepared: Sequence[Acceptance], started: float
    ) -> list[Accepted | Exception]:
        """Commits only the counts of messages that were delivered before being stored. Returns the result of each."""
        if not messages:
            return []
        delivered = [acceptance.message for acceptance in prepared]
        try:
            await self._store.write(partial(unsaved_counts.count_unsaved, messages=delivered))
        except EsbError as error:
            return [self.count_refusal(error) for _ in messages]
        results: list[Accepted | Exception] = []
        seconds = self._context.clock.now() - started
        self._context.last_reads[self._name] = started
        for message, acceptance in zip(messages, prepared, strict=True):
            notify_stored(message)
            self._context.counters.accepted(self._route, seconds)
            results.append(Accepted(id=acceptance.message.uid, planned=_DONE, version=acceptance.version))
        return results

    async def _write_bodies(self, message: Incoming, prepared: Prepared) -> Acceptance:
        """Writes the large bodies of a planned message to files, unless another worker commits it."""
        if isinstance(prepared, BaseException):
            raise prepared
        if self._context.forwarding.owner_after_planning(self._route, message, prepared.key) is not None:
            return prepared
        written = await self._store.body_rows.write_large(prepared.message)
        return replace(prepared, message=written)

    async def _commit_alone(self, message: Incoming, prepared: Prepared, started: float) -> Accepted | Exception:
        """Commits one message of a batch by itself. Returns its error instead of raising it."""
        try:
            return await self._commit_or_quarantine(message, prepared, started)
        except Exception as error:
            return self.count_refusal(error)

    async def _commit_or_quarantine(self, message: Incoming, prepared: Prepared, started: float) -> Accepted:
        """Commits a message, or quarantines it if it is invalid and cannot be rejected. Raises any other error."""
        try:
            if isinstance(prepared, BaseException):
                raise prepared
            return await self.commit(message, prepared, started)
        except MessageError as error:
            if self._context.may_reject(message):
                raise
            quarantined = await self._preparer.prepare_quarantined(message, error, started)
            [quarantined] = await self._look_up([quarantined])
            stored = await self._store.accept(quarantined)
        notify_stored(message)
        return Accepted(id=stored.uid, duplicate=stored.duplicate)

    def _finish(
        self, message: Incoming, acceptance: Acceptance, stored: Stored, started: float, reply: Reply | None
    ) -> Accepted:
        """Counts a message that is on disk, passes on its checkpoint, and returns the result for its source."""
        context = self._context
        context.last_reads[self._name] = started
        if message.checkpoint is not None:
            context.forwarding.save_checkpoint(self._name, message)
        if stored.duplicate:
            context.counters.duplicate(self._route)
        else:
            context.counters.accepted(self._route, context.clock.now() - started)
        planned = None if message.source_id is None else self._planning_result(acceptance.message, stored)
        return Accepted(
            id=stored.uid, duplicate=stored.duplicate, reply=reply, planned=planned, version=acceptance.version
        )

    def _planning_result(self, message: NewMessage, stored: Stored) -> Callable[[], Awaitable[PlanResult]]:
        """Returns the callback `Accepted.planned`, which gives the outcome of planning.

        The callback asks the store unless the outcome is known. Of a quarantined message only the store knows whether
        some targets get it all the same.
        """
        if stored.elsewhere is not None:
            return self._context.other_stores.outcome_of(stored.elsewhere)
        if message.stage or stored.duplicate or stored.state == "quarantined":
            return partial(self._context.wait_planned, stored.uid)
        if stored.state == "open" and not message.reason:
            return _OPEN
        return KnownOutcome(PlanResult(state=stored.state, reason=message.reason))

    def count_refusal(self, result: Accepted | Exception) -> Accepted | Exception:
        """Counts a result that is an EsbError as refused. Returns the result unchanged."""
        if isinstance(result, EsbError):
            self._context.counters.refused(self._route, result.code)
        return result

    # Other workers

    def check_open(self, messages: Sequence[Incoming]) -> None:
        """Raises Closing if this process may not pass the messages on to another one."""
        if self._preparer.is_closed:
            raise Closing(GIVEN_UP)
        if self._store.is_draining and not all(message.urgent for message in messages):
            raise Closing("the bus is stopping or was drained: it accepts no messages until it is restarted")

    async def forward(self, worker: int, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        """Lets another worker accept the messages."""
        try:
            self.check_open(messages)
        except Closing as error:
            return [error] * len(messages)
        results = await self._context.forwarding.forward(worker, self._route, self._name, messages)
        for message, result in zip(messages, results, strict=True):
            if isinstance(result, Accepted):
                notify_stored(message)
        return results

    async def forward_one(self, worker: int, message: Incoming) -> Accepted:
        """Lets another worker accept a message. Raises its error."""
        [result] = await self.forward(worker, [message])
        if isinstance(result, Exception):
            raise result
        return result

    async def _forward_planned(self, worker: int, message: Incoming, acceptance: Acceptance) -> Accepted:
        """Sends the received message to the worker that owns its key, which plans and commits it.

        The body that was stored here is removed.
        """
        bodies = self._store.bodies
        body = acceptance.message.body
        received: StoredBody | bytes = body.data or b""
        if body.data is None and body.file:
            received = StoredBody(bodies.file(body.file))
        try:
            return await self.forward_one(worker, replace(message, body=received))
        finally:
            if body.file is not None:
                bodies.remove([body.file])
