"""Declares the sources and targets. The library is imported when the first of them is opened."""

from functools import partial
from typing import Final

from esb_plugins.adapters.aws import (
    eventbridge_source,
    eventbridge_target,
    peers,
    s3_peer,
    s3_source,
    s3_target,
    sqs_source,
    sqs_target,
)
from esb_plugins.adapters.aws.options import place_of, remotes_of
from esb_plugins.adapters.aws.s3_objects import bucket_warnings, folder_of, probe_bucket
from esb_plugins.adapters.aws.sqs_queue import check_queue, is_fifo, probe_queue, queue_lag, queue_place
from esb_plugins.file_kit.target_rules import overwritten_key, path_pattern, path_warnings, waiting_order
from esb_plugins.file_kit.unpacking import file_fields
from msgspec.structs import replace

from esb import Component, Location, Reach, Sample

_NEEDS: Final = {"aiobotocore": "aws"}
_ACCESS: Final = ('region = "eu-central-1"', 'access_key = "secret:access"', 'secret_key = "secret:login"')
_HEAD: Final = (
    'esb = 2\n\n[defaults]\nowner = "integration@example.org"\n\n'
    '[secrets]\naccess = "file:secrets/access"\nlogin = "file:secrets/login"\n\n'
)
_SAMPLE: Final = Sample(
    body=b'{"id":"A-1"}', other=b'{"id":"A-2"}', media_type="application/json", secret=peers.SECRET, login="access"
)
_OBJECT_FIELDS: Final = ["path", "folder", "mtime", "bucket", "key", "content_type", "content_encoding", "left_out"]
_MESSAGE_FIELDS: Final = ["queue", "message_id", "group", "deduplication_id", "redelivered", "timestamp", "attributes"]
_EVENT_FIELDS: Final = ["queue", "id", "source", "detail_type", "time", "account", "region", "resources", "replay_name"]
_BATCH_CONCURRENCY: Final = 40
"""Four requests of ten entries."""


def _source_example(*keys: str) -> str:
    source = ", ".join([*keys, *_ACCESS])
    return f'{_HEAD}[target.out]\nmemory = "out"\n\n[route.orders]\nfrom = {{ {source} }}\nto = ["out"]\n'


def _target_example(*keys: str) -> str:
    return _HEAD + "\n".join(["[target.orders]", *keys, *_ACCESS, ""])


def _queue_locations(options: sqs_source.QueueOptions | sqs_target.SqsTargetOptions) -> list[Location]:
    return [Location(options.endpoint or options.region or "aws", options.queue)]


