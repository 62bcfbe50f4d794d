"""The source `kafka`: reads a topic as a member of a group, and commits an offset after its record is stored."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from esb_plugins.adapters.kafka.options import NEEDS, Connection, KafkaSource, check_source, warnings_of
from esb_plugins.adapters.kafka.peers import source_peer

from esb import Component, Consumer, Context, Lag, Location, Reach, Sample, Seek


@asynccontextmanager
async def _open(options: KafkaSource, context: Context) -> AsyncIterator[Consumer[Any]]:
    from esb_plugins.adapters.kafka.member import open_member
    from esb_plugins.adapters.kafka.partitions import Watch

    watch = Watch(context)
    consumer: Consumer[Any] = Consumer(
        context, lambda: open_member(options, context, watch, consumer.flush), options.topic
    )
    yield consumer


async def _probe(options: KafkaSource, context: Context) -> str:
    found = await _lag(options, context)
    return f'{options.brokers} has the topic "{options.topic}"; records that wait: {found.messages}'


async def _lag(options: KafkaSource, context: Context) -> Lag:
    from esb_plugins.adapters.kafka.group import lag

    return await lag(options, context)


async def _seek(options: KafkaSource, context: Context, wanted: Seek) -> Mapping[str, int]:
    from esb_plugins.adapters.kafka.group import seek

    return await seek(options, context, wanted)


def _locations(options: KafkaSource) -> list[Location]:
    """Of a regular expression only the fixed beginning is compared."""
    fixed = re.match(r"\^((?:[\w-]|\\\.)*)", options.topic)
    topic = options.topic if fixed is None else fixed[1].replace("\\", "") + "*"
    return [Location(broker, topic) for broker in options.brokers.split(",")]


SOURCE = Component(
    kind="source",
    name="kafka",
    about="Reads a Kafka topic in a consumer group, and commits each offset when its record is stored",
    options=KafkaSource,
    main="brokers",
    source_fields=lambda options: ["topic", "partition", "offset", "key", "tombstone", "timestamp"],
    calls=Connection.calls,
    open=_open,
    trusted=True,
    traits=lambda options: ["login"],
    needs=NEEDS,
    check=check_source,
    warnings=warnings_of,
    reach=lambda options: Reach(),
    locations=_locations,
    exclusive_names=lambda options: [f"group {options.group} of topic {options.topic} at {options.brokers}"],
    probe=_probe,
    lag=_lag,
    seek=_seek,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        verdicts=("yes",),
        source_peer=source_peer,
    ),
    example='from = { kafka = "kafka.example.org:9092", topic = "orders", group = "esb", start = "earliest" }',
)
