"""A bus whose schema registry is slow, down or read-only: records wait, and only bad ones are quarantined."""

import asyncio
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support import held_items
from support.certificates import Authority
from support.message_outcomes import balanced, fate
from support.registry_schemas import FILES, step, write_files
from support.scripted_registry import ScriptedRegistry, scripted_registry
from support.waiting import until

from esb import Accepted, Incoming, NotReady, Reply
from esb.admin.store.dead_letter_queries import Selection
from esb.cli import esb
from esb.engine.store.journal_chain import OperatorAction
from esb.message.message import TOMBSTONE_TYPE
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

ADDRESS = FILES["maps/shop.Address.avsc"]
ULM = b"\0\0\0\0\x01\x06Ulm"
DOWN = (500, {"error_code": 50001, "message": "Error in the backend data store"})


@pytest.fixture
def registry() -> Iterator[ScriptedRegistry]:
    with scripted_registry() as running:
        yield running


def config(*steps: str, target: str = "", more: str = "", to: str = '"erp"') -> str:
    route = f'[route.orders]\nfrom = {{ memory = "orders" }}\ndo = [{", ".join(steps)}]\nto = {to}\n'
    return f'esb = 2\n[defaults]\nowner = "a@example.org"\n{route}[target.erp]\nmemory = "erp"\ndo = [{target}]\n{more}'


def reading(registry: ScriptedRegistry, **options: Any) -> tuple[str, str]:
    return step("read", "avro", registry=registry.url, **options), '{ write = "json" }'


def writing(registry: ScriptedRegistry, **options: Any) -> str:
    return step("write", "avro", registry=registry.url, schema="maps/shop.Address.avsc", subject="a", **options)


def problem(bus: Harness) -> str:
    """The reason that the status gives for the registry."""
    return "".join(health.reason for name, health in bus.bus.services.healths.items() if name.startswith("registry."))


async def delivered(bus: Harness, count: int) -> list[bytes]:
    """Moves the clock until the target has this many bodies."""

    async def has_all() -> bool:
        await bus.advance(30)
        return len(bus.targets["erp"].bodies) >= count

    await until(has_all)
    assert await balanced(bus)
    return bus.targets["erp"].bodies


async def test_a_new_schema_is_fetched_once_while_other_records_go_on(registry: ScriptedRegistry) -> None:
    registry.add("a", ADDRESS)
    async with open_harness(config(*reading(registry))) as bus:
        await bus.send("orders", ULM)
        registry.add("b", '"long"')
        registry.gate.clear()
        waiting = asyncio.gather(*(bus.send("orders", b"\0\0\0\0\x02\x0e") for _ in range(3)))
        await until(lambda: len(registry.requests) == 2)
        await bus.send("orders", ULM)
        assert not waiting.done()
        registry.gate.set()
        await waiting
        assert await delivered(bus, 5) == [b'{"city":"Ulm"}'] * 2 + [b"7"] * 3
        assert registry.requests == ["/schemas/ids/1", "/schemas/ids/2"]


@pytest.mark.parametrize(
    ("failure", "said"),
    [
        (DOWN, "backend data store"),
        ((401, b""), "login is refused"),
        ((404, b"<html>"), "Check the path"),
        ((404, {"error_code": 404}), "Check the path"),
        ((200, b"<html>"), "not that of a schema registry"),
    ],
)
async def test_a_record_waits_at_its_source_while_the_registry_fails(
    registry: ScriptedRegistry, failure: tuple[int, Any], said: str
) -> None:
    registry.add("a", ADDRESS)
    registry.failure = failure
    async with open_harness(config(*reading(registry))) as bus:
        with pytest.raises(NotReady, match=said):
            await bus.send("orders", ULM)
        assert said in problem(bus)
        registry.failure = None
        await until(lambda: not problem(bus), "the status recovers without another record")
        await bus.send("orders", ULM)
        assert await delivered(bus, 1) == [b'{"city":"Ulm"}']