SQS_SOURCE: Final = Component(
    kind="source",
    name="sqs",
    about="Reads a queue of Amazon SQS, and deletes each message when it is stored",
    options=sqs_source.SqsSourceOptions,
    locations=_queue_locations,
    main="queue",
    source_fields=lambda options: _MESSAGE_FIELDS,
    calls=lambda options, context: remotes_of(queue_place(options.queue, options), options),
    open=sqs_source.open_source,
    trusted=True,
    needs=_NEEDS,
    reach=Reach.nothing,
    check=lambda options: check_queue("queue", options.queue, options),
    probe=lambda options, context: probe_queue(options.queue, options, context),
    lag=lambda options, context: queue_lag(options.queue, options, context),
    key=lambda options: 'source.?group.orValue("")' if is_fifo(options.queue) else None,
    single_node=lambda options: is_fifo(options.queue),
    traits=lambda options: ["ordered"] if is_fifo(options.queue) else [],
    shares=lambda options: not is_fifo(options.queue),
    source_id_lifetime=lambda options: sqs_source.ID_LIFETIME_S,
    sample=replace(_SAMPLE, source_peer=peers.sqs_source_peer),
    example=_source_example('sqs = "orders"'),
)
SQS_TARGET: Final = Component(
    kind="target",
    name="sqs",
    about="Sends to a queue of Amazon SQS, standard or FIFO",
    options=sqs_target.SqsTargetOptions,
    locations=_queue_locations,
    main="queue",
    calls=lambda options, context: remotes_of(queue_place(options.queue, options), options),
    open=sqs_target.open_target,
    trusted=True,
    needs=_NEEDS,
    reach=Reach.nothing,
    concurrency=_BATCH_CONCURRENCY,
    order_by=lambda options: options.group if is_fifo(options.queue) else None,
    key_option=lambda options: "group" if is_fifo(options.queue) else None,
    traits=lambda options: ["broker"],
    check=sqs_target.check_options,
    probe=lambda options, context: probe_queue(options.queue, options, context),
    responds=lambda options: "no",
    idempotent="by id",
    sample=replace(_SAMPLE, target_peer=peers.sqs_target_peer),
    example=_target_example('sqs = "orders"', 'id_header = "esb-delivery-id"'),
)
EVENTBRIDGE_SOURCE: Final = replace(
    SQS_SOURCE,
    name="eventbridge",
    source_fields=lambda options: _EVENT_FIELDS,
    about="Reads the events that a rule of Amazon EventBridge puts into a queue of SQS",
    options=sqs_source.QueueOptions,
    open=partial(sqs_source.open_queue_source, convert=eventbridge_source.to_incoming),
    sample=replace(_SAMPLE, source_peer=partial(peers.sqs_source_peer, wrap=peers.as_event)),
    example=_source_example('eventbridge = "order-events"'),
)
EVENTBRIDGE_TARGET: Final = Component(
    kind="target",
    name="eventbridge",
    about="Puts each delivery as an event on a bus of Amazon EventBridge",
    options=eventbridge_target.EventBridgeOptions,
    locations=lambda options: (),  # the rules of the bus choose the queue
    main="bus",
    calls=lambda options, context: remotes_of(place_of("events", options), options),
    open=eventbridge_target.open_target,
    trusted=True,
    needs=_NEEDS,
    reach=Reach.nothing,
    concurrency=_BATCH_CONCURRENCY,
    check=eventbridge_target.check_options,
    probe=eventbridge_target.probe,
    responds=lambda options: "no",
    idempotent="by id",
    sample=replace(
        _SAMPLE, target_peer=peers.eventbridge_target_peer, moves=("yes", "no", "later", "silence", "close", "late")
    ),
    example=_target_example('eventbridge = "default"', 'source = "org.example.shop"', 'detail_type = "order created"'),
)
S3_SOURCE: Final = Component(
    kind="source",
    name="s3",
    about="Fetches objects from a folder in a bucket of Amazon S3 or a compatible store",
    options=s3_source.S3SourceOptions,
    locations=lambda options: Location.of_files(
        options.endpoint or "aws", folder_of(options), options.match, options.recursive
    ),
    main="url",
    own_braces=("done", "bad"),
    source_fields=lambda options: [*file_fields(options.unpack), *_OBJECT_FIELDS],
    calls=s3_source.calls,
    open=s3_source.open_source,
    trusted=True,
    needs=_NEEDS,
    reach=Reach.nothing,
    check=s3_source.check_options,
    warnings=bucket_warnings,
    exclusive_names=s3_source.exclusive_names,
    probe=s3_source.probe,
    traits=lambda options: ["polls", "runs at open"] if options.notifications is None else [],
    rereads=lambda options: options.after == "leave",
    real_location=s3_source.real_location,
    placement="one node",
    sample=replace(_SAMPLE, source_peer=s3_peer.source_peer),
    example=_source_example('s3 = "s3://shop/orders"', 'match = "*.json"'),
)
S3_TARGET: Final = Component(
    kind="target",
    name="s3",
    about="Writes each delivery as an object into a bucket of Amazon S3 or a compatible store",
    options=s3_target.S3TargetOptions,
    locations=lambda options: Location.of_files(
        options.endpoint or "aws", folder_of(options), path_pattern(options.url, options.name)
    ),
    main="url",
    calls=lambda options, context: remotes_of(place_of("s3", options), options),
    open=s3_target.open_target,
    trusted=True,
    needs=_NEEDS,
    reach=Reach.nothing,
    check=s3_target.check_options,
    warnings=lambda options: [*bucket_warnings(options), *path_warnings(options.url, options)],
    probe=probe_bucket,
    responds=lambda options: "no",
    idempotent="by id",
    order_by=lambda options: waiting_order(options.url, options),
    overwrites=lambda options: overwritten_key(options.url, options),
    sample=replace(_SAMPLE, target_peer=s3_peer.target_peer, moves=("yes", "no", "later", "silence", "close", "late")),
    example=_target_example('s3 = "s3://shop/archive"', 'name = "{message.id}.json"'),
)

SOURCES: Final = (EVENTBRIDGE_SOURCE, S3_SOURCE, SQS_SOURCE)
TARGETS: Final = (EVENTBRIDGE_TARGET, S3_TARGET, SQS_TARGET)
