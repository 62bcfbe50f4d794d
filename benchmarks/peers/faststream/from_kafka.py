"""Kafka topic to topics: idempotent with acks=all, and a commit after the confirm. Each partition has a consumer; with
BATCHES one consumer takes many records at once."""

import asyncio
import os

import uvloop
from faststream import AckPolicy, FastStream
from faststream.kafka import KafkaBroker, KafkaMessage
from orders import encode, parse

PREFIX = os.environ["PREFIX"]
IN_BATCHES = "BATCHES" in os.environ
broker = KafkaBroker(
    os.environ["BROKER"], acks="all", enable_idempotence=True, max_batch_size=500_000, apply_types=False, logger=None
)


async def as_it_is(message: KafkaMessage) -> KafkaMessage:
    return message


async def route(message: KafkaMessage) -> None:
    order = parse(message.body)
    await broker.publish(encode(order), PREFIX + order.queue())


async def route_batch(message: KafkaMessage) -> None:
    bodies: dict[str, list[bytes]] = {}
    for order in map(parse, message.body):
        bodies.setdefault(PREFIX + order.queue(), []).append(encode(order))
    await asyncio.gather(*(broker.publish_batch(*some, topic=topic) for topic, some in bodies.items()))


broker.subscriber(
    f"{PREFIX}orders",
    group_id=f"{PREFIX}peers",
    auto_offset_reset="earliest",
    ack_policy=AckPolicy.NACK_ON_ERROR,
    decoder=as_it_is,
    **({"batch": True, "max_records": 500} if IN_BATCHES else {"max_workers": 16}),
)(route_batch if IN_BATCHES else route)

if __name__ == "__main__":
    uvloop.run(FastStream(broker, logger=None).run())
