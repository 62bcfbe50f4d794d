"""The target `kafka`: writes records with an idempotent producer, and waits until all replicas in sync have them."""

from contextlib import AbstractAsyncContextManager, aclosing

from esb_plugins.adapters.kafka.options import NEEDS, KafkaOptions, KafkaTarget, check_target
from esb_plugins.adapters.kafka.peers import target_peer
from esb_plugins.cloudevents.bindings import data_builder
lazy from esb_plugins.adapters.kafka.cluster import open_cluster
lazy from esb_plugins.adapters.kafka.publisher import Publisher

from esb import Component, Context, Location, Reach, Sample, Target


def _open(options: KafkaTarget, context: Context) -> AbstractAsyncContextManager[Target]:
    return aclosing(Publisher(options, context))


async def _probe(options: KafkaTarget, context: Context) -> str:
    async with open_cluster(options, context) as cluster:
        if "{" in options.topic:
            await cluster.log_in()
            return f"{options.brokers} takes connections"
        topic = await cluster.describe(options.topic)
        return f'{options.brokers} has the topic "{topic.name}"; partitions: {topic.partitions}'


TARGET = Component(
    kind="target",
    name="kafka",
    about="Writes records to a Kafka topic, in the order of their key and confirmed by all replicas in sync",
    options=KafkaTarget,
    main="brokers",
    calls=KafkaOptions.calls,
    builds_request=lambda options: data_builder if options.cloudevents else None,
    open=_open,
    trusted=True,
    traits=lambda options: ["appends", "broker"] if options.cloudevents else ["appends", "broker", "rows"],
    needs=NEEDS,
    check=check_target,
    reach=lambda options: Reach(),
    locations=lambda options: [Location(broker, options.topic) for broker in options.brokers.split(",")],
    probe=_probe,
    responds=lambda options: "no",
    order_by=lambda options: options.key,
    key_option=lambda options: "key",
    idempotent="by id",
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        # After "close" the producer sends again by itself. A real broker knows the sequence number, and stores it once.
        moves=("yes", "no", "later", "silence", "late"),
        target_peer=target_peer,
    ),
    example='[target.events]\nkafka = "kafka.example.org:9092"\ntopic = "orders"\nkey = "{header[\'x-customer\']}"',
)
