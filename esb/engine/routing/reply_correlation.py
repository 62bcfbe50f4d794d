"""Builds the replies for senders that wait for the outcome of their message, and passes them to their requests."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from esb.clock import Clock
from esb.config.specs.components import ReplySpec
from esb.engine.store.outbox.rows import HELD_STATES, unpack_response
from esb.engine.store.records import AWAITED_KINDS, MessageKind, NewDelivery, NewMessage
from esb.engine.store.staged.stages import StageProgress
from esb.errors import Invalid
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY
from esb.message.refusal_words import for_sender
from esb.plugin.remote_steps import Answer, requested_route
from esb.plugin.targets import Receipt, Reply

_json = msgspec.json.Encoder().encode
_encode_reply = msgspec.msgpack.Encoder().encode


def encode_reply(reply: Reply) -> bytes:
    """Encodes a reply for the idempotency store."""
    return _encode_reply(reply)


def decode_reply(answer: bytes) -> Reply:
    """Decodes a stored reply."""
    return unpack_response(answer, Reply)


def delivered_reply(spec: ReplySpec, uid: str, receipt: Receipt | None) -> Reply:
    """The reply after a successful delivery: the target's own one for `from`, else the configured status."""
    if spec.kind == "from" and receipt is not None and receipt.reply is not None:
        return receipt.reply
    return Reply(status=spec.status, body=_json({"id": uid, "state": "delivered"}))


def failed_reply(uid: str, state: str, reason: str) -> Reply:
    """The reply when the message will not be delivered: 502 with the id.

    After any other 5xx senders would repeat the message. The words of a target are left out: they are not for the
    sender."""
    problem = {"type": "urn:esb:D460", "title": "not delivered", "status": 502, "code": "D460"}
    body = _json({**problem, "id": uid, "state": state, "detail": for_sender(reason)[:200]})
    return Reply(status=502, body=body, media_type="application/problem+json")


def is_failed_reply(reply: Reply) -> bool:
    """Whether a reply is one of `failed_reply`, and not the 502 of a target."""
    return reply.body.startswith(b'{"type":"urn:esb:D460"')


def invalid_value_reply(uid: str, part: str) -> Reply:
    """The reply to a request that has failed because this part of it has an invalid value: 400 with the id."""
    problem = {"type": "urn:esb:D463", "title": "invalid value", "status": 400, "code": "D463"}
    body = _json({**problem, "id": uid, "detail": f"{part} has a value that is not valid"})
    return Reply(status=400, body=body, media_type="application/problem+json")


def refusal_answer(refusal: Invalid) -> Answer:
    """Builds the error response for a message that `reply N` refuses after its commit. It has the fields of a refusal
    before the commit.
    """
    code = refusal.code
    status = refusal.status
    title = "the message is refused"
    errors = []
    for error in refusal.errors:
        fields = {"code": error.code, "message": for_sender(error.message)}
        if error.place:
            fields["path"] = error.place
        errors.append(fields)
    problem = {"type": f"urn:esb:{code}", "title": title, "status": status, "code": code}
    body = _json({**problem, "detail": for_sender(str(refusal)), "errors": errors})
    return Answer(status=status, body=body, media_type="application/problem+json", reason=title)


def unanswered_reply(uid: str, status: int, **fields: str) -> Reply:
    """The reply to a request that only reads and got no result: 503, or 504 when the time is over."""
    code, title = ("D461", "not available") if status == 503 else ("D462", "no result in time")
    body = _json({"type": f"urn:esb:{code}", "title": title, "status": status, "code": code, "id": uid, **fields})
    return Reply(status=status, body=body, media_type="application/problem+json", headers={"retry-after": "5"})


def gateway_timeout_reply(uid: str, *, is_unsent: bool = False) -> Reply:
    """The 504 that replaces `open_reply` for a request that is passed on.

    Its caller knows only the backend, and would take a 202 for the backend's success. The reply invites no retry, but
    says whether the backend may have the request."""
    outcome = "not delivered" if is_unsent else "unknown"
    return replace(unanswered_reply(uid, status=504, outcome=outcome), headers=open_reply(uid).headers)


def reply_to_held(uid: str, reply: Reply, invalid: str) -> Reply:
    """The reply to a request that only reads, and has expired instead of being held.

    It is 400 if the part `invalid` of the request has caused a 502. A `failed_reply` gets the state "expired", and any
    other reply stays as it is.
    """
    if invalid and reply.status == 502:
        return invalid_value_reply(uid, invalid)
    if not is_failed_reply(reply):
        return reply
    return replace(reply, body=_json({**msgspec.json.decode(reply.body), "state": "expired"}))


