"""Commits planned messages, here or at the worker that owns them, and makes the results for their source."""

from __future__ import annotations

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
from esb.engine.store.outbox.idempotency import behind_refused
from esb.engine.store.records import SAVED_ELSEWHERE, Acceptance, NewMessage, Stored
from esb.engine.store.sqlite.body_file import StoredBody
from esb.errors import Closing, EsbError, MessageError, OutcomeUnknown, Refusal, StoreError
from esb.plugin.sources import Accepted, Incoming, PlanResult
from esb.plugin.targets import Reply

_OPEN, _DONE = KnownOutcome(PlanResult(state="open")), KnownOutcome(PlanResult(state="done"))


def must_keep_order(messages: Sequence[Incoming]) -> bool:
    """Whether no message of this batch may be stored behind one that is not."""
    return any(item.in_order or (item.position is not None and item.position != SAVED_ELSEWHERE) for item in messages)


def refuse_rest(results: Sequence[Accepted | Exception], count: int) -> list[Accepted | Exception]:
    """The results of `count` messages, of which those behind the last given result, an error, are refused."""
    last = results[-1]
    error = last if isinstance(last, Refusal | StoreError) else behind_refused()
    return [*results, *[error] * (count - len(results))]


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
    keeps_order: bool
    queued: deque[tuple[Acceptance, asyncio.Future[Stored]]] = field(default_factory=deque)
    """The commits that the store has for the next messages."""

    def abandon_queued(self) -> None:
        """Stops waiting for the queued commits. They go on, and asyncio does not log their errors."""
        for _, commit in self.queued:
            commit.add_done_callback(lambda done: done.cancelled() or done.exception())
        self.queued.clear()


