"""The cache of plans and trees is bounded, spares work, and changes no result."""

import json
import tracemalloc
from contextlib import nullcontext

import pytest
from msgspec import Struct
from support.ordered_routes import HEAD, KEY, LOOK_UP, READ, WRITE, Systems, check_ended, route, send

from esb import Component, hook
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.staged import kept_plans, request_reply
from esb.engine.store import kept_work
from esb.engine.store.kept_work import ENTRY_BYTES, KeptWork
from esb.engine.store.outbox.rows import pack
from esb.engine.store.records import NewBody
from esb.engine.store.staged import step_requests
from esb.errors import StoreError
from esb.message.message import Headers, Message
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

pytestmark = pytest.mark.slow
with_each_stop = pytest.mark.parametrize("steps", [(), (LOOK_UP,)], ids=["plan", "tree"])


@pytest.fixture
def repeats(monkeypatch):
    """The numbers of the messages whose steps have run again."""
    numbers = []

    def noting(function):
        def call(planner, row, *arguments, **options):
            numbers.append(json.loads(row.body)["n"])
            return function(planner, row, *arguments, **options)

        return call

    for name in ("restore", "plan_in_turn"):
        monkeypatch.setattr(request_reply, name, noting(getattr(request_reply, name)))
    return numbers


async def send_backlog(bus):
    systems = Systems(bus, down=("a1",))
    await send(bus, "a1", "a2", "a3")
    await bus.settled()
    return systems


async def finish(bus, systems):
    """The bodies that the target has in the end."""
    systems.down.clear()
    await bus.advance(30)
    await check_ended(bus)
    return [json.loads(body) for body in bus.targets["shop"].bodies]


def test_a_full_cache_keeps_its_oldest_work_and_has_room_when_that_is_used():
    cache = KeptWork(VirtualClock())
    cache.max_bytes = 2 * ENTRY_BYTES
    cache.update({row: cache.reserve(row, (), 0) for row in (1, 2, 3)})
    assert cache.take(3) is None
    assert not cache.has_room(0)
    results = [cache.take(row).result for row in (1, 2)]
    assert (results, cache.count_bytes()) == ([1, 2], 0)


def test_old_work_makes_room(monkeypatch):
    monkeypatch.setattr(kept_work, "MAX_AGE_S", 0.0)
    cache = KeptWork(VirtualClock())
    cache.update({1: cache.reserve("plan", (), 0)})
    cache.prune()
    assert cache.count_bytes() == 0


async def test_a_tree_counts_with_at_least_its_memory():
    async with open_harness(HEAD + route(LOOK_UP, keys="")) as bus:
        planner = bus.bus.planners.current("r")
        for value in ({}, [[]], 1.5, {"a": {"b": "cd"}}, "x" * 200 + "\N{GRINNING FACE}"):
            data = json.dumps([value] * 1000, ensure_ascii=False).encode()
            message = Message(uid="a", route="r", accepted_at=1.0, body=data, raw=data, headers=Headers())
            tracemalloc.start()
            plan = planner.plan(message, NewBody(data=data, size=len(data)))
            used, _ = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert used <= bus.bus.store.kept.count_bytes()
            del plan


async def test_a_turn_needs_no_commit_of_its_own(monkeypatch, repeats):
    monkeypatch.delattr(step_requests, "commit_turns")
    async with open_harness(HEAD + route()) as bus:
        bodies = await finish(bus, await send_backlog(bus))
        assert ([body["n"] for body in bodies], repeats) == ([1, 2, 3], [])
        assert bus.bus.store.kept.count_bytes() == 0


@with_each_stop
async def test_an_encrypted_store_uses_the_cache(steps, repeats, monkeypatch):
    monkeypatch.setenv("STORE_KEY", "3f9a1c7e5b2d8046" * 3)
    sealed = '[bus]\nencrypt = "secret:store"\n[secrets]\nstore = "env:STORE_KEY"\n'
    async with open_harness(HEAD + sealed + route(*steps)) as bus:
        assert bus.bus.store.cipher.is_on
        bodies = await finish(bus, await send_backlog(bus))
        assert ([body["n"] for body in bodies], repeats) == ([1, 2, 3], [])


@with_each_stop
async def test_after_a_reload_the_configuration_of_a_message_runs_once_more(steps, repeats):
    text = HEAD + route("""{ set = { "body.by" = "'old'" } }""", *steps, WRITE)
    async with open_harness(text) as bus:
        systems = await send_backlog(bus)
        await bus.apply_config(text.replace("old", "new"))
        assert [body["by"] for body in await finish(bus, systems)] == ["old"] * 3
        assert [number for number in repeats if number > 1] == [2, 3]