def failed_reply_for(uid: str, why: str) -> Reply:
    """Builds the 502 reply for an undelivered message from a text of the form `STATE: reason`."""
    state, _, reason = why.partition(": ")
    return failed_reply(uid, state, reason)


def answer_reply(uid: str, answer: Answer) -> Reply:
    """Converts the answer of a step or another route into the sender's reply. One without a status gives 502."""
    if not answer.status:
        return failed_reply_for(uid, answer.reason)
    return Reply(status=answer.status, body=answer.body, headers=answer.headers, media_type=answer.media_type)


def final_reply(uid: str, state: str, reason: str) -> Reply:
    """The reply for a message that has ended: 200 for success, else 502 with the id."""
    if state in ("done", "dropped", "split", "gathered"):
        return Reply(status=200, body=_json({"id": uid, "state": state}))
    return failed_reply(uid, state, reason)


def limit_deliveries(spec: ReplySpec, accepted_at: float, deliveries: Sequence[NewDelivery]) -> Sequence[NewDelivery]:
    """Lets the delivery that the sender waits for expire with the reply's timeout.

    Nothing changes for a route that also delivers late."""
    return expire_awaited(spec, accepted_at + spec.timeout, deliveries)


def expire_awaited(spec: ReplySpec, deadline: float | None, deliveries: Sequence[NewDelivery]) -> Sequence[NewDelivery]:
    """Lets the awaited delivery expire at the end of the wait, unless its route also delivers late."""
    if spec.kind != "from" or spec.late == "deliver" or deadline is None:
        return deliveries
    return [
        replace(delivery, expires=min(deadline, delivery.expires or deadline))
        if is_awaited(spec, delivery)
        else delivery
        for delivery in deliveries
    ]


def is_awaited(spec: ReplySpec, delivery: NewDelivery) -> bool:
    """Whether the reply is the response of this delivery, or is made of it by a route."""
    route = delivery.values.get(RESPONSE_ROUTE_KEY)
    return delivery.target == spec.target or (route is not None and route == requested_route(spec.target or ""))


def limit_made_messages(
    spec: ReplySpec, accepted_at: float, made_messages: Sequence[NewMessage]
) -> Sequence[NewMessage]:
    """Returns the messages that were derived from a message, with the reply's timeout as the expiry of each delivery
    that the sender waits for. Copies stay as they are.
    """
    if spec.kind != "from" or spec.late == "deliver":
        return made_messages
    limited = []
    for message in made_messages:
        if message.made == "tap":
            limited.append(message)
            continue
        deliveries = limit_deliveries(spec, accepted_at, message.deliveries)
        children = limit_made_messages(spec, accepted_at, message.made_messages)
        limited.append(replace(message, deliveries=deliveries, made_messages=children))
    return limited


def immediate_reply(
    spec: ReplySpec, uid: str, planned: NewMessage | StageProgress, made_messages: Sequence[NewMessage]
) -> Reply | None:
    """The reply that is known as soon as a message is planned.

    Returns None while the reply may still come, also from one of the `made_messages`."""
    descendants = list(_descendants(made_messages))
    if spec.kind == "from" and planned.state in ("open", "done"):
        held = next((message for message in descendants if message.state in HELD_STATES), None)
        targets = {delivery.target for message in descendants for delivery in message.deliveries}
        if any(message.stage for message in descendants) or spec.target in targets:
            return None
        if held is not None and requested_route(spec.target or "") in (None, held.route):
            return failed_reply(uid, held.state, held.reason)
        if requested_route(spec.target or "") is not None:
            return None
    will_respond = spec.kind == "from" and any(delivery.target == spec.target for delivery in planned.deliveries)
    if will_respond or (planned.state == "open" and planned.deliveries):
        return None
    return final_reply(uid, planned.state, planned.reason)


def _descendants(messages: Sequence[NewMessage]) -> Iterator[NewMessage]:
    """Yields these messages and all that were made of them, except copies and calls, which give no reply."""
    for message in messages:
        if message.made not in ("tap", "call"):
            yield message
            yield from _descendants(message.made_messages)


def open_reply(uid: str) -> Reply:
    """The reply when the time is over and the outcome is not known: 202 with the URL of the message's state."""
    return Reply(status=202, body=_json({"id": uid, "state": "open"}), headers={"location": f"/messages/{uid}"})


