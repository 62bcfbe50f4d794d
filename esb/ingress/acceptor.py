"""Accepts the messages of a source: admits a message, plans it, commits it with its deliveries, and only then returns.

Read `Acceptor` from top to bottom: `accept` (the call itself), `_prepare`, `_plan`, `_commit`.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Protocol, cast

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import Clock
from esb.config.model import ReplySpec
from esb.errors import Closing, Conflict, EsbError, MessageError, Refusal, StoreError
from esb.ingress.accept_spans import AcceptSpans
from esb.ingress.forwarding import Forwarding, KnownOutcome, NoForwarding
from esb.ingress.reply_waiter import ReplyWaiter
from esb.message.ids import new_uid, uid_of_source_id
from esb.message.message import HOPS_HEADER, Headers, Message
from esb.message.source_names import SOURCE_KEY, source_name, source_number
from esb.plugin.interfaces import Accepted, Incoming, Outcome, Reply
from esb.plugin.watchdog import Watchdog
from esb.routing.planner import Plan, Planner
from esb.routing.probe_mark import ProbeMark
from esb.routing.reply_correlation import PendingReplies
from esb.routing.spans import Tracer
from esb.routing.step_runner import DecisionLog
from esb.store import Store
from esb.store.cluster.cluster_keys import KEY_PENDING
from esb.store.records import Acceptance, NewBody, NewMessage, Stored
from esb.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.store.store import has_large_bodies

THREAD_DECODE_BYTES = 262_144
"""Larger bodies are decoded in a thread, so that the event loop goes on."""

PLANNED_IN_A_ROW = 4
"""Messages of a batch after which other tasks run: the store's writer needs the event loop between two commits."""

_GIVEN_UP = "the source was given up, because it went on after its cancellation"

FindPlanner = Callable[[str], Planner | None]


class IngressCounters(Protocol):
    """Counts accepted, duplicate and refused messages."""

    def accepted(self, route: str, seconds: float, /) -> None: ...

    def duplicate(self, route: str, /) -> None: ...

    def refused(self, route: str, code: str, /) -> None: ...


class IngressContext(Struct, frozen=True, kw_only=True):
    """What the acceptors of one bus share.

    `wait_planned` waits until a message is planned completely. `watchdog` limits the time of planning. `forwarding`
    leads to the other workers of this machine. `mark` marks probe messages. `has_shared_keys` tells whether other nodes
    may own the idempotency keys of a route. `choose_planner` gives the planner of the canary, where it plans this
    message. `can_reject`: the source has a caller who gets the error; otherwise invalid messages are quarantined.
    """

    store: Store
    clock: Clock
    pending_replies: PendingReplies
    counters: IngressCounters
    wait_planned: Callable[[str], Awaitable[Outcome]]
    watchdog: Watchdog
    forwarding: Forwarding = NoForwarding()
    mark: ProbeMark | None = None
    has_shared_keys: Callable[[str], bool] = lambda route: False
    choose_planner: Callable[[Planner, Message, int], Planner] = lambda planner, message, size: planner
    can_reject: bool = True
    tracer: Tracer | None = None


