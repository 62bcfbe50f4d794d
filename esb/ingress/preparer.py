"""Admits and plans received messages. Nothing of them is on disk afterwards, except the files of large bodies."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from msgspec.structs import replace

from esb.errors import Closing, EsbError, Invalid, Refusal, StoreError
from esb.ingress.accept_spans import AcceptSpans
from esb.ingress.ingress_context import IngressContext
from esb.message.ids import new_uid, uid_of_source_id
from esb.message.message import HOPS_HEADER, Headers, Message
from esb.message.source_names import SOURCE_KEY, source_number
from esb.plugin.interfaces import Incoming
from esb.routing.planner import Plan, Planner
from esb.routing.step_runner import DecisionLog
from esb.store.cluster.cluster_keys import KEY_PENDING
from esb.store.records import Acceptance, NewBody
from esb.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.store.sqlite.inflight_journal import MAX_CRASHES

THREAD_DECODE_BYTES = 262_144
"""Larger bodies are decoded in a thread, so that the event loop goes on."""

PLANNED_IN_A_ROW = 8
"""Messages of a batch after which other tasks run: the store's writer needs the event loop between two commits."""

GIVEN_UP = "the source was given up, because it went on after its cancellation"

FindPlanner = Callable[[str], Planner | None]
Prepared = Acceptance | BaseException


