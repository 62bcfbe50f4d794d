"""SQS and EventBridge against moto; S3 against SeaweedFS and moto."""

import asyncio
import io
import json
import random
import zipfile
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.aws.components import S3_SOURCE, S3_TARGET, SQS_SOURCE, SQS_TARGET
from msgspec.structs import replace
from support import amqp_bus
from support.aws_peers import configured, delivery, new_services, opened
from support.bus_process import BusProcess
from support.plugin_context import FakeAccept, running
from support.servers.moto import AwsServer, Moto
from support.waiting import prolong_fault, until

from esb import Rejected, Unauthorized, Unavailable

ERP = '[target.erp]\nmemory = "erp"\nconcurrency = 1\n'


def reading(server: AwsServer, place: str, to: str = "erp", kind: str = "sqs", steps: str = "", more: str = "") -> str:
    source = f'{kind} = "{place}", {server.access()}{more}'
    return f'[route.to-{to}]\nfrom = {{ {source} }}\ndo = [{steps}]\nto = ["{to}"]\n'


def target(moto: Moto, *keys: str) -> str:
    return "\n".join(["[target.out]", *keys, moto.access(separator="\n"), ""])


async def is_empty(moto: Moto, queue: str) -> bool:
    return not await moto.count(queue)


async def test_messages_pass_two_fifo_queues_in_order(moto: Moto, tmp_path: Path) -> None:
    first, second = await moto.new_queue(fifo=True), await moto.new_queue(fifo=True)
    bodies = [f"Müller {number}" for number in range(12)]
    await moto.send(first, *bodies, MessageGroupId="a")
    out = target(moto, f'sqs = "{moto.url(second)}"', 'group = "{source.group}"')
    text = moto.secrets(tmp_path) + ERP + out + reading(moto, first, "out") + reading(moto, second)
    async with amqp_bus.running(tmp_path, text) as (_, doubles):
        await until(lambda: len(doubles["erp"].bodies) == len(bodies))
        await until(lambda: is_empty(moto, second), pause=0.2)
    assert [body.decode() for body in doubles["erp"].bodies] == bodies
    assert await is_empty(moto, first)


async def test_a_message_that_a_fifo_queue_has_refused_is_not_taken_for_a_duplicate_later(moto: Moto) -> None:
    queue, order = await moto.new_queue(fifo=True), delivery(b"order")
    async with moto.client("sqs") as sqs, opened(SQS_TARGET, moto.endpoint, queue=moto.url(queue), group="a") as sender:
        await sqs.delete_queue(QueueUrl=moto.url(queue))
        with pytest.raises(Unavailable):
            await sender.deliver(order)
        await sqs.create_queue(QueueName=queue, Attributes={"FifoQueue": "true"})
        await sender.deliver(order)
    assert [item["Body"] for item in await moto.take(queue)] == ["order"]


async def test_a_delivery_that_was_sent_twice_is_stored_once(moto: Moto, tmp_path: Path) -> None:
    queue, repeated = await moto.new_queue(), delivery(b"same")
    async with opened(SQS_TARGET, moto.endpoint, queue=queue) as sender:
        await sender.deliver_many([repeated, repeated, delivery(b"same"), *(delivery(b"x") for _ in range(40))])
    assert (await SQS_SOURCE.lag(*configured(SQS_SOURCE, moto.endpoint, queue=queue))).messages == 43
    async with amqp_bus.running(tmp_path, moto.secrets(tmp_path) + ERP + reading(moto, queue)) as (_, doubles):
        await until(lambda: is_empty(moto, queue), pause=0.2)
        await moto.send(queue, "last")
        await until(lambda: b"last" in doubles["erp"].bodies)
    assert sorted(doubles["erp"].bodies) == [b"last", b"same", b"same", *[b"x"] * 40]


async def test_no_other_receiver_gets_a_message_that_waits_for_longer_than_the_visibility_timeout(moto: Moto) -> None:
    queue, accept = await moto.new_queue(visibility_s=3), FakeAccept()
    accept.hold = asyncio.Event()
    await moto.send(queue, "slow")
    async with opened(SQS_SOURCE, moto.endpoint, queue=queue) as source, running(source, accept):
        await accept.arrived.wait()
        await prolong_fault(3.5)
        assert await moto.take(queue) == []
        accept.hold.set()
        await until(lambda: is_empty(moto, queue), pause=0.2)
    assert [taken.body for taken in accept.taken] == [b"slow"]


