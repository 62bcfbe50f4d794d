"""Processing again groups its findings by the changes that cause them, and sends those that are chosen."""

import asyncio
import json
import re
import shlex
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

import pytest
from lxml import html
from support.command_bus import CommandBus
from support.waiting import until
from support.wrong_plant import CONFIG, MENDED, Plant, open_plant

from esb.admin.changes import applying
from esb.admin.messages.past_configs import LoadedConfig
from esb.cli.client import call_api
from esb.features.replay.again import causes, command
from esb.features.replay.again.handlers import process_again
from esb.features.replay.again.report import list_choices
from esb.features.replay.requests import ProcessAgainRequest

pytestmark = pytest.mark.slow


def with_field(config: str) -> str:
    return config.replace("[map.order]", '[map.order]\nchannel = { text = "web" }')


def to_wms(config: str) -> str:
    return config.replace('["erp"]', '["wms"]')


async def deploy(plant: Plant, *configs: str) -> Any:
    bus = plant.harness.bus
    await applying.begin(bus)
    for config in configs:
        await plant.harness.advance(1)
        await plant.apply(config)
        await applying.begin(bus)  # a harness writes no history
    return await plant.get("/process-again?route=orders", "paula")


@pytest.mark.parametrize(
    ("configs", "counts"),
    [
        ([with_field(CONFIG), with_field(MENDED)], [2, 1]),
        ([CONFIG + "# a comment\n", MENDED, MENDED + "# a comment\n"], []),
        ([with_field(CONFIG), with_field(MENDED), MENDED], []),
        ([to_wms(CONFIG), CONFIG, MENDED], []),
        ([CONFIG.replace("WRONG", "A2"), MENDED], []),
    ],
    ids=["two causes", "changes without effect", "an undone field", "an undone detour", "two attempts"],
)
async def test_only_changes_with_an_effect_are_causes(tmp_path: Path, configs: list[str], counts: list[int]) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(1, 5001)
        preview = await deploy(plant, *configs)
        assert [cause["repeats"] for cause in list_choices(preview)] == counts
        assert all("(map order" in cause["about"] for cause in preview["causes"])


async def test_large_configurations_are_loaded_one_after_another_and_give_the_same_causes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    alive: WeakSet[LoadedConfig] = WeakSet()
    counts = []

    def load(*arguments: Any) -> LoadedConfig:
        loaded = LoadedConfig(*arguments)
        alive.add(loaded)
        counts.append(len(alive))
        return loaded

    async with open_plant(tmp_path) as plant:
        await plant.order(1, 5001)
        comments = [f"{CONFIG}# comment {number}\n" for number in range(2)]
        small = await deploy(plant, *comments, with_field(CONFIG), with_field(MENDED))
        monkeypatch.setattr(causes, "MAX_OPEN_BYTES", 0)
        monkeypatch.setattr(causes, "LoadedConfig", load)
        large = await plant.get("/process-again?route=orders", "paula")
        assert (large["causes"], large["findings"]) == (small["causes"], small["findings"])
        assert max(counts) == 2, "the two sides of one change"

        counts.clear()
        await plant.post("/process-again", route="orders", name="one", causes=[list_choices(large)[0]["name"]])
        while (await plant.get("/replays/one"))["phase"] == "running":
            await plant.harness.advance(0.5)
        assert await plant.taken(field="id") == [1, 5001, 1, 5001]
        assert len(counts) == 5 + 2 * 2, "each configuration once, and the sides of both causes"


async def test_a_withdrawal_is_only_chosen_with_its_replacement(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, 1) as plant:
        preview = await deploy(plant, CONFIG.replace('["erp"]', '["erp", "wms"]'), to_wms(CONFIG))
        assert [set(cause["counts"]) for cause in preview["causes"]] == [{"missing", "withdrawn"}] * 2


async def test_the_page_sends_only_the_ticked_change(tmp_path: Path) -> None:
    address = "/ui/process-again?route=orders"
    async with open_plant(tmp_path) as plant:
        await plant.order(1, 5001)
        await deploy(plant, with_field(CONFIG), with_field(MENDED))
        names = html.fromstring(await plant.get(address)).xpath("//input[@name='cause']/@value")
        await plant.post(address, name="none", offered=names)
        await plant.post(address, name="one", offered=names, cause=names[1])
        while (await plant.get("/replays/one"))["phase"] == "running":
            await plant.harness.advance(0.5)
        assert await plant.taken(field="id") == [1, 5001, 1]
        assert "an earlier run has left this out" in await plant.get(address)