class Preparer:
    """Prepares the messages of the source `name` for their commit. `find_planner` gives the planner of a route in the
    running configuration: one planner plans the whole of a message. With `waits_for_reply` the senders wait for more
    than the commit. `is_closed`: the source was given up."""

    def __init__(
        self,
        route: str,
        name: str,
        find_planner: FindPlanner,
        context: IngressContext,
        spans: AcceptSpans | None,
        waits_for_reply: bool,
    ) -> None:
        self._route = route
        self._owner = f"route {route}"
        self._name = name
        self._find_planner = find_planner
        self._last_planner = find_planner(route)
        self._context = context
        self._store = context.store
        self._spans = spans
        self._waits_for_reply = waits_for_reply
        self._source_fields = {SOURCE_KEY: name} if source_number(name, route) else {}
        self.is_closed = False

    async def prepare(self, incoming: Incoming, now: float) -> Acceptance:
        """Admits and plans a message. Raises Busy, Closing or StoreError when it cannot be accepted now, and a
        MessageError when it is refused for good."""
        planner, data = self._admit(incoming), incoming.body
        if type(data) is bytes and len(data) <= MAX_INLINE_BYTES and self._spans is None:
            begun = self._begin_plan(planner, incoming, _inline_body(data, incoming), data, now)
            return begun if isinstance(begun, Acceptance) else await begun
        body, data = await self._store_body(planner, incoming)
        try:
            planning = self._plan(planner, incoming, body, data, now)
            return await (planning if self._spans is None else self._spans.plan(incoming, planning))
        except BaseException:
            if body.file is not None:  # no row will name it, and a sender that tries again would fill the disk
                self._store.bodies.remove([body.file])
            raise

    async def prepare_all(self, messages: Sequence[Incoming], now: float) -> list[Prepared]:
        """Prepares messages: concurrently where that needs threads or files, else one after the other. An error is the
        result of its message."""
        if not self.plans_at_once(messages):
            return await asyncio.gather(*(self.prepare(item, now) for item in messages), return_exceptions=True)
        prepared: list[Prepared] = []
        planner = None  # that of an admitted message; nothing changes until another task runs
        for incoming in messages:
            if prepared and not len(prepared) % PLANNED_IN_A_ROW:
                await asyncio.sleep(0)
                planner = None
            try:
                if self._spans is not None or incoming.urgent:
                    prepared.append(await self.prepare(incoming, now))
                    continue
                planner, data = planner or self._admit(incoming), cast(bytes, incoming.body)
                begun = self._begin_plan(planner, incoming, _inline_body(data, incoming), data, now)
                prepared.append(begun if isinstance(begun, Acceptance) else await begun)
            except (Refusal, StoreError) as error:
                # There may be room again for the next message, which must not overtake this one.
                return prepared + [error] * (len(messages) - len(prepared))
            except Exception as error:
                prepared.append(error)
        return prepared

    def plans_at_once(self, messages: Sequence[Incoming]) -> bool:
        """Whether the running configuration plans these messages without a thread and without a file."""
        planner = self._find_planner(self._route)
        if planner is None or planner.route.blocking:
            return False
        return all(type(message.body) is bytes and len(message.body) <= MAX_INLINE_BYTES for message in messages)

    async def prepare_quarantined(self, incoming: Incoming, error: EsbError, now: float) -> Acceptance:
        """An invalid message that has no caller to reject it to: it needs attention."""
        body = replace(await self._store.write_body(incoming.body), media=incoming.media_type)
        message = self._build_message(incoming, await self._store.read_new_body(body), now)
        new = self._current_planner().end_with_error(message, body, "source", DecisionLog(), error)
        return Acceptance(message=new, claim=incoming.claim, source=self._name)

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

    async def _store_body(self, planner: Planner, incoming: Incoming) -> tuple[NewBody, bytes]:
        """Writes a large body to a file. Returns the body for its row, and the bytes unless planning ignores them."""
        received = incoming.body
        if type(received) is bytes and len(received) <= MAX_INLINE_BYTES:
            return _inline_body(received, incoming), received
        body = replace(await self._store.write_body(received), media=incoming.media_type)
        if body.data is not None:
            return body, body.data
        if isinstance(received, bytes):
            return body, received
        if planner.route.ignores_body:
            return body, b""
        return body, await self._store.read_new_body(body)

    async def _plan(self, planner: Planner, incoming: Incoming, body: NewBody, data: bytes, now: float) -> Acceptance:
        begun = self._begin_plan(planner, incoming, body, data, now)
        return begun if isinstance(begun, Acceptance) else await begun

    def _begin_plan(
        self, planner: Planner, incoming: Incoming, body: NewBody, data: bytes, now: float
    ) -> Acceptance | Awaitable[Acceptance]:
        """Plans a message. Where its steps block or its body is large, the result must be awaited: it is planned in a
        thread."""
        context = self._context
        message = self._build_message(incoming, data, now)
        payload = body.sha256 or incoming.sha256 or hashlib.sha256(data).digest()
        slot = self._enter_journal(incoming, payload)
        try:
            planner = context.choose_planner(planner, message, body.size)
            if planner.route.blocking or (body.size > THREAD_DECODE_BYTES and not planner.route.ignores_body):
                return self._plan_in_thread(planner, incoming, message, body, payload)
            may_refuse = context.can_reject and incoming.can_reject
            plan = context.watchdog.guard(self._owner, planner.plan, message, body, "source", may_refuse, incoming.once)
        finally:
            self._store.inflight.leave(slot)
        return self._to_acceptance(planner, plan, incoming, payload)

    async def _plan_in_thread(
        self, planner: Planner, incoming: Incoming, message: Message, body: NewBody, payload: bytes
    ) -> Acceptance:
        slot = self._enter_journal(incoming, payload)
        try:
            may_refuse = self._context.can_reject and incoming.can_reject
            plan = await self._context.watchdog.run_in_thread(
                self._owner, body.size, planner.plan, message, body, "source", may_refuse, incoming.once
            )
        finally:
            self._store.inflight.leave(slot)
        return self._to_acceptance(planner, plan, incoming, payload)

    def _enter_journal(self, incoming: Incoming, payload: bytes) -> int:
        """Records that a message is being planned, by its source message id or else its SHA-256, so that the next start
        knows if the process dies of it. Returns its slot. Raises Invalid when it has done so MAX_CRASHES times."""
        kind, key = ("body", payload) if incoming.claim is None else ("claim", incoming.claim)
        crashes = self._store.count_crashes(kind, key)
        if crashes >= MAX_CRASHES:
            raise Invalid(f"poison: the process died {crashes} times while this message was planned", code="M295")
        return self._store.inflight.enter(kind, key)

    def _to_acceptance(self, planner: Planner, plan: Plan, incoming: Incoming, payload: bytes) -> Acceptance:
        """The plan with the keys by which a duplicate is recognised in the commit."""
        planned = plan.message
        has_key = plan.key is not None and planned.state == "open" and not self._waits_for_reply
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
        headers, hops = Headers(), 0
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


def _inline_body(data: bytes, incoming: Incoming) -> NewBody:
    return NewBody(data=data, size=len(data), media=incoming.media_type)
