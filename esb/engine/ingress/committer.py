"""Commits planned messages, here or at the worker that owns them, and makes the results for their source."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import cast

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
from esb.errors import Closing, Conflict, EsbError, MessageError, OutcomeUnknown, Refusal, StoreError
from esb.plugin.interfaces import Accepted, Incoming, PlanResult, Reply

_OPEN, _DONE = KnownOutcome(PlanResult(state="open")), KnownOutcome(PlanResult(state="done"))


def must_keep_order(messages: Sequence[Incoming]) -> bool:
    """Whether no message of this batch may be stored behind one that is not."""
    return any(item.in_order or (item.position is not None and item.position != SAVED_ELSEWHERE) for item in messages)


def refuse_rest(results: Sequence[Accepted | Exception], count: int) -> list[Accepted | Exception]:
    """The results of `count` messages, of which those behind the last given result, an error, are refused."""
    last = results[-1]
    error = last if isinstance(last, Refusal | StoreError) else behind_refused()
    return [*results, *[error] * (count - len(results))]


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
        self._stages = context.stages
        self._reply_waiter = reply_waiter

    async def commit(self, message: Incoming, acceptance: Acceptance, started: float) -> Accepted:
        """Commits a planned message: here, or at the worker that owns its idempotency key."""
        worker = self._context.forwarding.owner_after_planning(self._route, message, acceptance.key)
        if worker is not None:
            return await self._forward_planned(worker, message, acceptance)
        if self._reply_waiter is None:
            stored = await self._stages.stage("commit", message, self._store.accept(acceptance))
            if message.on_stored is not None:
                message.on_stored()
            return self._result(message, acceptance, stored, started, None)
        waiting = self._reply_waiter.commit(acceptance, message.on_stored)
        stored, reply = await self._stages.stage("reply", message, waiting)
        return self._result(message, acceptance, stored, started, reply)

    async def commit_all(
        self, messages: Sequence[Incoming], prepared: Sequence[Prepared], started: float
    ) -> Sequence[Accepted | Exception]:
        """Commits messages in their order. Returns a result for each; an error stays the result of its message."""
        if must_keep_order(messages):
            return await self._commit_in_order(messages, list(prepared), started)
        if self.fit_one_commit(messages, prepared):
            return await self.commit_together(messages, cast(Sequence[Acceptance], prepared), started)
        # Large bodies are written before the first commit: a later message must not overtake one that still writes.
        prepared = await asyncio.gather(
            *(self._write_bodies(*pair) for pair in zip(messages, prepared, strict=True)), return_exceptions=True
        )
        results = await asyncio.gather(
            *(self._commit_or_quarantine(*pair, started) for pair in zip(messages, prepared, strict=True)),
            return_exceptions=True,
        )
        return [self._count_refusal(result) for result in results]

    def fit_one_commit(self, messages: Sequence[Incoming], prepared: Sequence[Prepared]) -> bool:
        """Whether one commit of this store is all that the messages need."""
        if self._reply_waiter is not None or self._stages.are_separate:
            return False
        find_owner = self._context.forwarding.owner_after_planning
        for message, item in zip(messages, prepared, strict=True):
            if not isinstance(item, Acceptance) or item.message.body.file is not None or has_large_bodies(item.message):
                return False
            if find_owner(self._route, message, item.key) is not None:
                return False
        return True

    async def commit_together(
        self, messages: Sequence[Incoming], prepared: Sequence[Acceptance], started: float
    ) -> list[Accepted | Exception]:
        """Commits messages without a task for each."""
        commits = self._store.enqueue_all(prepared)
        results: list[Accepted | Exception] = []
        try:
            for message, acceptance, commit in zip(messages, prepared, commits, strict=True):
                try:
                    try:
                        stored = await commit
                        if message.on_stored is not None:
                            message.on_stored()
                        results.append(self._result(message, acceptance, stored, started, None))
                    except (Conflict, MessageError) as error:
                        results.append(await self._commit_or_quarantine(message, error, started))
                except Exception as error:
                    results.append(self._count_refusal(error))
        finally:
            for commit in commits[len(results) :]:
                # the caller no longer waits
                commit.add_done_callback(lambda done: done.cancelled() or done.exception())
        return results

    async def count_delivered(
        self, messages: Sequence[Incoming], prepared: Sequence[Acceptance], started: float
    ) -> list[Accepted | Exception]:
        """Commits only the accounting of messages that their targets have already."""
        if not messages:
            return []
        try:
            await self._store.write(partial(unsaved_counts.count_unsaved, messages=[item.message for item in prepared]))
        except EsbError as error:
            return [self._count_refusal(error) for _ in messages]
        results: list[Accepted | Exception] = []
        seconds = self._context.clock.now() - started
        for message, item in zip(messages, prepared, strict=True):
            if message.on_stored is not None:
                message.on_stored()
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

    async def _commit_or_quarantine(self, message: Incoming, prepared: Prepared, started: float) -> Accepted:
        try:
            if isinstance(prepared, BaseException):
                raise prepared
            return await self.commit(message, prepared, started)
        except (Conflict, MessageError) as error:
            if self._context.may_reject(message):
                raise
            return await self._quarantine(message, error, started)

    async def _quarantine(self, incoming: Incoming, error: EsbError, now: float) -> Accepted:
        stored = await self._store.accept(await self._preparer.prepare_quarantined(incoming, error, now))
        if incoming.on_stored is not None:
            incoming.on_stored()
        return Accepted(id=stored.uid, duplicate=stored.duplicate)

    def _result(
        self, message: Incoming, acceptance: Acceptance, stored: Stored, started: float, reply: Reply | None
    ) -> Accepted:
        """Counts a message that is on disk. Returns the result for its source."""
        context = self._context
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

    def _count_refusal(self, result: Accepted | BaseException) -> Accepted | Exception:
        if isinstance(result, EsbError):
            self._context.counters.refused(self._route, result.code)
        if isinstance(result, BaseException) and not isinstance(result, Exception):
            raise result
        return result

    # Batches that keep their order

    async def _commit_in_order(
        self, messages: Sequence[Incoming], prepared: list[Prepared], started: float
    ) -> list[Accepted | Exception]:
        """Commits messages up to the first one that is neither stored nor rejected, and refuses the rest."""
        results: list[Accepted | Exception] = []
        while len(results) < len(messages):
            if await self._commit_run(messages, prepared, results, started):
                break
            at = len(results)
            try:
                results.append(await self._commit_or_quarantine(messages[at], prepared[at], started))
            except Exception as error:
                results.append(error)
                if not (isinstance(error, MessageError) and self._context.may_reject(messages[at])):
                    break
        if not isinstance(results[-1], OutcomeUnknown):
            unstored = [item.message for item in prepared[len(results) :] if isinstance(item, Acceptance)]
            self._store.bodies.remove([file for message in unstored for file in body_files(message)])
        return list(map(self._count_refusal, refuse_rest(results, len(messages))))

    async def _commit_run(
        self,
        messages: Sequence[Incoming],
        prepared: list[Prepared],
        results: list[Accepted | Exception],
        started: float,
    ) -> bool:
        """Commits the messages that have no result yet, in one commit, and adds their results. False: it has stopped at
        a message, whose error, if it has one, is in `prepared`."""
        if self._reply_waiter is not None:
            return False
        first = len(results)
        run, quarantined = await self._make_ready(messages, prepared, first, started)
        commits = self._store.enqueue_in_order(run)
        if self._stages.are_separate:
            stages = (self._stages.stage("commit", *pair) for pair in zip(messages[first:], commits, strict=False))
            await asyncio.gather(*stages, return_exceptions=True)
        try:
            for at, (acceptance, commit) in enumerate(zip(run, commits, strict=True), first):
                try:
                    stored = await commit
                except EsbError as error:
                    prepared[at] = error
                    if not isinstance(error, OutcomeUnknown):
                        self._store.bodies.remove(body_files(acceptance.message))
                    break
                results.append(self._to_accepted(messages[at], acceptance, stored, started, at in quarantined))
        finally:
            for commit in commits[len(results) - first :]:
                commit.add_done_callback(lambda done: done.cancelled() or done.exception())
        return len(results) == len(messages)

    async def _make_ready(
        self, messages: Sequence[Incoming], prepared: list[Prepared], first: int, now: float
    ) -> tuple[list[Acceptance], set[int]]:
        """The acceptances from `first` up to the next error, with their large bodies in files, and the indexes of the
        invalid messages among them, which are quarantined."""
        run: list[Acceptance] = []
        quarantined: set[int] = set()
        for at in range(first, len(messages)):
            item = prepared[at]
            try:
                if isinstance(item, MessageError) and not self._context.may_reject(messages[at]):
                    item = await self._preparer.prepare_quarantined(messages[at], item, now)
                    quarantined.add(at)
                elif not isinstance(item, Acceptance):
                    break
                elif has_large_bodies(item.message):
                    item = prepared[at] = replace(item, message=await self._store.body_rows.write_large(item.message))
            except Exception as error:
                prepared[at] = error
                break
            run.append(item)
        return run, quarantined

    def _to_accepted(
        self, message: Incoming, acceptance: Acceptance, stored: Stored, started: float, is_quarantined: bool
    ) -> Accepted:
        if stored.duplicate and not stored.is_own_message:
            self._store.bodies.remove(body_files(acceptance.message))
        if message.on_stored is not None:
            message.on_stored()
        if is_quarantined:
            return Accepted(id=stored.uid, duplicate=stored.duplicate)
        return self._result(message, acceptance, stored, started, None)

    # Other workers

    def count_repeat(self, message: Incoming, uid: str) -> Accepted:
        """The result of a message that another worker has stored."""
        if message.on_stored is not None:
            message.on_stored()
        self._context.counters.duplicate(self._route)
        return Accepted(id=uid, duplicate=True)

    async def forward(self, worker: int, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        """Lets another worker accept the messages."""
        if self._preparer.is_closed:
            return [Closing(GIVEN_UP)] * len(messages)
        if self._store.is_draining:
            return [Closing("the bus is stopping or was drained: it accepts no messages until it is restarted")] * len(
                messages
            )
        results = await self._context.forwarding.forward(worker, self._route, self._name, messages)
        for message, result in zip(messages, results, strict=True):
            if message.on_stored is not None and isinstance(result, Accepted):
                message.on_stored()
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
