"""`read_key` and `write_key` with the formats of a schema registry."""

from pathlib import Path

import pytest
from esb_plugins.adapters.kafka.records import TOMBSTONE, key_bytes
from esb_plugins.adapters.memory import acceptors
from support.amqp_bus import running, state
from support.registry_schemas import step, write_files
from support.scripted_registry import scripted_registry
from support.waiting import until

from esb import Incoming

KEYS = {
    "avro": ("key.avsc", '{"type":"record","name":"Key","fields":[{"name":"id","type":"int"}]}', b"\xd2\x0f"),
    "protobuf": ("key.proto", 'syntax = "proto3";\nmessage Key { int32 id = 1; }\n', b"\0\x08\xe9\x07"),
    "json_schema": ("key.json", '{"type":"object","properties":{"id":{"type":"integer"}}}', b'{"id":1001}'),
}


@pytest.mark.slow
@pytest.mark.parametrize("format", KEYS)
async def test_a_key_is_written_with_its_schema_and_read_again_also_for_a_tombstone(format, tmp_path: Path) -> None:
    file, schema, record = KEYS[format]
    write_files(tmp_path, {f"maps/{file}": schema})
    with scripted_registry() as registry:
        more = {"message": "Key"} if format == "protobuf" else {}
        write = step(
            "write_key", format, value='{"id": 1001}', registry=registry.url, schema=f"maps/{file}", subject="t-key",
            register=True, **more,
        )  # fmt: skip
        note = """{ set = { "header.id" = 'source.key_fields.id', "header.key" = 'source.key' } }"""
        read = step("read_key", format, registry=registry.url)
        text = f"""[target.erp]\nmemory = "erp"
[route.write]\nfrom = {{ memory = "a" }}\ndo = [{write}, {note}]\nto = "erp"
[route.read]\nfrom = {{ memory = "b" }}\ndo = [{read}, {note}]\nto = "erp"\n"""
        async with running(tmp_path, text) as (bus, doubles):
            erp = doubles["erp"]
            await until(lambda: {"a", "b"} <= acceptors.keys())
            await acceptors["a"](Incoming(body=b"x"))
            await until(lambda: erp.taken)
            key = erp.taken[0].headers["key"]
            await acceptors["b"](Incoming(body=b"", media_type=TOMBSTONE, about={"key": key, "tombstone": True}))
            await until(lambda: len(erp.taken) == 2)
            invalid = await acceptors["b"](Incoming(body=b"x", about={"key": "plain"}))
            assert await state(bus, invalid.id) == "quarantined"
    assert key_bytes(key) == b"\0\0\0\0\1" + record
    assert (erp.taken[1].headers["id"], erp.taken[1].headers["key"]) == ("1001", key)


async def test_the_parts_of_a_split_keep_the_fields_of_the_key(tmp_path: Path) -> None:
    steps = """{ read = "json" }, { read_key = "json" }, { split = "body.lines" },
  { set = { "header.id" = 'source.key_fields.id' } }, { write = "json" }"""
    text = f'[target.erp]\nmemory = "erp"\n[route.in]\nfrom = {{ memory = "a" }}\ndo = [{steps}]\nto = "erp"\n'
    async with running(tmp_path, text) as (_, doubles):
        await until(lambda: "a" in acceptors)
        await acceptors["a"](Incoming(body=b'{"lines":[{"n":1},{"n":2}]}', about={"key": '{"id":1.50}'}))
        await until(lambda: len(doubles["erp"].taken) == 2)
    assert [item.headers["id"] for item in doubles["erp"].taken] == ["1.50", "1.50"]
