"""The reply to a request of the target. It is acknowledged only when its content has arrived."""

from __future__ import annotations

from contextlib import suppress

from esb_plugins.adapters.stomp.broker import BrokerOptions, ack_id, subscribe_headers
from esb_plugins.adapters.stomp.client import Client
from esb_plugins.adapters.stomp.content import CONVERSION, NO_BODY, WITHOUT_BODY, Unreadable, lacks_body, restore
from esb_plugins.adapters.stomp.frames import Frame, is_classic

from esb import Context, DeliveryError, MaybeSent


async def subscribe_to_reply(client: Client, queue: str, correlation_id: str) -> str:
    """Subscribes to the reply with this correlation id, and returns the id of the subscription.

    The selector lets workers and nodes share the queue. Raises Unauthorized or Unavailable.
    """
    selector = "JMSCorrelationID = '" + correlation_id.replace("'", "''") + "'"
    headers = {**subscribe_headers(client, "queue", queue), "ack": "client-individual", "selector": selector}
    return await client.subscribe(headers | (CONVERSION if is_classic(client.server) else {}), is_temporary=True)


async def receive_reply(client: Client, subscription: str, options: BrokerOptions, context: Context) -> Frame:
    """Waits for the reply, acknowledges it, and returns it.

    Raises MaybeSent when the connection ends, and for a reply without its content, which stays at the broker.
    """
    try:
        [frame] = await client.receive(subscription, 1)
        reply = restore(frame, client.server, options.max_body)
        if lacks_body(reply) and not options.accept_empty:
            if options.accept_empty is False or context.config_format.applies(WITHOUT_BODY):
                raise Unreadable(NO_BODY)
            context.config_format.note(WITHOUT_BODY, context.name)
    except DeliveryError as error:
        raise MaybeSent(f"{error}, before the reply", code="D484") from error
    except Unreadable as error:
        raise MaybeSent(f"the reply {error}. It stays at the broker", code="D570", is_answered=True) from error
    with suppress(DeliveryError, OSError):  # the reply is here, and a copy in the queue does no harm
        await client.acknowledge([ack_id(client, frame)])
    return reply
