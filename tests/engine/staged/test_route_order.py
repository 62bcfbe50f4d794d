"""The messages of one key pass a route with `order_by` one after the other (R14)."""

import asyncio
import json
import logging
import sqlite3
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.dry_runs import run_command
from support.kills_after_commits import deaths
from support.order_bus import rewrite_in_version
from support.ordered_routes import HEAD, KEY, LOOK_UP, SPLIT, WRITE, Systems, admin, check_ended, item, route, send
from support.small_configs import registry, written

from esb import Reply
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.outbox import turns
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.staged.open_messages import open_messages, read_staged
from esb.testing.harness import Harness, open_config_harness, open_harness

pytestmark = pytest.mark.slow


def called(keys: str) -> str:
    return route(LOOK_UP, '{ reply = "{body}" }', name="next", keys=keys, to="")


CALL = '{ enrich = "route:next", with = "{body}", into = "local.found" }'
ROUTES = {
    "no step that waits": route(),
    "enrich": route(LOOK_UP),
    "ask": route('{ ask = ["erp"], into = "local.found" }'),
    "saga": route('{ saga = [{ ask = "erp" }], into = "local.found" }'),
    "loop": route('{ loop = "erp", into = "local.found", while = "false", most = 2 }'),
    "delay": route('{ delay = "1s" }'),
    "a called route": route(CALL) + called(""),
    "a called route with the same key": route(CALL) + called(KEY),
    "a next route": route(to="route:next") + route(LOOK_UP, name="next", keys=""),
    "a next route with the key": route(keys="", to="route:next") + route(name="next"),
    "a next route with the same key": route(to="route:next") + route(LOOK_UP, name="next"),
}


@pytest.mark.parametrize("name", ROUTES)
@pytest.mark.soak(ci_step=3)
async def test_a_message_begins_when_the_one_before_has_ended_and_other_keys_go_on_r14(name: str) -> None:
    async with open_harness(HEAD + ROUTES[name]) as bus:
        systems = Systems(bus, down=("a1",))
        await send(bus, "a1", "a2", "b1", "a3")
        await bus.advance(2)
        assert set(systems.calls) == {"b1"}
        systems.down.clear()
        await bus.advance(60)
        assert systems.of_key("a") == [f"a{n}" for n in (1, 2, 3) for _ in systems.of_key("b")]
        await check_ended(bus)


async def test_a_called_route_takes_the_callers_of_one_key_one_after_the_other_r14() -> None:
    async with open_harness(HEAD + route(CALL, keys="") + called(KEY)) as bus:
        systems = Systems(bus, down=("a1",))
        await send(bus, "a1", "a2", "b1")
        await bus.advance(2)
        assert systems.calls == ["b1", "b1"]
        systems.down.clear()
        await bus.advance(20)
        assert [json.loads(body) for body in bus.targets["erp"].bodies] == [item("b1"), item("a1"), item("a2")]
        assert len(bus.targets["shop"].bodies) == 3


@pytest.mark.parametrize("steps", [(SPLIT, WRITE), (SPLIT, LOOK_UP, WRITE)])
async def test_each_part_has_its_own_key_r14(steps: tuple[str, ...]) -> None:
    async with open_harness(HEAD + route(*steps)) as bus:
        systems = Systems(bus, down=("a1",))
        await bus.send("r", json.dumps([item("a1"), item("b1"), item("a2")]))
        await bus.send("r", json.dumps([item("a3"), item("b2")]))
        await bus.settled()
        assert list(dict.fromkeys(systems.calls)) == ["b1", "b2"]
        systems.down.clear()
        await bus.advance(60)
        assert systems.of_key("a") == sorted(systems.of_key("a")) and systems.calls[-1] == "a3"
        await check_ended(bus)


@pytest.mark.parametrize("keys", [KEY, 'order_by = "all"'])
async def test_the_parts_of_a_message_with_a_key_follow_each_other_r14(keys: str) -> None:
    async with open_harness(HEAD + route('{ split = "body.lines" }', WRITE, keys=keys)) as bus:
        systems = Systems(bus, down=("a1",))
        for names in (("a1", "a2"), ("a3", "a4")):
            await bus.send("r", json.dumps({"key": "a", "lines": list(map(item, names))}))
        await bus.settled()
        assert systems.calls == []
        systems.down.clear()
        await bus.advance(60)
        assert systems.calls == ["a1", "a2", "a3", "a4"]
        await check_ended(bus)


async def test_a_message_that_waits_before_its_split_is_not_overtaken_r14() -> None:
    split = '{ split = "body.lines", order_by = "{body.key}" }'
    async with open_harness(HEAD + route(LOOK_UP, split, WRITE, keys="")) as bus:
        systems = Systems(bus, down=("x1", "a1"))
        await bus.send("r", json.dumps({**item("x1"), "lines": [item("a1"), item("b1")]}))
        await bus.send("r", json.dumps({**item("x2"), "lines": [item("b2")]}))
        await bus.settled()
        systems.down.remove("x1")
        await bus.advance(60)
        assert systems.of_key("b") == ["b1", "b2"]


