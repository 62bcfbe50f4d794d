"""Sends the replies of the source `amqp` to the queues that the requests name in `reply_to`."""

import asyncio
from contextlib import aclosing, suppress
from typing import Final

from esb_plugins.adapters.amqp.client import ConnectionEnded, MessageReturned, ReceivedMessage, publish_frame
from esb_plugins.adapters.amqp.connection import (
    MESSAGE_ERROR_CODES,
    ConnectionOptions,
    delivery_error,
    shared_client,
    translate_setup_errors,
)
from esb_plugins.adapters.amqp.properties import Properties, TooLong, encode_content_header, encode_short_string
from esb_plugins.adapters.broker_replies import RETRY_DELAY_S, STATUS_HEADER, ReplyingAccept, ReplyRefused

from esb import Accept, Consumer, Context, DeliveryError, Incoming, Reply

_PROBE: Final = Incoming(body=b"", about={"reply_to": "", "correlation_id": "", "message_id": ""})
"""A request whose reply reaches no queue."""


class ReplyingSource:
    """Runs a consumer, and publishes the reply to each of its requests.

    Replies go over a connection of their own, because a broker ends the one on which it refuses a message."""

    def __init__(self, consumer: Consumer[ReceivedMessage], options: ConnectionOptions, context: Context) -> None:
        self._consumer = consumer
        self._options = options
        self._context = context
        self._connection = shared_client(options, context)

    async def run(self, accept: Accept, /) -> None:
        """Consumes requests and replies to them until it is cancelled."""
        async with aclosing(self._connection):
            await self._wait_out_alarm()
            replying = ReplyingAccept(
                accept, self._send_reply, self._context, subject="amqp", report_wait=self._consumer.report_wait
            )
            await self._consumer.run(replying)

    async def _wait_out_alarm(self) -> None:
        """Waits while the broker has an alarm for memory or disk, and so takes no replies.

        Requests that are taken during an alarm would return at each restart. The broker shows an alarm only by holding
        up a message with a body, so a probe is sent. The consumer reports any other failure."""
        reason = "the source takes no requests, because the broker takes no replies: an alarm for memory or disk"
        report_timer = asyncio.get_running_loop().call_later(RETRY_DELAY_S, self._context.health, "degraded", reason)
        try:
            with suppress(DeliveryError, ReplyRefused):
                await self._send_reply(_PROBE, Reply(body=b"probe"))
        finally:
            report_timer.cancel()

    async def _send_reply(self, request: Incoming, reply: Reply) -> None:
        """Publishes a reply, and returns when the broker has confirmed it. Raises ReplyRefused or DeliveryError.

        The wait has no time limit: a reply that an alarm holds up arrives later, so a second attempt would double it.
        Heartbeats end a connection whose broker is silent."""
        method, header = _encode_reply(request, reply)
        client = await self._connection.get()
        if len(header) > client.max_payload_bytes:
            raise ReplyRefused(f"its headers have {len(header)} bytes, the broker takes {client.max_payload_bytes}")
        async with translate_setup_errors(self._options.url, self._context):
            await client.wait_writable()
        confirms = client.publish([(method, header, reply.body, "")])
        await confirms.complete
        failure = confirms.outcomes[0]
        if isinstance(failure, ConnectionEnded) and failure.code not in MESSAGE_ERROR_CODES:
            raise delivery_error(failure, self._options.url)
        if isinstance(failure, ConnectionEnded):
            raise ReplyRefused(str(failure))
        if failure is not None:
            raise ReplyRefused(
                f"the queue of the caller {'is gone' if isinstance(failure, MessageReturned) else 'has not taken it'}"
            )


def _encode_reply(request: Incoming, reply: Reply) -> tuple[bytes, bytes]:
    """Returns the method frame and the content header of a reply. Raises ReplyRefused."""
    about = request.about
    headers = {name: text for name, text in reply.headers.items() if ":" not in name}  # others are for SOAP
    properties = Properties(
        content_type=reply.media_type,
        content_encoding=headers.get("content-encoding", ""),
        headers={**headers, STATUS_HEADER: str(reply.status)},
        delivery_mode=2,
        correlation_id=about["correlation_id"] or about["message_id"],
        correlation_data=bytes.fromhex(about.get("correlation_data", "")),
    )
    try:
        method = publish_frame(encode_short_string("exchange", ""), encode_short_string("reply_to", about["reply_to"]))
        return method, encode_content_header(len(reply.body), properties)
    except TooLong as error:
        raise ReplyRefused(str(error)) from error