async def test_an_event_passes_a_rule_and_a_queue(moto: Moto, tmp_path: Path) -> None:
    first, second = await moto.new_queue(), await moto.new_queue()
    async with moto.client("events") as events:
        await events.create_event_bus(Name=first)
        await events.put_rule(Name="orders", EventBusName=first, EventPattern='{"detail-type": ["order"]}')
        queue = {"Id": "1", "Arn": f"arn:aws:sqs:us-east-1:123456789012:{second}"}
        await events.put_targets(Rule="orders", EventBusName=first, Targets=[queue])
    await moto.send(first, '{"type": "other"}', '{"type": "order", "name": "Müller"}')
    out = target(moto, f'eventbridge = "{first}"', 'source = "org.example"', 'detail_type = "{body.type}"')
    routes = reading(moto, first, "out", steps='{ read = "json" }') + reading(moto, second, kind="eventbridge")
    async with amqp_bus.running(tmp_path, moto.secrets(tmp_path) + ERP + out + routes) as (_, doubles):
        await until(lambda: doubles["erp"].bodies)
    assert list(map(json.loads, doubles["erp"].bodies)) == [{"type": "order", "name": "Müller"}]


@pytest.fixture(params=[pytest.param(name, marks=getattr(pytest.mark, name)) for name in ("seaweedfs", "moto")])
def store(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


async def keys_of(s3: Any, bucket: str) -> list[str]:
    listed = (await s3.list_objects_v2(Bucket=bucket)).get("Contents", ())
    return sorted(item["Key"] for item in listed if not item["Key"].endswith("/"))


async def has_keys(s3: Any, bucket: str, keys: list[str]) -> bool:
    return await keys_of(s3, bucket) == keys


async def test_a_repeat_finds_its_object_and_another_delivery_replaces_it_only_on_request(store: AwsServer) -> None:
    bucket, name = await store.new_bucket(), {"name": "2026/a b+ü.txt"}
    url, first = f"s3://{bucket}/out", delivery(b"1", values=name, media_type="text/plain")
    async with opened(S3_TARGET, store.endpoint, url=url) as sender:
        for same in (first, replace(first, maybe_sent=True), delivery(b"1", values=name)):
            assert (await sender.deliver(same)).note == "out/2026/a b+ü.txt"
        with pytest.raises(Rejected, match="already exists"):
            await sender.deliver(delivery(b"2", values=name))
        corrected = replace(first, id=f"{first.id}.r1", content=b"3", earlier_digests=(sha256(b"1").hexdigest(),))
        await sender.deliver(replace(corrected, message_id=first.id))
    async with opened(S3_TARGET, store.endpoint, url=url, exists="number") as sender:
        second = delivery(b"1", values=name)
        for same in (second, replace(second, maybe_sent=True)):
            assert (await sender.deliver(same)).note == "out/2026/a b+ü-2.txt"
    async with opened(S3_TARGET, store.endpoint, url=url, exists="replace") as sender, store.client("s3") as s3:
        await sender.deliver(last := delivery(b"", values=name, media_type="text/plain"))
        found = await s3.head_object(Bucket=bucket, Key="out/2026/a b+ü.txt")
    assert (found["ContentLength"], found["ContentType"]) == (0, "text/plain")
    assert last.id in found["Metadata"].values()


@pytest.mark.soak(ci_step=2)
async def test_a_large_object_is_written_in_parts_and_read_as_a_file_and_no_parts_are_left(store: AwsServer) -> None:
    bucket, content, accept = await store.new_bucket(), random.Random(1).randbytes(9 << 20), FakeAccept()
    async with store.client("s3") as s3, opened(S3_TARGET, store.endpoint, url=f"s3://{bucket}") as sender:
        await s3.create_multipart_upload(Bucket=bucket, Key="large")  # as a killed process leaves it
        await sender.deliver(delivery(content, values={"name": "large"}, maybe_sent=True))
        assert (await s3.head_object(Bucket=bucket, Key="large"))["ETag"].endswith('-2"')
        assert not (await s3.list_multipart_uploads(Bucket=bucket)).get("Uploads")
        options = {"url": f"s3://{bucket}", "after": "delete", "settled": "0s"}
        async with opened(S3_SOURCE, store.endpoint, **options) as source, running(source, accept):
            await until(lambda: has_keys(s3, bucket, []), pause=0.2)
    [taken] = accept.taken
    assert (taken.body == content, isinstance(taken.incoming.body, Path)) == (True, True)
    assert taken.incoming.headers["esb-hops"] == "1"


@pytest.mark.soak(ci_step=2)
async def test_objects_move_to_done_or_with_their_reason_to_bad(store: AwsServer, tmp_path: Path) -> None:
    bucket, packed = await store.new_bucket(), io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("member.json", "3")
    objects = {"in/a b+ü.json": b"1", "in/done/a b+ü.json": b"0", "in/sub/c.json": b"2", "in/d.zip": packed.getvalue()}
    more = ', recursive = true, unpack = true, settled = "10ms"'
    route = reading(store, f"s3://{bucket}/in", kind="s3", steps='{ read = "json" }', more=more)
    moved = ["bad/e.json", "bad/e.json.reason.txt", "done/a b+ü-2.json", "done/a b+ü.json", "done/d.zip"]
    async with store.client("s3") as s3:
        for key, content in (objects | {"in/e.json": b"{", "inner/f.json": b"4"}).items():
            await s3.put_object(Bucket=bucket, Key=key, Body=content)
        async with amqp_bus.running(tmp_path, store.secrets(tmp_path) + ERP + route) as (_, doubles):
            keys = [*(f"in/{key}" for key in moved), "in/sub/done/c.json", "inner/f.json"]
            await until(lambda: has_keys(s3, bucket, keys), pause=0.2)
            await until(lambda: len(doubles["erp"].bodies) == 3)
    assert sorted(doubles["erp"].bodies) == [b"1", b"2", b"3"]


async def test_a_wrong_key_and_a_missing_bucket_are_named(seaweedfs: AwsServer) -> None:
    services, url = new_services(), f"s3://{await seaweedfs.new_bucket()}"
    assert "can be listed" in await S3_SOURCE.probe(*configured(S3_SOURCE, seaweedfs.endpoint, url=url))
    with pytest.raises(Unavailable, match="NoSuchBucket"):
        await S3_SOURCE.probe(*configured(S3_SOURCE, seaweedfs.endpoint, url="s3://missing"))
    services.secrets["login"] = "wrong"
    async with opened(S3_TARGET, seaweedfs.endpoint, services, url=url) as sender:
        with pytest.raises(Unauthorized, match="SignatureDoesNotMatch"):
            await sender.deliver(delivery(values={"name": "a"}))


async def test_an_announced_object_is_read_once_by_its_decoded_key(moto: Moto, tmp_path: Path) -> None:
    bucket, queue = await moto.new_bucket(), await moto.new_queue()
    route = reading(moto, f"s3://{bucket}/in", kind="s3", more=f', after = "leave", notifications = "{queue}"')
    rule = {"QueueArn": f"arn:aws:sqs:us-east-1:123456789012:{queue}", "Events": ["s3:ObjectCreated:*"]}
    async with moto.client("s3") as s3:
        await s3.put_object(Bucket=bucket, Key="in/before", Body=b"not announced")
        await s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration={"QueueConfigurations": [rule]}
        )
        for key in ("in/a b+ü:%20.txt", "other/b", "in/sub/c"):
            await s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    notifications = [message["Body"] for message in await moto.take(queue)]
    await moto.send(queue, "no notification", *notifications, *notifications)
    async with amqp_bus.running(tmp_path, moto.secrets(tmp_path) + ERP + route) as (_, doubles):
        await until(lambda: is_empty(moto, queue), pause=0.2)
        await until(lambda: doubles["erp"].bodies)
    assert doubles["erp"].bodies == ["in/a b+ü:%20.txt".encode()]