async def test_parts_with_keys_are_gathered_again() -> None:
    steps = SPLIT, LOOK_UP, '{ gather = "split" }', WRITE
    async with open_harness(HEAD + route(*steps)) as bus:
        bus.targets["erp"].answer(*[Reply(status=200, body=b"{}", media_type="application/json")] * 3)
        rows = [item("a1"), item("a2"), item("b1")]
        await bus.send("r", json.dumps(rows))
        await bus.settled()
        assert [json.loads(body) for body in bus.targets["shop"].bodies] == [rows]
        await check_ended(bus)


@pytest.mark.parametrize("verb", ["release", "discard"])
@pytest.mark.parametrize(("steps", "kind"), [((), "dead"), ((LOOK_UP,), "quarantine")])
async def test_a_failed_message_blocks_its_key_until_an_operator_acts_r14(
    steps: tuple[str, ...], kind: str, verb: str
) -> None:
    async with open_harness(HEAD + route(*steps)) as bus:
        systems = Systems(bus, refused=("a1",))
        first, second, _ = await send(bus, "a1", "a2", "b1")
        await bus.advance(600)
        assert set(systems.calls) == {"b1"}
        [waiting] = (await admin(bus, "/waiting"))["messages"]
        assert waiting["id"] == second
        assert waiting["waits"]["why"].startswith(f"waiting for message {first} (held)")
        assert (await admin(bus, "/messages/{id}", id=second))["waits"] == waiting["waits"]
        systems.refused.clear()
        await admin(bus, f"/held/{{kind}}/{verb}", kind=kind, all=True)
        assert list(dict.fromkeys(systems.of_key("a"))) == (["a1", "a2"] if verb == "release" else ["a2"])
        await check_ended(bus)


async def test_with_skip_the_key_goes_on_and_a_released_message_goes_to_the_end_r14() -> None:
    async with open_harness(HEAD + route(LOOK_UP, keys=f'{KEY}\nwhen_stuck = "skip"')) as bus:
        systems = Systems(bus, refused=("a1",), down=("a3",))
        await send(bus, "a1", "a2", "a3")
        await bus.advance(2)
        systems.refused.clear()
        await admin(bus, "/held/{kind}/release", kind="quarantine", all=True)
        assert systems.calls == ["a2", "a2"]
        systems.down.clear()
        await bus.advance(60)
        assert systems.calls == ["a2", "a2", "a3", "a3", "a1", "a1"]


async def test_a_message_with_bad_data_keeps_its_place_through_a_reload_r14() -> None:
    async with open_harness(HEAD + route('{ set = { "local.x" = "1 / (body.n - 1)" } }')) as bus:
        systems = Systems(bus)
        await send(bus, "a1", "a2")
        await bus.apply_config(HEAD + route())
        await send(bus, "a3")
        await bus.settled()
        assert systems.calls == []
        await admin(bus, "/held/{kind}/release", kind="quarantine", all=True)
        assert systems.calls == ["a1", "a2", "a3"]


@pytest.mark.parametrize("duplicate", ["answer", "drop", "park"])
@pytest.mark.parametrize("is_handed", [False, True])
async def test_a_duplicate_takes_no_place(duplicate: str, is_handed: bool) -> None:
    keys = f'{KEY}\nonce = "{{body.n}}"\nduplicate = "{duplicate}"'
    routes = route(keys="", to="route:next") + route(name="next", keys=keys) if is_handed else route(keys=keys)
    async with open_harness(HEAD + routes) as bus:
        systems = Systems(bus)
        await send(bus, "a1", "a1", "a2")
        await bus.settled()
        assert systems.calls == ["a1", "a2"]
        await check_ended(bus)


async def test_the_steps_of_a_message_that_has_waited_log_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with open_harness(HEAD + route('{ log = "seen {body.n}" }')) as bus:
        await send(bus, "a1")
        await bus.settled()
        assert (len(bus.targets["shop"].bodies), caplog.text.count("seen 1")) == (1, 1)


async def test_a_waiting_sender_gets_the_response_in_its_turn() -> None:
    text = route().replace('memory = "r"', 'http = "POST /in", reply = "from:shop"')
    async with open_harness(HEAD + text) as bus:
        systems = Systems(bus)
        accepted = await asyncio.gather(*(bus.send("r", json.dumps(item(name))) for name in ("a1", "a2")))
        assert ([one.reply.status for one in accepted], systems.calls) == ([200, 200], ["a1", "a2"])


async def test_a_source_does_not_wait_for_a_message_behind_a_stuck_one() -> None:
    async with open_harness(HEAD + route(LOOK_UP)) as bus:
        Systems(bus, down=("a1",))
        await send(bus, "a1")
        accepted = await bus.send("r", json.dumps(item("a2")), source_id="a2.json")
        assert accepted.planned is not None
        assert (await accepted.planned()).state == "open"