@pytest.mark.parametrize("size", [1, 300_000])
async def test_no_record_of_a_batch_overtakes_one_that_waits(registry: ScriptedRegistry, size: int) -> None:
    registry.add("a", ADDRESS)
    registry.add("b", "{}", "JSON")
    known = Incoming(body=b'\0\0\0\0\x02"' + b"x" * size + b'"')
    async with open_harness(config(step("read", "json_schema", registry=registry.url))) as bus:
        await bus.send("orders", known.body)
        registry.failure = DOWN
        await bus.apply_config(config(step("read", "json_schema", registry=registry.url), '{ write = "json" }'))
        results = await bus.bus.inbound.acceptor_for_bus("orders", "batch").many(
            [known, Incoming(body=ULM), *[known] * (20 if size == 1 else 2)]
        )
        assert isinstance(results[0], Accepted), "a known schema outlives the registry and a reload"
        assert {type(result) for result in results[1:]} == {NotReady}
        assert len(await delivered(bus, 2)) == 2


@pytest.mark.parametrize(
    ("body", "said"), [(b"\0\0\0\0\x09\0", "does not know schema 9"), (ULM[:-1], "city"), (b"{}", "no record")]
)
async def test_a_bad_record_is_quarantined_and_the_next_goes_on(
    registry: ScriptedRegistry, body: bytes, said: str
) -> None:
    registry.add("a", ADDRESS)
    async with open_harness(config(*reading(registry))) as bus:
        bad, _ = await bus.bus.inbound.acceptor_for_bus("orders", "batch").many(
            [Incoming(body=body, can_reject=False), Incoming(body=ULM)]
        )
        state, reason = await fate(bus, bad.id)
        assert (state, said in reason, problem(bus)) == ("quarantined", True, "")
        assert await delivered(bus, 1) == [b'{"city":"Ulm"}']


@pytest.mark.parametrize("place", ["route", "target", "tap", "next route"])
async def test_a_write_waits_while_the_registry_is_read_only(registry: ScriptedRegistry, place: str) -> None:
    read, write = '{ read = "json" }', writing(registry, register=True)
    text = {
        "route": config(read, write),
        "target": config(read, target=write),
        "tap": config(read, '{ tap = "erp" }', target=write, to='"other"', more='[target.other]\nmemory = "other"'),
        "next route": config(
            to='"route:next"', more=f'[route.next]\nfrom = {{ route = true }}\ndo = [{read}, {write}]\nto = "erp"'
        ),
    }[place]
    registry.is_read_only = True
    async with open_harness(text, files=FILES) as bus:
        with pytest.raises(NotReady, match="read-only"):
            await bus.send("orders", '{"city": "Ulm"}')
        registry.is_read_only = False
        await until(lambda: not problem(bus))
        await bus.send("orders", '{"city": "Ulm"}')
        assert await delivered(bus, 1) == [ULM]


async def test_a_schema_is_not_registered_unasked_and_is_found_in_a_read_only_registry(
    registry: ScriptedRegistry,
) -> None:
    async with open_harness(config('{ read = "json" }', writing(registry)), files=FILES) as bus:
        with pytest.raises(NotReady, match="Register it first"):
            await bus.send("orders", '{"city": "Ulm"}')
        assert registry.schemas == {}
        registry.is_read_only = True
        registry.add("a", ADDRESS)
        await until(lambda: not problem(bus))
        await bus.send("orders", '{"city": "Ulm"}')
        assert await delivered(bus, 1) == [ULM]


@pytest.mark.parametrize(
    ("staged", "body"),
    [
        ('{ split = "rows" }', '{"rows": [{"city": "Ulm"}]}'),
        ('{ gather = "all", until = { count = "1", idle = "1s" } }, { map = "first" }', '{"city": "Ulm"}'),
        ('{ gather = "all", until = { count = "2", idle = "1s" } }, { map = "first" }', '{"city": "Ulm"}'),
        ('{ ask = ["other"], into = "local.seen" }', '{"city": "Ulm"}'),
    ],
)
async def test_a_stored_message_waits_in_the_store(registry: ScriptedRegistry, staged: str, body: str) -> None:
    registry.add("a", ADDRESS)
    registry.failure = DOWN
    more = '[map.first]\ncity = "\'Ulm\'"\n[target.other]\nmemory = "other"'
    async with open_harness(config('{ read = "json" }', staged, writing(registry), more=more), files=FILES) as bus:
        bus.targets["other"].answer(Reply(body=b"{}"))
        accepted = await bus.send("orders", body)
        await bus.advance(10)
        assert "backend data store" in problem(bus)
        assert (await fate(bus, accepted.id))[0] != "quarantined"
        registry.failure = None
        assert await delivered(bus, 1) == [ULM]