def accepted_reply(uid: str) -> Reply:
    """The reply when the message is stored and its route has made no reply: 202 with the URL of its state."""
    return Reply(status=202, body=_json({"id": uid, "state": "accepted"}), headers={"location": f"/messages/{uid}"})


class PendingReplies:
    """The waiting requests of senders, by message id. Several may wait for one message when a sender repeats it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._waiting: dict[str, list[asyncio.Future[Reply]]] = {}

    @contextmanager
    def expect(self, uid: str) -> Iterator[asyncio.Future[Reply]]:
        """Registers a waiting request for the time of the block, and yields the future that `resolve` completes."""
        future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(uid, []).append(future)
        try:
            yield future
        finally:
            self._waiting[uid].remove(future)
            if not self._waiting[uid]:
                del self._waiting[uid]

    async def wait(self, future: asyncio.Future[Reply], uid: str, seconds: float) -> Reply:
        """Waits for the reply. Returns 202 when the time is over first."""
        timer: asyncio.Future[Any] = asyncio.ensure_future(self._clock.sleep(seconds))
        answer: asyncio.Future[Any] = future
        try:
            await asyncio.wait({answer, timer}, return_when=asyncio.FIRST_COMPLETED)
            return future.result() if future.done() else open_reply(uid)
        finally:
            timer.cancel()

    @staticmethod
    def duplicate_reply(uid: str, state: str) -> Reply:
        """The reply to a repeated message whose first copy is stored. An unmatched message counts as accepted."""
        if state == "unmatched":
            return Reply(status=202, body=_json({"id": uid, "state": state}), headers={"location": f"/messages/{uid}"})
        return final_reply(uid, state, reason="")

    def is_awaited(self, uid: str) -> bool:
        """Whether a request still waits for this message."""
        return any(not future.done() for future in self._waiting.get(uid, ()))

    def resolve(self, uid: str, reply: Reply) -> None:
        """Passes the reply to every request that waits for this message."""
        for future in self._waiting.get(uid, ()):
            if not future.done():
                future.set_result(reply)

    def on_outcome(
        self, routes: Mapping[str, ReplySpec], row: SettledDelivery, reply: Reply | None, state: str, *, is_parked: bool
    ) -> None:
        """Replies to the waiting sender if this committed outcome of a delivery decides its reply.

        That is so when the awaited target has the message, when all targets have it, or when a delivery is dead.
        A parked delivery ends the wait as the timeout would. `state` is that of the message."""
        spec = reply_spec_for(routes, row)
        if spec is None:
            return
        if reply is not None and (spec.target is not None or reply.status == 502 or state == "done"):
            self.resolve(row.uid, reply)
        elif state != "open":
            self.resolve(row.uid, final_reply(row.uid, state, reason=""))
        elif is_parked:
            self.resolve(row.uid, open_reply(row.uid))


class Senders:
    """Tells the store which reply the senders of each route wait for, and encodes it.

    The store uses it when a reply comes from a message that was derived from the sender's.
    """

    def __init__(self, routes: Mapping[str, ReplySpec]) -> None:
        self._routes = dict(routes)  # a copy, since the store reads it from its own thread

    def has_waiting(self) -> bool:
        """Whether senders of any route wait for a reply."""
        return any(spec.kind == "from" for spec in self._routes.values())

    def reply_spec(self, route: str) -> ReplySpec | None:
        """The reply that a route's sender waits for; None unless it comes from a target or a route."""
        spec = self._routes.get(route)
        return None if spec is None or spec.kind != "from" else spec

    def encode_reply(self, uid: str, answer: Answer) -> bytes:
        """Encodes an answer as the reply to a sender."""
        return encode_reply(answer_reply(uid, answer))


class SettledDelivery(Protocol):
    """A delivery with a committed outcome."""

    uid: str
    made: MessageKind
    route: str
    target: str


def reply_spec_for(routes: Mapping[str, ReplySpec], row: SettledDelivery) -> ReplySpec | None:
    """The reply that a delivery may decide; None when no sender waits for it.

    A delivery of a message that was made of another one also counts for the sender of the original."""
    if row.made in AWAITED_KINDS:
        for awaited in routes.values():
            if awaited.kind == "from" and awaited.target == row.target:
                return awaited
    spec = routes.get(row.route)
    return spec if spec is not None and spec.kind != "stored" and spec.target in (None, row.target) else None
