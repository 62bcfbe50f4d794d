"""The source `kafka`: reads a topic as a member of a group, and commits an offset after its record is stored."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from esb_plugins.adapters.kafka.options import NEEDS, KafkaOptions, KafkaSource, check_source
from esb_plugins.adapters.kafka.peers import source_peer
from esb_plugins.adapters.kafka.records import KEY
from esb_plugins.adapters.start_time import start_warnings
lazy from esb_plugins.adapters.kafka.group import lag, seek
lazy from esb_plugins.adapters.kafka.member import make_consumer
lazy from esb_plugins.adapters.kafka.pattern import Topics

from esb import Component, Context, Lag, Leftover, Location, Reach, Sample, Seek, Source


@asynccontextmanager
async def _open(options: KafkaSource, context: Context) -> AsyncIterator[Source]:
    yield Topics(options, context) if options.is_pattern else make_consumer(options, context)


async def _probe(options: KafkaSource, context: Context) -> str:
    found = await _lag(options, context)
    if options.is_pattern:
        names = sorted({name.partition("/")[0] for name in found.partitions})
        return f"{options.brokers} has the topics: {', '.join(names) or 'none'}; records that wait: {found.messages}"
    return f'{options.brokers} has the topic "{options.topic}"; records that wait: {found.messages}'


async def _lag(options: KafkaSource, context: Context) -> Lag:
    return await (Topics(options, context).lag() if options.is_pattern else lag(options, context))


async def _seek(options: KafkaSource, context: Context, wanted: Seek) -> Mapping[str, int]:
    return await (Topics(options, context).seek(wanted) if options.is_pattern else seek(options, context, wanted))


def _locations(options: KafkaSource) -> list[Location]:
    return [Location(broker, options.topic) for broker in options.brokers.split(",")]


def _leftovers(options: KafkaSource) -> list[Leftover]:
    """Describes what stays at the brokers when the source is removed: the offsets of its group."""
    brokers = ",".join(sorted(broker.strip().lower() for broker in options.brokers.split(",")))
    position = f'the position of the group "{options.group}" in "{options.topic}"'
    note = (
        f"{position} stays until it expires, and its lag grows. "
        "To remove it, run kafka-consumer-groups --delete-offsets"
    )
    return [Leftover(brokers, (position,), note)]


SOURCE = Component(
    kind="source",
    name="kafka",
    about="Reads a Kafka topic in a consumer group, and commits each offset when its record is stored",
    options=KafkaSource,
    main="brokers",
    source_fields=lambda options: ["topic", "partition", "offset", "key", "tombstone", "timestamp"],
    key=lambda options: KEY,
    calls=KafkaOptions.calls,
    zone_warnings=start_warnings,
    open=_open,
    trusted=True,
    traits=lambda options: ["login", "partitions"],
    needs=NEEDS,
    check=check_source,
    reach=lambda options: Reach(),
    locations=_locations,
    leftovers=_leftovers,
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