@pytest.mark.parametrize("objects", [20, pytest.param(60, marks=pytest.mark.soak)])
async def test_each_object_arrives_once_although_the_bus_is_killed(
    seaweedfs: AwsServer, tmp_path: Path, objects: int
) -> None:
    async def has_more(folder: str, count: int) -> bool:
        return sum(key.startswith(folder) for key in await keys_of(s3, bucket)) >= count

    bucket, bus, names = await seaweedfs.new_bucket(), BusProcess(tmp_path), [f"{at:02}" for at in range(objects)]
    out = target(seaweedfs, f's3 = "s3://{bucket}/out"', 'name = "{source.name}"', 'exists = "number"')
    route = reading(
        seaweedfs, f"s3://{bucket}/in", "out", "s3", more=', after = "delete", settled = "0s", every = "1s"'
    )
    bus.table.write_text(amqp_bus.BEGIN + seaweedfs.secrets(tmp_path) + out + route + amqp_bus.FAST)
    async with seaweedfs.client("s3") as s3:
        for first in range(0, objects, 20):
            for name in names[first : first + 20]:
                await s3.put_object(Bucket=bucket, Key=f"in/{name}", Body=b"same")
            async with bus.running():
                await until(partial(has_more, "out/", first + 2), pause=0.05)
        async with bus.running():
            await until(lambda: has_keys(s3, bucket, [f"out/{name}" for name in names]), pause=0.2)
            assert await bus.balanced()
            assert bus.stop() == 0
        assert len(await keys_of(s3, bucket)) == len(names)