@with_each_stop
async def test_a_row_that_has_changed_is_planned_as_it_is_now(steps):
    copy = """{ set = { "body.by" = 'header[?"by"].orValue("")' } }"""
    async with open_harness(HEAD + route(copy, *steps, WRITE)) as bus:
        systems = await send_backlog(bus)
        change = "UPDATE message SET headers = ? WHERE id = (SELECT max(id) FROM message)"
        await bus.bus.store.write(lambda it: it.db.execute(change, (pack({"by": "ada"}),)).rowcount)
        assert [body["by"] for body in await finish(bus, systems)] == ["", "", "ada"]


@pytest.mark.parametrize(("steps", "module"), [((), kept_plans), ((LOOK_UP,), step_requests)], ids=["plan", "tree"])
async def test_a_failed_commit_loses_and_repeats_nothing(steps, module, monkeypatch):
    commit = module.commit_progress

    def fail_once(*arguments):
        commit(*arguments)
        monkeypatch.setattr(module, "commit_progress", commit)
        raise StoreError("the disk has failed")

    async with open_harness(HEAD + route(*steps, '{ set = { "body.m" = "body.?m.orValue(0) + 1" } }', WRITE)) as bus:
        systems = await send_backlog(bus)
        monkeypatch.setattr(module, "commit_progress", fail_once)
        assert [(body["n"], body["m"]) for body in await finish(bus, systems)] == [(1, 1), (2, 1), (3, 1)]
        assert module.commit_progress is commit


async def test_a_plan_whose_delivery_is_parked_at_once_passes_its_turn_on():
    parks = 'order_by = "all"\nwhen_stuck = "park-key"\n'
    async with open_harness(HEAD + parks + route(keys=f'{KEY}\nwhen_stuck = "skip"')) as bus:
        Systems(bus, refused=("a1",))
        await send(bus, "a1", "a2", "a3")
        await bus.settled()
        await check_ended(bus)


@with_each_stop
async def test_a_program_sees_the_world_as_it_is_in_the_turn_of_its_message(steps, tmp_path):
    stock = tmp_path / "stock.json"
    stock.write_text('{"key": "a", "n": 1}')
    async with open_harness(HEAD + route(WRITE, f'{{ run = ["/bin/cat", "{stock}"] }}', READ, *steps, WRITE)) as bus:
        systems = await send_backlog(bus)
        stock.write_text('{"key": "a", "n": 7}')
        assert [body["n"] for body in await finish(bus, systems)] == [1, 7, 7]


class StockOptions(Struct, frozen=True, forbid_unknown_fields=True):
    format: str = "stock"


class StockCodec:
    """A plugin whose format writes its present `stock`."""

    media_type = "application/json"
    stock = 1

    def encode(self, tree, memory=None):
        return json.dumps({**tree, "n": self.stock}).encode()

    @hook
    def esb_codecs(self):
        return [
            Component(
                kind="codec",
                name="stock",
                about="Writes the stock.",
                example='do = [{ write = "stock" }]',
                options=StockOptions,
                main="format",
                open=lambda *_: nullcontext(self),
            )
        ]


async def test_the_format_of_a_plugin_writes_in_the_turn_of_its_message():
    codec = StockCodec()
    async with open_harness(HEAD + route('{ write = "stock" }'), plugins=[codec]) as bus:
        systems = await send_backlog(bus)
        codec.stock = 7
        assert [body["n"] for body in await finish(bus, systems)] == [1, 7, 7]


async def test_a_function_that_fills_one_map_for_all_messages_mixes_none_up(tmp_path):
    code = "SHARED = {}\ndef fill(message):\n    SHARED.update(message.body)\n    return message.with_body(SHARED)\n"
    text = HEAD + '[bus]\nplugins = "plugins"\n' + route('{ python = "one_map:fill" }', LOOK_UP, WRITE, keys="")
    file = write_config(tmp_path, text, {"plugins/one_map.py": code})
    registry = load_plugins(tmp_path / "plugins")
    async with open_config_harness(load(file, registry), registry, tmp_path) as bus:
        bodies = await finish(bus, await send_backlog(bus))
        assert sorted(body["n"] for body in bodies) == [1, 2, 3]