async def test_the_api_repeats_nothing_without_a_choice(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG) as plant:
        await plant.order(1, 5001)
        await deploy(plant, with_field(CONFIG), with_field(MENDED))
        started = await plant.post("/process-again", route="orders", name="one")
        while (await plant.get("/replays/one"))["phase"] == "running":
            await plant.harness.advance(0.5)
        assert await plant.taken(field="id") == [1, 5001]
        assert "--cause" in str(started["warnings"])


async def test_a_replay_asks_for_a_choice_when_another_route_has_the_former_name(tmp_path: Path) -> None:
    def rename(config: str) -> str:
        renamed = config.replace("[route.orders]", '[route.sales]\nwas = "orders"')
        return renamed + '[route.orders]\nfrom = { memory = "other" }\nto = ["wms"]\n'

    async with open_plant(tmp_path) as plant:
        await plant.order(1, 5001)
        await deploy(plant, rename(with_field(CONFIG)), rename(with_field(MENDED)))
        started = await plant.post("/process-again", route="sales", name="one")
        assert "--cause" in str(started["warnings"])


@pytest.mark.parametrize(("number", "counts"), [(1, [1, 0]), (5002, [])], ids=["corrected", "not affected"])
async def test_a_correction_whose_findings_are_left_out_is_still_a_cause(
    tmp_path: Path, number: int, counts: list[int]
) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(5001)
        await deploy(plant, with_field(CONFIG))
        plant.harness.targets["erp"].answer("422")
        await plant.order(number)
        assert (await plant.post("/held/dead/discard", all=True, reason="entered by hand"))["discarded"] == 1
        preview = await deploy(plant, with_field(MENDED))
        assert [cause["repeats"] for cause in list_choices(preview)] == counts


RATES = """esb = 2
defaults = { owner = "ops@example.org" }
[lookup.rates]
sql = "SELECT currency, rate FROM rate"
url = "sqlite:rates.db"
every = "1s"
key = "currency"
[map.order]
id = "body.id"
plant = "body.id == 1 ? 'WRONG' : 'B2'"
rate = "lookup('rates', body.currency).rate"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]
[target.erp]
file = "erp"
name = "{body.id}-{body.rate}.json"
"""


def test_a_replay_repeats_nothing_for_a_moved_rate_until_it_is_chosen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def execute(script: str) -> None:
        with closing(sqlite3.connect(tmp_path / "rates.db")) as db:
            db.executescript(script)

    def arrived() -> list[int]:
        return sorted(json.loads(file.read_text())["id"] for file in (tmp_path / "erp").glob("[!.]*"))

    execute("CREATE TABLE rate (currency, rate); INSERT INTO rate VALUES ('USD', '1.1')")
    bus = CommandBus(tmp_path, RATES)
    bus.json("lookups")
    again = ("messages", "replay", "--route", "orders", "--process-again")
    with bus.running("--workers", "2"):
        for number in (1, 2, 3):
            bus.accepted("orders", json.dumps({"id": number, "currency": "USD"}))
        asyncio.run(until(lambda: bus.json("status")["targets"][0]["delivered"] == 3))
        execute("UPDATE rate SET rate = '1.2'")
        asyncio.run(until(lambda: bus.json(*again, "--diff")["ready"] == 3))
        (tmp_path / "routes.toml").write_text(RATES.replace("WRONG", "A1"))
        assert bus.call("apply", "--yes").exit_code == 0
        fields = ProcessAgainRequest(route="orders", name="api")
        assert call_api(tmp_path / "routes.toml", process_again, fields)["warnings"]
        refused = bus.call(*again)
        assert (refused.exit_code, arrived()) == (1, [1, 2, 3])
        assert "lookup rates" in refused.output
        _, correction = re.findall(r"to send these: esb (.*)", refused.output)
        assert bus.option in correction
        assert bus.json(*shlex.split(correction))["ready"] == 1
        assert (bus.call(*again).exit_code, arrived()) == (1, [1, 1, 2, 3])
        monkeypatch.setattr(command, "os", SimpleNamespace(isatty=lambda _: True))
        monkeypatch.setattr("click.confirm", lambda *_, **__: True)
        assert (bus.call(*again).exit_code, arrived()) == (0, [1, 1, 2, 2, 3, 3])