class Acceptor:
    """The `accept` of one source; `name` is the source's own where its route has several. `find_planner` gives the
    planner of a route in the running configuration: one planner plans the whole of a message."""

    def __init__(
        self, route: str, find_planner: FindPlanner, reply: ReplySpec, context: IngressContext, name: str = ""
    ) -> None:
        self._route = route
        self._find_planner = find_planner
        self._last_planner = find_planner(route)
        self._context = context
        self._store = context.store
        self._reply_waiter = (
            None if reply.kind == "stored" else ReplyWaiter(context.store, context.pending_replies, reply)
        )
        self._name = name or source_name(route, 0)
        self._source_fields = {SOURCE_KEY: self._name} if source_number(self._name, route) else {}
        self._is_closed = False
        self._spans = None if context.tracer is None else AcceptSpans(context.tracer, route, self._name)

    def close(self) -> None:
        """Refuses all further messages: the source was given up, and another one may run in its place."""
        self._is_closed = True

    def __call__(self, message: Incoming, /) -> Coroutine[Any, Any, Accepted]:
        """Accepts a message: it is on disk when this returns.

        Raises Busy or Closing when it cannot be accepted now, a MessageError when it is refused for good, and
        StoreError when it may or may not be stored.
        """
        return self._accept(message) if self._spans is None else self._spans.accept(message, self._accept)

    async def _accept(self, message: Incoming) -> Accepted:
        worker = self._context.forwarding.owner_before_planning(self._route, message)
        if worker is not None:
            return _result_or_raise((await self._forward(worker, [message]))[0])
        started = self._context.clock.now()
        try:
            acceptance = await self._prepare(message, started)
            return await self._commit(message, acceptance, started)
        except EsbError as error:
            self._context.counters.refused(self._route, error.code)
            raise

    async def _prepare(self, incoming: Incoming, now: float) -> Acceptance:
        """Admits and plans a message. Nothing of it is on disk yet, except the file of a large body."""
        if self._is_closed:
            raise Closing(_GIVEN_UP)
        planner = self._current_planner()
        if not incoming.urgent:
            self._store.admit(planner.route.targets)
        body, data = await self._store_body(planner, incoming)
        try:
            planning = self._plan(planner, incoming, body, data, now)
            return await (planning if self._spans is None else self._spans.plan(incoming, planning))
        except BaseException:
            if (
                body.file is not None
            ):  # no row will name it, and a sender that tries again and again would fill the disk
                self._store.bodies.remove([body.file])
            raise

    def _current_planner(self) -> Planner:
        """The planner of the running configuration. When that has just lost the route, the last one is used until the
        source is closed."""
        self._last_planner = found = self._find_planner(self._route) or self._last_planner
        if found is None:
            raise Closing(f"route {self._route} does not run")
        return found

    async def _store_body(self, planner: Planner, incoming: Incoming) -> tuple[NewBody, bytes]:
        """Writes a large body to a file. Returns the body for its row, and the bytes unless planning ignores them."""
        received = incoming.body
        if type(received) is bytes and len(received) <= MAX_INLINE_BYTES:
            return NewBody(data=received, size=len(received), media=incoming.media_type), received
        body = replace(await self._store.write_body(received), media=incoming.media_type)
        if body.data is not None:
            return body, body.data
        if isinstance(received, bytes):
            return body, received
        if planner.route.ignores_body:
            return body, b""
        return body, await self._store.read_new_body(body)

    async def _plan(self, planner: Planner, incoming: Incoming, body: NewBody, data: bytes, now: float) -> Acceptance:
        """Plans a message: its deliveries, and the keys by which a duplicate is recognised in the commit."""
        message = self._build_message(incoming, data, now)
        payload = body.sha256 or hashlib.sha256(data).digest()
        with self._store.track_planning(incoming.claim, payload):
            planner = self._context.choose_planner(planner, message, body.size)
            plan = await self._run_planner(planner, message, body, incoming)
        planned = plan.message
        has_key = plan.key is not None and planned.state == "open" and self._reply_waiter is None
        if has_key and self._context.has_shared_keys(self._route):
            # The group decides who owns the key; the message is planned again when it is this node.
            planned = replace(planned, stage=KEY_PENDING, deliveries=(), made_messages=())
        return Acceptance(
            message=planned,
            key=plan.key,
            sender_key=None if incoming.once == plan.key else incoming.once,
            claim=incoming.claim,
            payload=payload,
            once_for=float(planner.spec.once_for),
            duplicate=planner.spec.duplicate,
            source=self._name,
            checkpoint=None if incoming.checkpoint is None else (self._name, incoming.checkpoint),
        )

    def _build_message(self, incoming: Incoming, data: bytes, now: float) -> Message:
        """The message as the route sees it. Of the headers that begin with `esb-` only the hop count is kept."""
        headers = Headers()
        hops = 0
        for name, value in incoming.headers.items():
            lowered = name.lower()
            if not lowered.startswith("esb-"):
                headers[lowered] = value
            elif lowered == HOPS_HEADER and value.isdigit():
                hops = int(value[:4])
        if hops:
            headers[HOPS_HEADER] = str(hops)
        if self._context.mark is not None:
            headers.update(self._context.mark.headers)
        return Message(
            uid=new_uid(now) if incoming.claim is None else uid_of_source_id(self._route, incoming.claim),
            route=self._route,
            accepted_at=now,
            body=data,
            raw=data,
            headers=headers,
            source={**incoming.about, **self._source_fields} if self._source_fields else incoming.about,
            media_type=incoming.media_type,
            hops=hops,
            caller=incoming.caller,
        )

    async def _run_planner(self, planner: Planner, message: Message, body: NewBody, incoming: Incoming) -> Plan:
        """Runs the steps of the route, in a thread when they block or the body is large."""
        route, watchdog, owner = planner.route, self._context.watchdog, f"route {self._route}"
        options: Any = {"may_refuse": self._context.can_reject and incoming.can_reject, "once": incoming.once}
        if route.blocking or (body.size > THREAD_DECODE_BYTES and not route.ignores_body):
            return await watchdog.run_in_thread(owner, body.size, planner.plan, message, body, **options)
        return watchdog.guard(owner, planner.plan, message, body, **options)

    async def _commit(self, message: Incoming, acceptance: Acceptance, started: float) -> Accepted:
        """Commits a planned message: here, or at the worker that owns its idempotency key."""
        context, spans = self._context, self._spans
        worker = context.forwarding.owner_after_planning(self._route, message, acceptance.key)
        if worker is not None:
            return await self._forward_planned(worker, message, acceptance)
        if self._reply_waiter is None:
            commit = self._store.accept(acceptance)
            stored = await (commit if spans is None else spans.stage("commit", message, commit))
            return self._on_stored(message, acceptance, stored, started)
        waiting = self._reply_waiter.commit(acceptance, message.on_stored)
        stored, reply = await (waiting if spans is None else spans.stage("reply", message, waiting))
        return self._result(message, acceptance, stored, started, reply)

    def _on_stored(self, message: Incoming, acceptance: Acceptance, stored: Stored, started: float) -> Accepted:
        if message.on_stored is not None:
            message.on_stored()
        return self._result(message, acceptance, stored, started, None)

    def _result(
        self, message: Incoming, acceptance: Acceptance, stored: Stored, started: float, reply: Reply | None
    ) -> Accepted:
        """Counts a message that is on disk. Returns what its source gets."""
        context = self._context
        context.forwarding.save_checkpoint(self._name, message)
        if stored.duplicate:
            context.counters.duplicate(self._route)
        else:
            context.counters.accepted(self._route, context.clock.now() - started)
        planned = None if message.claim is None else self._planning_result(acceptance.message, stored)
        return Accepted(id=stored.uid, duplicate=stored.duplicate, reply=reply, planned=planned)

    def _planning_result(self, message: NewMessage, stored: Stored) -> Callable[[], Awaitable[Outcome]]:
        """The outcome of planning when it is known, else the wait for it. Of a quarantined message only the store knows
        whether some targets get it all the same."""
        if message.stage or stored.duplicate or stored.state == "quarantined":
            return partial(self._context.wait_planned, stored.uid)
        return KnownOutcome(Outcome(state=stored.state, reason=message.reason))

    # Several messages at once

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        """Accepts several messages: planned concurrently, accepted in their order in one commit. Returns their results
        in order."""
        return await (self._many(messages) if self._spans is None else self._spans.accept_many(messages, self._many))

    async def many_after(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /
    ) -> Sequence[Accepted | Exception]:
        """Like `many`, but commits only when `earlier` has returned, and raises what that raises. Small messages are
        planned meanwhile, so that a source can plan one batch while the store writes the one before."""
        planner, is_alone = self._find_planner(self._route), isinstance(self._context.forwarding, NoForwarding)
        if not is_alone or self._spans is not None or not _plans_at_once(planner, messages):
            await earlier()
            return await self.many(messages)
        started = self._context.clock.now()
        prepared = await self._prepare_all(messages, started)
        await earlier()
        if self._is_closed or self._store.is_draining or self._find_planner(self._route) is not planner:
            return await self.many(messages)
        return await self._commit_all(messages, prepared, started)

    async def _many(self, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        indexes: dict[int | None, list[int]] = defaultdict(list)
        for index, message in enumerate(messages):
            indexes[self._context.forwarding.owner_before_planning(self._route, message)].append(index)
        if set(indexes) <= {None}:
            return await self._accept_all(messages)
        # The other workers come first: they plan while this one does.
        workers = sorted(indexes, key=lambda worker: worker is None)
        parts = [[messages[index] for index in indexes[worker]] for worker in workers]
        found = await asyncio.gather(
            *(
                self._accept_all(part) if worker is None else self._forward(worker, part)
                for worker, part in zip(workers, parts, strict=True)
            )
        )
        places = [index for worker in workers for index in indexes[worker]]
        results = dict(zip(places, [result for part in found for result in part], strict=True))
        return [results[index] for index in range(len(messages))]

    async def _accept_all(self, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        started = self._context.clock.now()
        return await self._commit_all(messages, await self._prepare_all(messages, started), started)

    async def _commit_all(
        self, messages: Sequence[Incoming], prepared: Sequence[Acceptance | BaseException], started: float
    ) -> Sequence[Accepted | Exception]:
        if all(map(self._is_plain, messages, prepared)):
            return await self._commit_plain(messages, cast(Sequence[Acceptance], prepared), started)
        # Large bodies are written before the first commit: a later message must not overtake one that still writes.
        prepared = await asyncio.gather(
            *(self._write_bodies(*pair) for pair in zip(messages, prepared, strict=True)), return_exceptions=True
        )
        results = await asyncio.gather(
            *(self._commit_or_quarantine(*pair, started) for pair in zip(messages, prepared, strict=True)),
            return_exceptions=True,
        )
        return [self._count_refusal(result) for result in results]

    async def _prepare_all(self, messages: Sequence[Incoming], now: float) -> list[Acceptance | BaseException]:
        """Plans the messages: concurrently where that needs threads or files, else without a task for each."""
        if not _plans_at_once(self._find_planner(self._route), messages):
            return await asyncio.gather(*(self._prepare(item, now) for item in messages), return_exceptions=True)
        prepared: list[Acceptance | BaseException] = []
        for message in messages:
            if len(prepared) % PLANNED_IN_A_ROW == PLANNED_IN_A_ROW - 1:
                await asyncio.sleep(0)
            try:
                prepared.append(await self._prepare(message, now))
            except (Refusal, StoreError) as error:
                # There may be room again for the next message, which must not overtake this one.
                return prepared + [error] * (len(messages) - len(prepared))
            except Exception as error:
                prepared.append(error)
        return prepared

    def _is_plain(self, message: Incoming, prepared: Acceptance | BaseException) -> bool:
        """Whether one commit of this store is all that a message needs."""
        if isinstance(prepared, BaseException) or self._reply_waiter is not None or self._spans is not None:
            return False
        if prepared.message.body.file is not None or has_large_bodies(prepared.message):
            return False
        return self._context.forwarding.owner_after_planning(self._route, message, prepared.key) is None

    async def _commit_plain(
        self, messages: Sequence[Incoming], prepared: Sequence[Acceptance], started: float
    ) -> list[Accepted | Exception]:
        """Commits messages without a task for each."""
        commits = [self._store.enqueue(acceptance) for acceptance in prepared]
        results: list[Accepted | Exception] = []
        try:
            for message, acceptance, commit in zip(messages, prepared, commits, strict=True):
                try:
                    try:
                        results.append(self._on_stored(message, acceptance, await commit, started))
                    except (Conflict, MessageError) as error:
                        results.append(await self._commit_or_quarantine(message, error, started))
                except Exception as error:
                    results.append(self._count_refusal(error))
        finally:
            for commit in commits[len(results) :]:
                commit.add_done_callback(lambda done: done.cancelled() or done.exception())  # nobody waits any more
        return results

    async def _write_bodies(self, message: Incoming, prepared: Acceptance | BaseException) -> Acceptance:
        """Writes the large bodies of a planned message to files, unless another worker commits it."""
        if isinstance(prepared, BaseException):
            raise prepared
        if self._context.forwarding.owner_after_planning(self._route, message, prepared.key) is not None:
            return prepared
        return replace(prepared, message=await self._store.write_bodies(prepared.message))

    async def _commit_or_quarantine(
        self, message: Incoming, prepared: Acceptance | BaseException, started: float
    ) -> Accepted:
        try:
            if isinstance(prepared, BaseException):
                raise prepared
            return await self._commit(message, prepared, started)
        except (Conflict, MessageError) as error:
            if self._context.can_reject and message.can_reject:
                raise
            return await self._quarantine(message, error, started)

    async def _quarantine(self, incoming: Incoming, error: EsbError, now: float) -> Accepted:
        """Stores an invalid message that has no caller to reject it to: it needs attention."""
        body = replace(await self._store.write_body(incoming.body), media=incoming.media_type)
        message = self._build_message(incoming, await self._store.read_new_body(body), now)
        new = self._current_planner().end_with_error(message, body, "source", DecisionLog(), error)
        stored = await self._store.accept(Acceptance(message=new, claim=incoming.claim, source=self._name))
        if incoming.on_stored is not None:
            incoming.on_stored()
        return Accepted(id=stored.uid, duplicate=stored.duplicate)

    def _count_refusal(self, result: Accepted | BaseException) -> Accepted | Exception:
        if isinstance(result, EsbError):
            self._context.counters.refused(self._route, result.code)
        if isinstance(result, BaseException) and not isinstance(result, Exception):
            raise result
        return result

    # Other workers

    async def _forward(self, worker: int, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        """Lets another worker accept the messages."""
        if self._is_closed:
            return [Closing(_GIVEN_UP)] * len(messages)
        if self._store.is_draining:
            return [Closing("the bus is stopping or was drained: it accepts no messages until it is restarted")] * len(
                messages
            )
        results = await self._context.forwarding.forward(worker, self._route, self._name, messages)
        for message, result in zip(messages, results, strict=True):
            if message.on_stored is not None and isinstance(result, Accepted):
                message.on_stored()
        return results

    async def _forward_planned(self, worker: int, message: Incoming, acceptance: Acceptance) -> Accepted:
        """Sends the received message to the worker that owns its key, which plans and commits it. The body that was
        stored here is removed."""
        bodies, body = self._store.bodies, acceptance.message.body
        received = bodies.path(body.file) if body.data is None and body.file is not None else body.data or b""
        try:
            return _result_or_raise((await self._forward(worker, [replace(message, body=received)]))[0])
        finally:
            if body.file is not None:
                bodies.remove([body.file])


def _plans_at_once(planner: Planner | None, messages: Sequence[Incoming]) -> bool:
    """Whether the messages are planned without a thread and without a file."""
    if planner is None or planner.route.blocking:
        return False
    return all(type(message.body) is bytes and len(message.body) <= MAX_INLINE_BYTES for message in messages)


def _result_or_raise(result: Accepted | Exception) -> Accepted:
    if isinstance(result, Exception):
        raise result
    return result
