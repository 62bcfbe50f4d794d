"""RabbitMQ queue to queue: persistent, confirmed, acknowledged after the confirm, many messages at once."""

import os

import uvloop
from faststream import AckPolicy, FastStream
from faststream.rabbit import Channel, RabbitBroker, RabbitMessage, RabbitQueue
from orders import encode, parse

broker = RabbitBroker(
    os.environ["BROKER"], default_channel=Channel(prefetch_count=1000), apply_types=False, logger=None
)


async def as_it_is(message: RabbitMessage) -> RabbitMessage:
    return message


@broker.subscriber(RabbitQueue("orders", declare=False), ack_policy=AckPolicy.NACK_ON_ERROR, decoder=as_it_is)
async def route(message: RabbitMessage) -> None:
    order = parse(message.body)
    await broker.publish(
        encode(order), order.queue(), persist=True, content_type="application/json", message_id=message.message_id
    )


if __name__ == "__main__":
    uvloop.run(FastStream(broker, logger=None).run())
