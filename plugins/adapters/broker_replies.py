"""Sends a route's replies to requests that came through a broker. The adapters for brokers share this code."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec
from esb_plugins.adapters.outcomes import result_or_raise

from esb import Accept, Accepted, Closing, Context, DeliveryError, Incoming, Invalid, MessageError, Reply

STATUS_HEADER: Final = "esb_status"
"""The HTTP status of a route's reply. JMS allows no hyphen in the name of a property."""
RETRY_DELAY_S: Final = 1.0
"""The pause between two attempts to send a reply, and the time after which a reply is reported as waiting."""
_REPLY_ADDRESS: Final = re.compile(r"""\{\s*source(\.|\[["'])(reply_to|response_topic)(["']\])?\s*\}""")


class ReplyRefused(Exception):
    """The broker has refused a reply. It is not repeated, because that would only hold up the other requests."""


def is_reply_address(template: str | None) -> bool:
    """Whether a target's template is the address that the sender of a request has named for its reply."""
    return _REPLY_ADDRESS.fullmatch(template or "") is not None


def sends_replies(context: Context) -> bool:
    """Whether the source must send replies: its route has a `reply` that is more than the confirmation of storing."""
    return context.reply is not None and not context.reply.endswith(" after stored")


def _reply_for(request: Incoming, outcome: Accepted | Exception) -> Reply | None:
    """Returns the reply for the outcome of a request, or None if the source submits the request again."""
    if isinstance(outcome, Accepted):
        return outcome.reply or Reply(status=422, body=msgspec.json.encode({"id": outcome.id, "state": "refused"}))
    if isinstance(outcome, MessageError) and request.can_reject:
        body = msgspec.json.encode({"state": "refused", "code": outcome.code, "reason": str(outcome)})
        return Reply(status=outcome.status if isinstance(outcome, Invalid) else 422, body=body)
    return None


class ReplyingAccept:
    """An `accept` that also replies to each message with `source.reply_to`. `send` raises ReplyRefused, or a
    DeliveryError when the broker is lost. The reply then waits, as a message without room does: a new connection would
    return the whole window to its queue. `report_wait` gets the reason, and "" when the reply has gone."""

    def __init__(
        self,
        accept: Accept,
        send: Callable[[Incoming, Reply], Awaitable[None]],
        context: Context,
        subject: str,
        report_wait: Callable[[str], None],
    ) -> None:
        self._accept = accept
        self._send = send
        self._context = context
        self._report_wait = report_wait
        self._obstacle = ""
        self._log = context.logger(subject)

    async def __call__(self, message: Incoming, /) -> Accepted:
        [outcome] = await self.many([message])
        return result_or_raise(outcome)

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        """Accepts the messages, sends a reply for each request among them, and returns their outcomes.

        The replies go one by one, so that a refusal of one does not hide the outcome of the others. When the source
        stops meanwhile, the requests without a reply have an error as their result. They come again as duplicates, and
        get their stored replies.
        """
        outcomes = list(await self._accept.many(messages))
        failure: Closing | None = None
        for place, (message, outcome) in enumerate(zip(messages, outcomes, strict=True)):
            if not message.about["reply_to"]:
                continue
            reply = _reply_for(message, outcome)
            if reply is None:
                continue
            try:
                if failure is None:
                    await self.send(message, reply)
            except ReplyRefused as error:
                self._log_unsent(outcome, error)
            except Closing as error:
                failure = error
            if failure is not None and message.source_id is None:  # each return to the queue would run the route again
                self._log_unsent(outcome, failure)
            else:
                outcomes[place] = failure or outcome
        return outcomes

    async def send(self, request: Incoming, reply: Reply) -> None:
        """Sends a reply, and tries again until the broker has it.

        Raises ReplyRefused, and Closing when the source stops first.
        """
        self._obstacle = "the broker does not confirm it, as during an alarm for memory or disk"
        is_reported = False
        sending = asyncio.ensure_future(self._send_until_taken(request, reply))
        try:
            while not (await asyncio.wait([sending], timeout=RETRY_DELAY_S))[0]:
                if self._context.stopping:
                    raise Closing(f"the source stops while a reply waits: {self._obstacle}")
                is_reported = True
                self._report_wait(f"a reply waits: {self._obstacle}")
        finally:
            sending.cancel()
        if is_reported:
            self._report_wait("")
        sending.result()

    async def _send_until_taken(self, request: Incoming, reply: Reply) -> None:
        while True:
            try:
                return await self._send(request, reply)
            except DeliveryError as error:
                self._obstacle = str(error)
            await asyncio.sleep(RETRY_DELAY_S)

    def _log_unsent(self, outcome: Accepted | Exception, error: Exception) -> None:
        request = outcome.id if isinstance(outcome, Accepted) else "a refused request"
        self._log.warning("M781 the reply to %s was not sent: %s", request, error)
