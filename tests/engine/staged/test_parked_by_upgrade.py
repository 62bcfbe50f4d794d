"""Work that needs a configuration which this release cannot run is parked whole, and arrives after its release."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from support import held_items
from support.earlier_configs import EARLIER_FORMAT, rewrite_stored
from support.message_outcomes import balanced

from esb import Reply
from esb.admin.changes.stranded_work import count_stranded_work
from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
{target_keys}
target.api.memory = "api"
[route.r]
from = {{ memory = "r" }}
bad = "quarantine"
{keys}
do = [{{ read = "json" }}, {steps}, {{ write = "json" }}]
to = ["out"]
"""
ENRICH = '{ enrich = "api", with = "{body.n}", into = "body.found" }'
GATHER = '{ gather = "all", until = { max_age = "10m" }, into = "%s" }'
COUNT = '{ set = { "body.count" = "source.gathered.count" } }'
SPLIT = '{ split = "body.rows" }'
GATHER_PARTS = '{ gather = "split" }'
ROWS = {"rows": [{"n": 1}, {"n": 2}]}
FOUND = [{"n": 1, "found": {}}, {"n": 2, "found": {}}]
TWO = [{"n": 1}, {"n": 2}]


class Way(NamedTuple):
    """A route at which `sent` stays open, the groups and messages that the plan counts, and the right deliveries."""

    steps: str
    sent: list[Any]
    counted: tuple[int, int]
    delivered: list[Any]
    keys: str = ""


WAYS = {
    "gather": Way(GATHER % "list", TWO, (1, 0), [TWO]),
    "merge": Way(f"{GATHER % 'merge'}, {COUNT}", [{"a": 1}, {"b": 2}], (1, 0), [{"a": 1, "b": 2, "count": 2}]),
    "last": Way(GATHER % "last", TWO, (1, 0), [{"n": 2}]),
    "resequence": Way('{ resequence = "{body.n}", first = 0, gap = "10m" }', TWO, (0, 2), TWO),
    "enrich": Way(ENRICH, TWO, (0, 2), FOUND),
    "order_by": Way(ENRICH, TWO, (0, 2), FOUND, 'order_by = "all"\nonce = "{body.n}"'),
    "once": Way(ENRICH, TWO, (0, 2), FOUND, 'once = "{body.n}"'),
    "parts": Way(f"{SPLIT}, {ENRICH}", [ROWS], (0, 2), FOUND),
    "gathered parts": Way(f"{SPLIT}, {ENRICH}, {GATHER_PARTS}", [ROWS], (0, 3), [FOUND]),
}


class Upgrade:
    """One data folder, with which a bus runs before and after an upgrade."""

    def __init__(self, folder: Path, steps: str, keys: str = "") -> None:
        self.file = folder / "routes.toml"
        in_order = 'target.out.order_by = "all"' if "resequence" in steps else ""  # as `esb check` demands
        self.file.write_text(CONFIG.format(steps=steps, keys=keys, target_keys=in_order))
        self.registry = load_plugins()
        self.clock = VirtualClock()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Harness]:
        config = load(self.file, self.registry)
        async with open_config_harness(config, self.registry, self.file.parent, clock=self.clock) as bus:
            yield bus

    async def leave_open(self, bodies: list[Any], *answers: Any) -> None:
        """Sends these bodies while the other system fails, after its `answers`. Then the release is replaced."""
        async with self.running() as bus:
            bus.targets["api"].answer(*answers, "503 for 1h")
            for body in bodies:
                await bus.send("r", json.dumps(body))
                await bus.settled()
            assert bus.targets["out"].bodies == []
        rewrite_stored(self.file.parent / "var", *EARLIER_FORMAT)
        self.file.write_text(f"{self.file.read_text()}# upgraded\n")

    def count(self) -> list[tuple[int, int]]:
        counted = count_stranded_work(load(self.file, self.registry), self.registry)
        return [(item["groups"], item["messages"]) for item in counted]


async def go_on(bus: Harness) -> list[str]:
    """Lets all times end. Returns the cause of each parked item."""
    bus.targets["api"].answer(*[Reply(body=b"{}")] * 4)
    await bus.advance(1200)
    return [item.cause for item in await held_items.found(bus.bus.store, "parked")]