async def test_a_record_is_split_by_a_list_of_its_tree(registry: ScriptedRegistry) -> None:
    registry.add("a", 'syntax = "proto3"; message A { repeated int32 sizes = 1; }', "PROTOBUF")
    steps = step("read", "protobuf", registry=registry.url), '{ split = "body.sizes" }', '{ write = "json" }'
    async with open_harness(config(*steps)) as bus:
        await bus.send("orders", bytes.fromhex("0000000001 00 0a020102"))
        assert sorted(await delivered(bus, 2)) == [b"1", b"2"]


@pytest.mark.parametrize("read", ['"protobuf", schema = "maps/shop/address.proto"', '"json"'])
async def test_a_tombstone_stays_one_through_read_and_write(registry: ScriptedRegistry, read: str) -> None:
    async with open_harness(config(f"{{ read = {read} }}", writing(registry)), files=FILES) as bus:
        await bus.send("orders", b"", media_type=TOMBSTONE_TYPE, about={"tombstone": True})
        assert await delivered(bus, 1) == [b""]
        assert (bus.targets["erp"].taken[0].media, registry.requests) == (TOMBSTONE_TYPE, [])


async def test_the_registry_is_reached_with_certificates_and_a_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    server, _ = authority.issue("server").server(), authority.issue("client")
    server.load_verify_locations(authority.cert)
    server.verify_mode = ssl.CERT_REQUIRED
    monkeypatch.setenv("KEY", "s3cret")
    more = '[secrets]\nkey = "env:KEY"\n[auth.registry]\nbasic = "esb"\npassword = "secret:key"\n'
    with scripted_registry(server) as registry:
        registry.add("a", ADDRESS)
        registry.login = "Basic ZXNiOnMzY3JldA=="
        read, write = reading(registry, auth="registry")
        async with open_harness(config(read, write, more=more), folder=tmp_path) as bus:
            with pytest.raises(NotReady, match="certificate"):
                await bus.send("orders", ULM)
            read = read.replace(" }", ', tls = { ca = "ca.pem", cert = "client.pem", key = "client.key" } }')
            await bus.apply_config(config(read, write, more=more))
            await bus.send("orders", ULM)
            assert await delivered(bus, 1) == [b'{"city":"Ulm"}']


def test_tests_and_explanations_register_nothing(
    registry: ScriptedRegistry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    test = '[[test]]\nname = "city"\nroute = "orders"\ngiven = { text = \'{"city": "Ulm"}\' }\nexpect = { delivered = { erp = 1 } }\n'
    text = config('{ read = "json" }', writing(registry, register=True), more=test)
    monkeypatch.chdir(write_files(tmp_path, {**FILES, "routes.toml": text, "in.json": '{"city": "Ulm"}'}))
    for command in (["test"], ["explain", "orders", "in.json"]):
        result = CliRunner().invoke(esb, command, prog_name="esb")
        assert result.exit_code == 0, result.output
    assert (registry.schemas, set(registry.requests)) == ({}, {"/subjects/a"})
    registry.failure = DOWN
    for command in (["test"], ["explain", "orders", "in.json"]):
        result = CliRunner().invoke(esb, command, prog_name="esb")
        assert (result.exit_code != 0, "backend data store" in result.output) == (True, True), result.output


async def test_a_released_record_waits_in_the_store_while_the_registry_is_down(registry: ScriptedRegistry) -> None:
    registry.add("a", ADDRESS)
    async with open_harness(config(step("read", "avro"), '{ write = "json" }')) as bus:
        sent = await bus.send("orders", ULM, can_reject=False)
        assert (await fate(bus, sent.id))[0] == "quarantined"
        registry.failure = DOWN
        await bus.apply_config(config(*reading(registry)))
        await held_items.release(bus.bus.store, "quarantine", Selection(ids=(sent.id,)), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await until(lambda: problem(bus))
        await bus.advance(10)
        assert (await fate(bus, sent.id))[0] != "quarantined"
        registry.failure = None
        assert await delivered(bus, 1) == [b'{"city":"Ulm"}']
