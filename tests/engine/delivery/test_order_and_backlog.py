"""A backlog or a blocked order key holds up nothing else, and a released delivery gets its whole `max_age` again."""

from pathlib import Path

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

pytestmark = pytest.mark.slow

BEGIN = 'esb = 2\n[bus]\nname = "lines"\n[defaults]\nowner = "tests@example.org"\n'


async def states(bus: Harness, target: str) -> list[str]:
    found = await bus.bus.store.query(
        lambda db: db.execute("SELECT state FROM delivery WHERE target = ? ORDER BY id", (target,)).fetchall()
    )
    return [state for (state,) in found]


async def test_a_released_delivery_has_its_whole_max_age_again_r12() -> None:
    text = BEGIN + '[retry.brief]\ntransient = { first = "10s", max_age = "1m", factor = 1 }\n'
    text += '[target.x]\nmemory = "x"\nretry = "brief"\n[route.r]\nfrom = { memory = "r" }\nto = ["x"]\n'
    async with open_harness(text) as bus:
        away = True
        bus.targets["x"].answer(*[lambda delivery: "down" if away else "ok"] * 100)
        await bus.send("r", "1")
        await bus.advance(120)
        assert await states(bus, "x") == ["dead"]
        await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.advance(15)
        assert await states(bus, "x") == ["due"], "its age counts from the release"
        away = False
        await bus.advance(15)
        assert await states(bus, "x") == ["delivered"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


LINES = (
    BEGIN + '[target.x]\nmemory = "x"\norder_by = "{body.k}"\nwhen_stuck = "WHEN"\n'
    '[route.r]\nfrom = { memory = "r" }\ndo = [{ read = "json" }]\nto = ["x"]\n'
)


@pytest.mark.parametrize(("then", "after"), [("skip", ["dead", "delivered"]), ("park-key", ["dead", "parked"])])
async def test_a_blocked_order_key_follows_the_configuration_of_the_next_start_r14(
    tmp_path: Path, then: str, after: list[str]
) -> None:
    file = write_config(tmp_path, LINES.replace("WHEN", "block"), {})
    registry = load_plugins()
    async with open_config_harness(load(file, registry), registry, tmp_path) as bus:
        bus.targets["x"].answer("422")
        for number in range(2):
            await bus.send("r", f'{{"k": "a", "n": {number}}}')
        await bus.settled()
        assert await states(bus, "x") == ["dead", "due"]
    write_config(tmp_path, LINES.replace("WHEN", then), {})
    async with open_config_harness(load(file, registry), registry, tmp_path) as bus:
        await bus.settled()
        assert await states(bus, "x") == after
        assert (await bus.bus.store.query(check_accounting_now)).balanced


SPLITS = (
    BEGIN
    + '[target.down]\nmemory = "down"\npaused = "away"\n[target.up]\nmemory = "up"\n'
    + "".join(
        f'[route.{name}]\nfrom = {{ memory = "{name}" }}\n'
        f'do = [{{ read = "json" }}, {{ split = "body" }}, {{ write = "json" }}]\nto = ["{name}"]\n'
        for name in ("down", "up")
    )
)


async def test_splits_that_wait_for_room_at_one_target_hold_up_no_split_for_another(monkeypatch) -> None:
    monkeypatch.setattr("esb.engine.staged.part_reader.MAX_CHUNK_PARTS", 200)
    async with open_harness(SPLITS) as bus:
        bus.bus.store.backlog.set_limit("down", rows=1)
        many = "[" + ",".join(str(number) for number in range(450)) + "]"
        for _ in range(10):
            await bus.send("down", many) if await room(bus) else None
        for _ in range(3):
            await bus.send("up", "[1, 2, 3]")
        for _ in range(3):
            await bus.settled()
        assert len(bus.targets["up"].taken) == 9
        made = len(await states(bus, "down"))
        assert 0 < made <= 4 * 200, "a chunk of each that was begun, and no more while there is no room"
        bus.bus.store.backlog.set_limit("down", rows=10_000)
        await bus.advance(5)
        await bus.bus.pauses.resume("target", "down")
        await bus.advance(5)
        assert len(bus.targets["down"].taken) % 450 == 0
        assert len(bus.targets["down"].taken) > 0
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def room(bus: Harness) -> bool:
    return bus.bus.store.admission_error(["down"]) is None