async def release(bus: Harness, which: Selection = Selection()) -> list[str]:
    await held_items.release(bus.bus.store, "parked", which, OperatorAction(what="release"))
    bus.bus.outbound.wake()
    return await go_on(bus)


def delivered(bus: Harness) -> list[Any]:
    return [json.loads(body) for body in bus.targets["out"].bodies]


@pytest.mark.parametrize("name", WAYS)
@pytest.mark.soak(ci_step=4)
async def test_open_work_is_counted_and_parked_and_arrives_once_after_its_release(name: str, tmp_path: Path) -> None:
    way = WAYS[name]
    upgrade = Upgrade(tmp_path, way.steps, way.keys)
    await upgrade.leave_open(way.sent)
    assert upgrade.count() == [way.counted]
    async with upgrade.running() as bus:
        causes = await go_on(bus)
        assert (set(causes), delivered(bus)) == ({"no-table"}, [])
        assert await release(bus) == []
        has_order = "order_by" in way.keys or "resequence" in way.steps  # other requests end in any order
        assert (delivered(bus) if has_order else sorted(delivered(bus), key=str)) == way.delivered
        assert await balanced(bus)
    assert upgrade.count() == []


@pytest.mark.parametrize("first", ["source", "part"])
@pytest.mark.soak(ci_step=2)
async def test_a_split_whose_parts_are_half_gathered_arrives_whole_in_any_order_of_release(
    first: str, tmp_path: Path
) -> None:
    upgrade = Upgrade(tmp_path, WAYS["gathered parts"].steps)
    await upgrade.leave_open([ROWS], Reply(body=b"{}"))
    async with upgrade.running() as bus:
        await go_on(bus)
        whole, part = sorted(await held_items.found(bus.bus.store, "parked"), key=lambda item: item.row)
        await release(bus, Selection(ids=[whole.id if first == "source" else part.id]))
        assert await release(bus) == []
        assert delivered(bus) == [FOUND]
        assert await balanced(bus)


async def test_a_message_that_a_new_one_frees_from_its_sequence_is_no_duplicate_of_itself(tmp_path: Path) -> None:
    upgrade = Upgrade(tmp_path, WAYS["resequence"].steps)
    await upgrade.leave_open(TWO)
    async with upgrade.running() as bus:
        await bus.send("r", '{"n": 0}')
        assert await go_on(bus) == ["no-table", "no-table"]
        assert await release(bus) == []
        assert delivered(bus) == [{"n": 0}, *TWO]


async def test_a_group_that_gets_a_new_message_goes_on_without_a_release(tmp_path: Path) -> None:
    upgrade = Upgrade(tmp_path, WAYS["gather"].steps)
    await upgrade.leave_open(TWO)
    async with upgrade.running() as bus:
        await bus.send("r", '{"n": 3}')
        assert await go_on(bus) == []
        assert delivered(bus) == [[*TWO, {"n": 3}]]


@pytest.mark.parametrize("name", ["gather", "resequence", "gathered parts"])
@pytest.mark.soak(ci_step=3)
async def test_the_work_of_format_2_with_a_fault_that_was_only_a_warning_arrives_whole(
    name: str, tmp_path: Path
) -> None:
    way = WAYS[name]
    upgrade = Upgrade(tmp_path, way.steps)
    await upgrade.leave_open(way.sent)
    rewrite_stored(tmp_path / "var", EARLIER_FORMAT[1], 'esb = 2\ntarget.old.file = "old/{2026-01}"')
    assert upgrade.count() == [way.counted]
    async with upgrade.running() as bus:
        assert set(await go_on(bus)) == {"no-table"}
        assert await release(bus) == []
        assert delivered(bus) == way.delivered


async def test_the_work_of_a_configuration_with_a_renamed_key_is_not_parked(tmp_path: Path) -> None:
    upgrade = Upgrade(tmp_path, WAYS["gather"].steps)
    await upgrade.leave_open(TWO)
    rewrite_stored(tmp_path / "var", EARLIER_FORMAT[1], 'esb = 2\nbus.canary = { table = "next.toml" }')
    assert upgrade.count() == []
    async with upgrade.running() as bus:
        assert await go_on(bus) == []
        assert delivered(bus) == [TWO]