class Committer:
    """Commits the messages of the source `name`. `reply_waiter` is set where senders wait for more than the commit."""

    def __init__(
        self, route: str, name: str, preparer: Preparer, context: IngressContext, reply_waiter: ReplyWaiter | None
    ) -> None:
        self._route = route
        self._name = name
        self._preparer = preparer
        self._context = context
        self._store = context.store
        self._wrapper = context.wrapper
        self._reply_waiter = reply_waiter

    async def commit(self, message: Incoming, acceptance: Acceptance, started: float) -> Accepted:
        """Commits a planned message: here, or at the worker that owns its idempotency key."""
        worker = self._context.forwarding.owner_after_planning(self._route, message, acceptance.key)
        if worker is not None:
            return await self._forward_planned(worker, message, acceptance)
        if self._reply_waiter is None:
            stored = await self._wrapper.wrap("commit", message, self._store.accept(acceptance))
            notify_stored(message)
            return self._result(message, acceptance, stored, started, None)
        commit = self._reply_waiter.commit(acceptance, partial(notify_stored, message), message.is_abandoned)
        waiting = self._context.await_reply(acceptance.message, commit, message.is_abandoned)
        stored, reply = await self._wrapper.wrap("reply", message, waiting)
        return self._result(message, acceptance, stored, started, reply)

    async def commit_all(
        self, messages: Sequence[Incoming], prepared: Sequence[Prepared], started: float
    ) -> Sequence[Accepted | Exception]:
        """Commits messages in their order. Returns a result for each; an error stays the result of its message."""
        keeps_order = must_keep_order(messages)
        if keeps_order or self.fit_one_commit(messages, prepared):
            return await self.commit_batch(messages, prepared, started, keeps_order=keeps_order)
        # Large bodies are written before the first commit: a later message must not overtake one that still writes.
        prepared = await asyncio.gather(*map(self._write_bodies, messages, prepared), return_exceptions=True)
        # Each has a task, so that none waits for the reply or the worker of another one.
        return await asyncio.gather(*map(partial(self._commit_alone, started=started), messages, prepared))

    def fit_one_commit(self, messages: Sequence[Incoming], prepared: Sequence[Prepared]) -> bool:
        """Whether one commit of this store is all that the messages need."""
        if self._reply_waiter is not None or self._wrapper.needs_single_messages:
            return False
        find_owner = self._context.forwarding.owner_after_planning
        for message, item in zip(messages, prepared, strict=True):
            if not isinstance(item, Acceptance) or item.message.body.file is not None or has_large_bodies(item.message):
                return False
            if find_owner(self._route, message, item.key) is not None:
                return False
        return True

    async def commit_batch(
        self, messages: Sequence[Incoming], prepared: Sequence[Prepared], started: float, *, keeps_order: bool
    ) -> list[Accepted | Exception]:
        """Commits messages together, and handles one that fails by itself. With `keeps_order` it stops at the first
        one that is neither stored nor rejected, and refuses the rest. Without, the messages must fit one commit."""
        batch = _Batch(messages, list(prepared), started, keeps_order)
        results: list[Accepted | Exception] = []
        try:
            for at, message in enumerate(messages):
                if not batch.queued:
                    await self._enqueue(batch, at)
                if batch.queued:
                    acceptance, commit = batch.queued.popleft()
                    try:
                        stored = await commit
                    except Exception as error:
                        self._note_failure(batch, at, acceptance, error)
                    else:
                        results.append(self._batch_result(batch, at, acceptance, stored))
                        continue
                results.append(result := await self._commit_alone(message, batch.prepared[at], started))
                is_rejected = isinstance(result, MessageError) and self._context.may_reject(message)
                if keeps_order and isinstance(result, Exception) and not is_rejected:
                    return self._refuse_rest(batch, results)
        finally:
            batch.abandon_queued()
        return results

    async def _enqueue(self, batch: _Batch, first: int) -> None:
        """Queues the commits of the messages from `first` up to the next error; none where senders wait for a reply."""
        if not batch.keeps_order:
            run = cast(list[Acceptance], batch.prepared)
            batch.queued.extend(zip(run, self._store.enqueue_all(run), strict=True))
        elif self._reply_waiter is None:
            run = await self._make_ready(batch, first)
            commits = self._store.enqueue_in_order(run)
            batch.queued.extend(zip(run, commits, strict=True))
            if self._wrapper.needs_single_messages:
                wrapped = map(partial(self._wrapper.wrap, "commit"), batch.messages[first:], commits)
                await asyncio.gather(*wrapped, return_exceptions=True)

    async def _make_ready(self, batch: _Batch, first: int) -> list[Acceptance]:
        """The acceptances from `first` up to the next error, with their large bodies in files."""
        run: list[Acceptance] = []
        for at in range(first, len(batch.messages)):
            item = batch.prepared[at]
            try:
                if isinstance(item, MessageError) and not self._context.may_reject(batch.messages[at]):
                    item = await self._preparer.prepare_quarantined(batch.messages[at], item, batch.started)
                elif not isinstance(item, Acceptance):
                    break
                elif has_large_bodies(item.message):
                    written = await self._store.body_rows.write_large(item.message)
                    item = batch.prepared[at] = replace(item, message=written)
            except Exception as error:
                batch.prepared[at] = error
                break
            run.append(item)
        return run

    def _batch_result(self, batch: _Batch, at: int, acceptance: Acceptance, stored: Stored) -> Accepted | Exception:
        """The result of a message of a batch that is on disk."""
        if stored.duplicate and not stored.is_own_message:
            self._store.bodies.remove(body_files(acceptance.message))
        try:
            notify_stored(batch.messages[at])
            if batch.prepared[at] is not acceptance:  # it is quarantined for its error
                return Accepted(id=stored.uid, duplicate=stored.duplicate)
            return self._result(batch.messages[at], acceptance, stored, batch.started, None)
        except Exception as error:
            if batch.keeps_order:
                raise  # the messages behind it are stored, so they cannot be refused
            return self.count_refusal(error)

    def _note_failure(self, batch: _Batch, at: int, acceptance: Acceptance, error: Exception) -> None:
        """Replaces a message by the error of its commit. Where order is kept, the store refuses those behind it."""
        batch.prepared[at] = error
        if batch.keeps_order:
            if not isinstance(error, EsbError):
                raise error
            batch.abandon_queued()
            if not isinstance(error, OutcomeUnknown):
                self._store.bodies.remove(body_files(acceptance.message))

    def _refuse_rest(self, batch: _Batch, results: list[Accepted | Exception]) -> list[Accepted | Exception]:
        """Refuses the messages without a result. Their files are removed, unless they may be stored after all."""
        if not isinstance(results[-1], OutcomeUnknown):
            unstored = [item.message for item in batch.prepared[len(results) :] if isinstance(item, Acceptance)]
            self._store.bodies.remove([file for message in unstored for file in body_files(message)])
        return [*results, *map(self.count_refusal, refuse_rest(results, len(batch.messages))[len(results) :])]

    async def count_delivered(
        self, messages: Sequence[Incoming], prepared: Sequence[Acceptance], started: float
    ) -> list[Accepted | Exception]:
        """Commits only the accounting of messages that their targets have already."""
        if not messages:
            return []
        try:
            await self._store.write(partial(unsaved_counts.count_unsaved, messages=[item.message for item in prepared]))
        except EsbError as error:
            return [self.count_refusal(error) for _ in messages]
        results: list[Accepted | Exception] = []
        seconds = self._context.clock.now() - started
        self._context.last_reads[self._name] = started
        for message, item in zip(messages, prepared, strict=True):
            notify_stored(message)
            self._context.counters.accepted(self._route, seconds)
            results.append(Accepted(id=item.message.uid, planned=_DONE, version=item.version))
        return results

    async def _write_bodies(self, message: Incoming, prepared: Prepared) -> Acceptance:
        """Writes the large bodies of a planned message to files, unless another worker commits it."""
        if isinstance(prepared, BaseException):
            raise prepared
        if self._context.forwarding.owner_after_planning(self._route, message, prepared.key) is not None:
            return prepared
        return replace(prepared, message=await self._store.body_rows.write_large(prepared.message))

    async def _commit_alone(self, message: Incoming, prepared: Prepared, started: float) -> Accepted | Exception:
        """Commits one message of a batch by itself. Returns its error instead of raising it."""
        try:
            return await self._commit_or_quarantine(message, prepared, started)
        except Exception as error:
            return self.count_refusal(error)

    async def _commit_or_quarantine(self, message: Incoming, prepared: Prepared, started: float) -> Accepted:
        try:
            if isinstance(prepared, BaseException):
                raise prepared
            return await self.commit(message, prepared, started)
        except MessageError as error:
            if self._context.may_reject(message):
                raise
            stored = await self._store.accept(await self._preparer.prepare_quarantined(message, error, started))
        notify_stored(message)
        return Accepted(id=stored.uid, duplicate=stored.duplicate)

    def _result(
        self, message: Incoming, acceptance: Acceptance, stored: Stored, started: float, reply: Reply | None
    ) -> Accepted:
        """Counts a message that is on disk. Returns the result for its source."""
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
        """The outcome of planning when it is known, else the wait for it. Of a quarantined message only the store knows
        whether some targets get it all the same."""
        if message.stage or stored.duplicate or stored.state == "quarantined":
            return partial(self._context.wait_planned, stored.uid)
        if stored.state == "open" and not message.reason:
            return _OPEN
        return KnownOutcome(PlanResult(state=stored.state, reason=message.reason))

    def count_refusal(self, result: Accepted | Exception) -> Accepted | Exception:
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
        """Sends the received message to the worker that owns its key, which plans and commits it. The body that was
        stored here is removed."""
        bodies, body = self._store.bodies, acceptance.message.body
        received = StoredBody(bodies.file(body.file)) if body.data is None and body.file else body.data or b""
        try:
            return await self.forward_one(worker, replace(message, body=received))
        finally:
            if body.file is not None:
                bodies.remove([body.file])
