"""Records with schemas from topic to topic."""

import asyncio
from pathlib import Path

from support.registry_schemas import FILES, step, write_files
from support.scripted_registry import scripted_registry
from support.servers.kafka import Kafka
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins


async def test_records_wait_for_the_registry_in_their_order_and_a_tombstone_stays_one(
    kafka: Kafka, tmp_path: Path
) -> None:
    first, second = await asyncio.to_thread(kafka.make_topic), await asyncio.to_thread(kafka.make_topic)
    values = [b"\0\0\0\0\x01\0\x0a\x03Ulm", None, b"\0\0\0\0\x09\0", b"\0\0\0\0\x01\0\x0a\x04Bonn"]
    await asyncio.to_thread(kafka.produce, first, [{"key": b"k", "value": value} for value in values])
    with scripted_registry() as registry:
        registry.add("in", FILES["maps/shop/address.proto"], "PROTOBUF")
        registry.failure = (503, b"")
        write = step(
            "write", "avro", registry=registry.url, schema="maps/shop.Address.avsc", subject="out", register=True
        )
        text = f"""esb = 2
[route.cities]
owner = "a@example.org"
from = {{ kafka = "{kafka.address}", topic = "{first}", group = "{first}", start = "earliest" }}
do = [{step("read", "protobuf", registry=registry.url)}]
to = "out"
[target.out]
kafka = "{kafka.address}"
topic = "{second}"
key = "{{source.key}}"
do = [{write}]
"""
        plugins, folder = load_plugins(), write_files(tmp_path, {**FILES, "routes.toml": text})
        async with open_bus(load(folder / "routes.toml", plugins), plugins) as bus:
            await until(lambda: any("status 503" in item.reason for item in bus.services.healths.values()), seconds=120)
            assert max((await asyncio.to_thread(kafka.committed, first, first)).values(), default=0) <= 0
            registry.failure = None
            records = await asyncio.to_thread(kafka.read, second, 3)
    assert [(item.key(), item.value()) for item in records] == [
        (b"k", b"\0\0\0\0\x02\x06Ulm"),
        (b"k", None),
        (b"k", b"\0\0\0\0\x02\x08Bonn"),
    ]
