"""Admits and plans received messages. Nothing of them is on disk afterwards, except the files of large bodies."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final, cast

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.ingress.ingress_context import IngressContext
from esb.engine.routing.plan_registry import warn_of_blocked_loop
from esb.engine.routing.planner import Plan, Planner
from esb.engine.routing.step_runner import DecisionLog, with_first_notes
from esb.engine.store.body_rows import body_files
from esb.engine.store.outbox.handed_over import KEY_PENDING
from esb.engine.store.records import Acceptance, MessageOrigin, NewBody, Original
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES, encode_entry
from esb.errors import Closing, Conflict, EsbError, Invalid, NotReady, Refusal, StoreError
from esb.message.caller_rules import CALLER_HEADER, ONLY_READS, key_of_caller
from esb.message.ids import new_uid, uid_of_source_id
from esb.message.message import HOPS_HEADER, REQUEST_HEADER, TOMBSTONE_TYPE, Headers, Message
from esb.message.passed_headers import header_forms
from esb.message.source_names import SOURCE_KEY, source_number
from esb.plugin.loop_affinity import AFFINITY, GivenUp, run_moved
from esb.plugin.loop_budget import BUDGET_S
from esb.plugin.slow_bodies import rerun
from esb.plugin.sources import Incoming
from esb.plugin.thread_shares import threads_of

THREAD_DECODE_BYTES = 262_144
"""Larger bodies are planned in a thread at once, smaller ones when they have turned out to be slow."""

ALONE_BYTES = 10_000_000
"""Larger bodies of one source are planned one after the other, so that only one of their trees is in memory."""

MAX_TOGETHER, MAX_TOGETHER_BYTES = 16, 131_072
"""Messages of a batch that are planned together, and their bytes. Then other tasks run: the store's writer needs the
event loop between two commits."""

MAX_WAITS = 8
"""How often the planning of one message waits for a pending request, and begins again."""

GIVEN_UP = "the source was given up, because it went on after its cancellation"

_SOURCE: Final[MessageOrigin] = "source"

FindPlanner = Callable[[str], Planner | None]
Prepared = Acceptance | BaseException


class Planning(Struct, eq=False):
    """A message that is ready for its planner. `payload` is the SHA-256 of its body. `entry` is in the journal
    while it is planned, so that the next start knows if the process dies of it. `result` is set by planning in
    stages, and is GivenUp when that took too long for the event loop."""

    incoming: Incoming
    message: Message
    body: NewBody
    payload: bytes
    entry: bytes
    planner: Planner
    may_refuse: bool
    result: Plan | BaseException | None = None


class Preparer:
    """Prepares the messages of the source `name` for their commit. `find_planner` gives the planner of a route in the
    running configuration: one planner plans the whole of a message. With `waits_for_reply` the senders wait for more
    than the commit. `is_closed`: the source was given up."""

    def __init__(
        self, route: str, name: str, find_planner: FindPlanner, context: IngressContext, waits_for_reply: bool
    ) -> None:
        self._route = route
        self._owner = f"route {route}"
        self._name = name
        self._find_planner = find_planner
        self._last_planner = find_planner(route)
        self._context = context
        self._store = context.store
        self._wrapper = context.wrapper
        self._waits_for_reply = waits_for_reply
        self._source_fields = {SOURCE_KEY: name} if source_number(name, route) else {}
        self._huge_turn = asyncio.Lock()
        self.is_closed = False

    async def prepare(self, incoming: Incoming, now: float) -> Acceptance:
        """Admits and plans a message. Raises Busy, Closing or StoreError when it cannot be accepted now, and a
        MessageError when it is refused permanently."""
        planner, received = self._admit(incoming), incoming.body
        if type(received) is bytes and len(received) <= MAX_INLINE_BYTES:
            body = NewBody(data=received, size=len(received), media=_media_type(incoming))
        else:
            body = replace(await self._store.bodies.write(received), media=_media_type(incoming))
        try:
            if body.data is None:
                planning = self._plan_from_file(planner, incoming, body, now)
            else:
                planning = self._plan(planner, incoming, body, body.data, now)
            return await self._wrapper.wrap_plan(incoming, planning)
        except BaseException:
            if body.file is not None:  # no row will name it, and a sender that tries again would fill the disk
                self._store.bodies.remove([body.file])
            raise

    def prepare_unstored(self, incoming: Incoming, data: bytes, now: float) -> Awaitable[Acceptance]:
        """Like `prepare`, but a large body gets no file."""
        body = NewBody(data=data, size=len(data), media=_media_type(incoming))
        return self._wrapper.wrap_plan(incoming, self._plan(self._admit(incoming), incoming, body, data, now))

    async def preview(self, incoming: Incoming) -> Acceptance | None:
        """A plan that will not be committed; None for a message that would be refused."""
        try:
            planned = await self.prepare(replace(incoming, urgent=True), self._context.clock.now())
        except EsbError:
            return None
        self._store.bodies.remove(body_files(planned.message))
        return planned

    async def prepare_all(self, messages: Sequence[Incoming], now: float) -> list[Prepared]:
        """Prepares messages: concurrently where that needs threads or files, else several together. An error is the
        result of its message."""
        if not self.plans_at_once(messages):
            found = await asyncio.gather(*(self.prepare(item, now) for item in messages), return_exceptions=True)
            return self._hold_back_followers(found, len(messages))
        prepared: list[Prepared] = []
        size = self._count_together(messages)
        for at in range(0, len(messages), size):
            if at:
                await asyncio.sleep(0)
            try:
                if size > 1:
                    prepared += await self._prepare_together(messages[at : at + size], now)
                    if NotReady in map(type, prepared[at:]):
                        return self._hold_back_followers(prepared, len(messages))
                else:
                    prepared.append(await self.prepare(messages[at], now))
            except (Refusal, StoreError) as error:
                # There may be room again for the next message, which must not overtake this one.
                return prepared + [error] * (len(messages) - at)
            except Exception as error:
                prepared += [error] * (min(at + size, len(messages)) - at)
        return prepared

    def _hold_back_followers(self, prepared: list[Prepared], count: int) -> list[Prepared]:
        """Gives the error of the first message that is not ready to all `count` messages behind it, which must not
        overtake it."""
        first = next((at for at, item in enumerate(prepared) if isinstance(item, NotReady)), None)
        if first is None:
            return prepared
        bodies = [item.message.body for item in prepared[first:] if isinstance(item, Acceptance)]
        self._store.bodies.remove([body.file for body in bodies if body.file is not None])
        return prepared[:first] + [prepared[first]] * (count - first)

    def _count_together(self, messages: Sequence[Incoming]) -> int:
        """How many of these small messages are planned together. Urgent ones are planned alone."""
        if self._wrapper.needs_single_messages or any(message.urgent for message in messages):
            return 1
        largest = max([len(item.body) for item in messages if isinstance(item.body, bytes)], default=0)
        return min(MAX_TOGETHER, MAX_TOGETHER_BYTES // (largest + 1) + 1)

    def plans_at_once(self, messages: Sequence[Incoming]) -> bool:
        """Whether the running configuration plans these messages without a thread and without a file."""
        planner = self._find_planner(self._route)
        if planner is None or planner.blocks:
            return False
        return all(type(message.body) is bytes and len(message.body) <= MAX_INLINE_BYTES for message in messages)

    async def prepare_quarantined(self, incoming: Incoming, error: EsbError, now: float) -> Acceptance:
        """An invalid message that has no caller to reject it to: it needs attention."""
        body = replace(await self._store.bodies.write(incoming.body), media=_media_type(incoming))
        message = self._build_message(incoming, await self._store.body_rows.read_new(body), now)
        cause = {"M295": "poison", Conflict.code: "conflict"}.get(error.code, "")
        new = self._current_planner().end_with_error(message, body, "source", DecisionLog(), error, cause=cause)
        if isinstance(error, Conflict):
            new = replace(new, original=Original(error.first_row, is_conflict=True))
        return Acceptance(
            message=new,
            source_id=incoming.source_id,
            source=self._name,
            position=incoming.position,
            source_uid=message.uid,
            only_repeat=incoming.only_repeat,
            may_differ=incoming.may_differ,
            payload=body.sha256 or hashlib.sha256(body.data or b"").digest(),
        )

    def _admit(self, incoming: Incoming) -> Planner:
        """Returns the planner for a message that may be accepted now."""
        if self.is_closed:
            raise Closing(GIVEN_UP)
        planner = self._current_planner()
        if not incoming.urgent:
            self._store.admit(planner.route.targets)
        return planner

    def _current_planner(self) -> Planner:
        """The planner of the running configuration. When that has just lost the route, the last one is used until the
        source is closed."""
        self._last_planner = found = self._find_planner(self._route) or self._last_planner
        if found is None:
            raise Closing(f"route {self._route} does not run")
        return found

    async def _plan_from_file(self, planner: Planner, incoming: Incoming, body: NewBody, now: float) -> Acceptance:
        """Plans a message whose body was written to a file. That is read only if a step needs the bytes."""
        route = planner.route
        is_huge = body.size > ALONE_BYTES and not route.blocking and not route.ignores_body
        async with self._huge_turn if is_huge else nullcontext():
            if isinstance(incoming.body, bytes):
                data = incoming.body
            else:
                data = b"" if route.ignores_body else await self._store.body_rows.read_new(body)
            return await self._plan(planner, incoming, body, data, now)

    async def _plan(self, planner: Planner, incoming: Incoming, body: NewBody, data: bytes, now: float) -> Acceptance:
        item = self._begin(planner, incoming, body, data, now)
        return self._to_acceptance(item, await self._run_planner(item))

    async def _prepare_together(self, messages: Sequence[Incoming], now: float) -> list[Prepared]:
        """Admits small messages with one check, and plans them stepwise. The results end with the first message
        that is not ready."""
        planner = self._admit(messages[0])
        begun: list[Planning | Exception] = []
        for incoming in messages:
            data = cast(bytes, incoming.body)
            body = NewBody(data=data, size=len(data), media=_media_type(incoming))
            try:
                begun.append(self._begin(planner, incoming, body, data, now))
            except Exception as error:
                begun.append(error)
        items = [item for item in begun if isinstance(item, Planning)]
        await self._plan_stepwise([item for item in items if item.planner.begins_on_loop(item.body.size)])
        for item in items:
            # Without a result: the body may be slow, or a configuration that is new or on trial has steps that block.
            if item.result is None or isinstance(item.result, (NotReady, GivenUp)):
                [item.result] = await asyncio.gather(self._run_planner(item), return_exceptions=True)
                if isinstance(item.result, NotReady):
                    return [self._to_result(one) for one in begun[: begun.index(item) + 1]]
        return [self._to_result(item) for item in begun]

    def _begin(self, planner: Planner, incoming: Incoming, body: NewBody, data: bytes, now: float) -> Planning:
        """Builds the message and chooses its planner. The journal knows it by its source message id or else its
        SHA-256. Raises Invalid when it has a `problem`, or the process has died of it MAX_CRASHES times."""
        if incoming.problem is not None:
            raise Invalid(incoming.problem.message, code=incoming.problem.code)
        context, journal = self._context, self._store.inflight
        message = self._build_message(incoming, data, now)
        payload = body.sha256 or incoming.sha256 or hashlib.sha256(data).digest()
        kind, key = ("body", payload) if incoming.source_id is None else ("claim", incoming.source_id)
        crashes = self._store.crashes.count(kind, key)
        if crashes >= MAX_CRASHES:
            raise Invalid(f"poison: the process died {crashes} times while this message was planned", code="M295")
        entry = encode_entry(kind, key)
        slot = journal.enter_encoded(entry)
        try:
            planner = context.choose_planner(planner, message, body.size)
        finally:
            journal.leave(slot)
        if incoming.once is not None and planner.route.reading.applies_to(incoming.about):
            incoming = replace(incoming, once=None)  # a repeat needs a new result, above all after a 503
        elif incoming.once is not None and (passed := planner.route.reading.passed_headers):
            incoming = replace(incoming, once=key_of_caller(incoming.once, message.headers, passed))
        return Planning(incoming, message, body, payload, entry, planner, context.may_reject(incoming))

    async def _run_planner(self, item: Planning) -> Plan:
        """Plans a message. When a step lacks the answer to a pending request, waits for it and begins again."""
        for _ in range(MAX_WAITS):
            try:
                return await self._run_steps(item)
            except NotReady as error:
                if error.pending is None:
                    raise
                await self._context.watchdog.wait_for_thread(error.pending, error.MAX_WAIT_S)
                if not error.pending.done():
                    raise
        return await self._run_steps(item)

    async def _run_steps(self, item: Planning) -> Plan:
        """Runs the steps of the route: in a thread when they block or the body is large. A small body moves there too
        when it is slow, or is handed to steps that block, unless it needs unmarked code of others."""
        planner, size = item.planner, item.body.size
        arguments = (item.message, item.body, _SOURCE, item.may_refuse, item.incoming.once)
        if planner.route.blocking or (size > THREAD_DECODE_BYTES and not planner.route.ignores_body):
            async with nullcontext() if planner.blocks else planner.slow.take_thread(size, is_large=True):
                return await self._run_in_thread(item, planner.plan, *arguments)
        is_given_up = type(item.result) is GivenUp
        if not is_given_up and planner.begins_on_loop(size):
            try:
                return self._run_on_loop(item, planner.plan, *arguments)
            except GivenUp:
                is_given_up = True
        plan = partial(planner.plan, *arguments)
        measured = partial(planner.slow.measure, plan, size, is_given_up)
        try:
            async with nullcontext() if planner.blocks else planner.slow.take_thread(size, is_large=False):
                return await self._run_in_thread(item, run_moved, planner.affinity, measured)
        except GivenUp:
            warn_of_blocked_loop(planner)
            return self._run_on_loop(item, rerun, plan)

    def _run_on_loop(self, item: Planning, plan: Callable[..., Plan], *arguments: object) -> Plan:
        """Raises GivenUp for a slow body that can be planned in a thread."""
        watchdog, affinity = self._context.watchdog, item.planner.affinity
        guard: Callable[..., Plan] = watchdog.guard if affinity.is_bound else watchdog.guard_briefly
        slot, token = self._store.inflight.enter_encoded(item.entry), AFFINITY.set(affinity)
        try:
            return guard(self._owner, plan, *arguments)
        finally:
            AFFINITY.reset(token)
            self._store.inflight.leave(slot)
            if watchdog.was_slow:
                item.planner.slow.add(item.body.size)

    async def _run_in_thread(self, item: Planning, plan: Callable[..., Plan], *arguments: object) -> Plan:
        slot = self._store.inflight.enter_encoded(item.entry)
        try:
            # Steps that only compute gain nothing from more threads, so all routes have one share for them.
            with threads_of(self._owner if item.planner.blocks else "planning"):
                return await self._context.watchdog.run_in_thread(self._owner, item.body.size, plan, *arguments)
        finally:
            self._store.inflight.leave(slot)

    async def _plan_stepwise(self, items: Sequence[Planning]) -> None:
        """Sets the result of each message. All pass one step before the next; the time limit, the budget and the
        journal apply to the message that is in a step. Other tasks run whenever all together have used a budget."""
        owner, watchdog, journal = self._owner, self._context.watchdog, self._store.inflight
        guard, enter, leave = watchdog.guard_step, journal.enter_encoded, journal.leave
        running = [
            (item, item.planner.plan_stepwise(item.message, item.body, _SOURCE, item.may_refuse, item.incoming.once))
            for item in items
        ]
        pause_at = time.monotonic() + BUDGET_S
        while running:
            for item, steps in running:
                affinity = item.planner.affinity
                slot, token = enter(item.entry), AFFINITY.set(affinity)
                try:
                    item.result = guard(owner, steps, not affinity.is_bound)
                except (Exception, GivenUp) as error:
                    item.result = error
                finally:
                    AFFINITY.reset(token)
                    leave(slot)
                if watchdog.was_slow:
                    item.planner.slow.add(item.body.size)
                if time.monotonic() > pause_at:
                    await asyncio.sleep(0)
                    pause_at = time.monotonic() + BUDGET_S
            running = [pair for pair in running if pair[0].result is None]

    def _to_result(self, item: Planning | Exception) -> Prepared:
        if not isinstance(item, Planning):
            return item
        assert item.result is not None
        return self._to_acceptance(item, item.result) if isinstance(item.result, Plan) else item.result

    def _to_acceptance(self, item: Planning, plan: Plan) -> Acceptance:
        """The plan with the keys by which a duplicate is recognised in the commit."""
        incoming, spec = item.incoming, item.planner.spec
        planned = plan.message.as_maybe_sent() if incoming.maybe_sent else plan.message
        if incoming.notes:
            planned = replace(planned, trace=with_first_notes(planned.trace, incoming.notes))
        has_key = plan.key is not None and planned.state == "open" and not self._waits_for_reply
        if has_key and self._context.has_shared_keys(self._route):
            # The group decides who owns the key; the message is planned again when it is this node.
            planned = replace(planned, stage=KEY_PENDING, deliveries=(), made_messages=())
        return Acceptance(
            message=planned,
            key=plan.key,
            other_key=plan.other_key,
            is_by_value=item.planner.route.has_keys_by_value,
            ignores_spelling=item.planner.route.ignores_spelling,
            sender_key=None if incoming.once == plan.key else incoming.once,
            source_id=incoming.source_id,
            source_uid=item.message.uid,
            payload=item.payload,
            once_for=float(spec.once_for),
            duplicate=spec.duplicate,
            source=self._name,
            checkpoint=None if incoming.checkpoint is None else (self._name, incoming.checkpoint),
            position=incoming.position,
            version=plan.version,
            only_repeat=incoming.only_repeat,
            may_differ=incoming.may_differ,
        )

    def _build_message(self, incoming: Incoming, data: bytes, now: float) -> Message:
        """The message as the route sees it. Of the headers that begin with `esb-` only the hop count is kept."""
        headers, hops = Headers(), 0
        for name, value in incoming.headers.items():
            lowered = name.lower()
            if not lowered.startswith("esb-"):
                headers[lowered] = value
            elif lowered == HOPS_HEADER and value.isdecimal():
                hops = int(value[:4])
        if self._last_planner is not None and self._last_planner.route.passes_headers:
            properties = {name: incoming.about.get(field) for name, field in incoming.properties.items()}
            headers.update(header_forms(incoming.headers, incoming.header_types, properties))
        if "passed_request" in incoming.about:
            headers[REQUEST_HEADER] = str(incoming.about["passed_request"])
        if self._waits_for_reply and self._last_planner is not None and self._last_planner.route.reading.has_callers:
            headers[CALLER_HEADER] = (
                ONLY_READS if self._last_planner.route.reading.applies_to(incoming.about) else "true"
            )
        if hops:
            headers[HOPS_HEADER] = str(hops)
        if self._context.mark is not None:
            headers.update(self._context.mark.headers)
        return Message(
            uid=new_uid(now) if incoming.source_id is None else uid_of_source_id(self._route, incoming.source_id),
            route=self._route,
            accepted_at=now,
            body=data,
            raw=data,
            headers=headers,
            source={**incoming.about, **self._source_fields} if self._source_fields else incoming.about,
            media_type=_media_type(incoming),
            hops=hops,
            caller=incoming.caller,
        )


def _media_type(incoming: Incoming) -> str:
    """A tombstone deletes a key. Any sender can name its media type, so the source must confirm it."""
    media = incoming.media_type
    is_claimed = media.startswith(TOMBSTONE_TYPE) and incoming.about.get("tombstone") is not True
    return "application/octet-stream" if is_claimed else media