def count_accepted(db) -> int:
    return db.execute("SELECT count(*) FROM message WHERE made = 'source'").fetchone()[0]


async def test_the_order_holds_after_a_kill_at_each_commit_r14(tmp_path: Path) -> None:
    async with open_harness(HEAD + ROUTES["a next route with the same key"], folder=tmp_path) as bus:
        Systems(bus)
        sending = asyncio.ensure_future(asyncio.gather(*(send(bus, name) for name in ("a1", "a2", "a3"))))
        left = await deaths(bus, tmp_path / "kills", sending, ["shop"])
        assert len(left) > 9
        for place, before in left:
            clock = VirtualClock(bus.clock.now())
            async with open_config_harness(
                bus.bus.config, bus.bus.registry, place, clock=clock, maintenance_s=30
            ) as again:
                for target in again.targets.values():
                    target.answer(*[Reply(status=200, body=b"{}", media_type="application/json")] * 3)
                await again.advance(60)
                arrived = [json.loads(body)["n"] for body in (*before.values(), *again.targets["shop"].bodies)]
                accepted = await again.bus.store.read(count_accepted)  # the three need not share their first commit
                assert arrived == sorted(arrived) and set(arrived) == set(range(1, accepted + 1))
                await check_ended(again)
        assert accepted == 3


async def test_a_store_of_the_format_before_gets_its_lines(tmp_path: Path) -> None:
    before, after = (load(written(tmp_path, HEAD + route(keys=keys)), registry()) for keys in ("", KEY))
    async with open_config_harness(before, registry(), tmp_path) as bus:
        Systems(bus, down=("b1",))
        await send(bus, "b1")
    rewrite_in_version(tmp_path / "var/esb.db", 21)
    async with open_config_harness(after, registry(), tmp_path) as bus:
        await send(bus, "a1", "a2")
        await bus.advance(60)
        assert len(bus.targets["shop"].bodies) == 3


@pytest.mark.parametrize(("steps", "body"), [((), item("a1")), ((SPLIT, WRITE), [item("a1"), item("b1")])])
def test_explain_shows_the_key(tmp_path: Path, steps: tuple[str, ...], body: Any) -> None:
    (tmp_path / "routes.toml").write_text(HEAD + route(*steps))
    (tmp_path / "in.json").write_text(json.dumps(body))
    _, output = run_command("explain", "r", str(tmp_path / "in.json"), "-f", str(tmp_path / "routes.toml"))
    [line] = [line for line in output.splitlines() if "order_by" in line]
    assert '"a", after the earlier messages with this key' in line


async def steps_of_sqlite(bus: Harness, action: Callable[[], Awaitable[Any]]) -> int:
    """The work of the writing connection during an action, in hundreds of instructions."""
    ticks: list[None] = []
    await bus.bus.store.write(lambda change: change.db.set_progress_handler(lambda: ticks.append(None), 100))
    await action()
    return len(ticks)


async def test_the_work_for_one_key_does_not_grow_with_the_others_that_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "SWEPT_LINES", 5)

    async def work(count: int) -> int:
        async with open_harness(HEAD + route()) as bus:
            names = [f"k{number}-1" for number in range(count)]
            Systems(bus, refused=("a1",), down=tuple(names))
            [first] = await send(bus, "a1")
            await bus.settled()
            await send(bus, *names)
            await bus.settled()
            discard = partial(admin, bus, "/held/{kind}/discard", kind="dead", ids=[f"{first}.shop"])
            return await steps_of_sqlite(bus, discard)

    assert await work(200) < 2 * await work(10)


async def test_the_maintenance_ends_the_turn_of_a_pruned_message_in_any_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "SWEPT_LINES", 1)
    async with open_harness(HEAD + route(keys=f'{KEY}\nretain = {{ dead = "1m" }}')) as bus:
        systems = Systems(bus, down=("a1",), refused=("b1",))
        await send(bus, "a1", "b1", "b2")
        await bus.advance(1)
        for _ in range(4):
            await bus.advance(60)
            await bus.bus.maintenance.run_once()
        assert systems.calls == ["b2"]


async def test_searches_pass_neither_the_messages_that_wait_nor_all_parts() -> None:
    def search(db: sqlite3.Connection) -> int:
        ticks: list[None] = []
        db.set_progress_handler(lambda: ticks.append(None), 10)
        assert open_messages(db, 10, 0, BodyFile) == [] == read_staged(db, "fold", 10, 0, BodyFile)
        assert turns.is_unfinished(db, 1, "block")
        db.set_progress_handler(None, 0)
        return len(ticks)

    async def work(count: int) -> int:
        text = route(keys='order_by = "all"', to="route:next") + route(SPLIT, WRITE, name="next", keys="")
        async with open_harness(HEAD + text) as bus:
            Systems(bus, down=("a1",))
            for body in ([item("a1")] * count, *[[item("a2")]] * count):
                await bus.send("r", json.dumps(body))
            await bus.settled()
            return await bus.bus.store.query(search)

    assert await work(100) < 2 * await work(2)
