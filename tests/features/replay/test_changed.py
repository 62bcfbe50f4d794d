"""Deliveries that went out with a wrong value are listed, downloaded and sent again, and only those."""

import asyncio
import csv
import html
import io
import json
import re
from pathlib import Path
from typing import Any

import openpyxl
import pytest
from support.command_bus import CommandBus
from support.http_peer import peer
from support.table_bus import CONFIG as TABLE_CONFIG
from support.table_bus import open_table_bus
from support.users import bearer
from support.waiting import until
from support.wrong_plant import CONFIG, Plant, open_plant

LIST = "/ui/process-again?target=erp"
HANDED_OVER = CONFIG.replace('to = ["erp"]', 'to = ["route:out"]\n[route.out]\nfrom = { route = true }\nto = ["erp"]')
MAPPED_THEN_SPLIT = CONFIG.replace("[route.orders]", '[map.rows]\nrows = "[body]"\n[route.orders]').replace(
    '{ map = "order" },', '{ map = "order" }, { map = "rows" }, { split = "body.rows" },'
)


def form_of(page: str) -> dict[str, str]:
    return {name: html.unescape(value) for name, value in re.findall(r'hidden" name="(\w+)" value="([^"]*)"', page)}


async def finish_replays(plant: Plant) -> None:
    while any(run["phase"] == "running" for run in (await plant.get("/replays"))["replays"]):
        await plant.harness.advance(1)


@pytest.mark.slow
@pytest.mark.parametrize("config", [CONFIG, HANDED_OVER, MAPPED_THEN_SPLIT], ids=["direct", "handed over", "split"])
async def test_the_button_at_a_target_sends_only_the_changed_ones_and_only_once(tmp_path: Path, config: str) -> None:
    async with open_plant(tmp_path, config) as plant:
        await plant.order(4711, 5001, 4712)
        await plant.apply(config.replace("WRONG", "A1"))
        assert LIST in await plant.get("/ui/targets/erp")
        form = form_of(await plant.get(LIST))
        for name in ("first", "second"):
            await plant.post(LIST, **form | {"name": name, "add": "1"})
            await finish_replays(plant)
            assert await plant.taken() == ["WRONG", "B2", "WRONG", "A1", "A1"]
        assert (await plant.get("/process-again?target=erp"))["different"] == {}


async def test_a_download_keeps_texts_and_has_values_only_with_the_right_and_a_record(tmp_path: Path) -> None:
    config = CONFIG.replace("body.id < 5000 ? 'WRONG' : 'B2'", "'WRONG'")
    async with open_plant(tmp_path, config) as plant:
        await plant.order("00123", "=cmd|x")
        await plant.apply(config.replace("WRONG", "A1"))

        async def download(user: str, format: str) -> bytes:
            address = f"/ui/process-again/download?target=erp&format={format}"
            return await (await plant.bus.client.get(address, headers=bearer(user))).read()

        rows = list(csv.reader(io.StringIO((await download("otto", "csv")).decode("utf-8-sig"))))
        assert [(row[0], row[-1]) for row in rows[1:]] == [('="00123"', ""), ("'=cmd|x", "")]
        assert "view payloads" not in str(await plant.get("/actions", "ada"))
        sheet = openpyxl.load_workbook(io.BytesIO(await download("paula", "xlsx"))).active
        assert [(cell.value, cell.data_type) for cell in sheet["A"][1:]] == [("00123", "s"), ("=cmd|x", "s")]
        assert sheet["I2"].value == 'plant: "A1", was "WRONG"'
        assert f"/process-again target erp {rows[1][1]}" in str(await plant.get("/actions", "ada"))
        assert (await plant.bus.client.post(LIST, data={"name": "x"}, headers=bearer("vera"))).status == 403


@pytest.mark.slow
async def test_a_change_of_a_table_finds_only_the_deliveries_with_its_old_value(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:
        await tables.order(1)
        await tables.change(code="B", plant="Bern")
        await tables.order(2)
        await tables.order(3, code="K")
        change = (await tables.change(code="B", plant="Bonn"))["change"]
        await tables.order(4)
        await tables.harness.apply_config(TABLE_CONFIG.replace("[map.order]", "[map.order]\nversion = '2'"))
        which = {"table": "plants.csv", "change": change}
        found = await tables.get("/process-again", **which)
        assert [(item["keys"], item["details"]) for item in found["findings"]] == [({"order": "2"}, [])]
        journal = await (await tables.client.get("/actions", headers=bearer("ada"))).text()
        assert f"/tables/process-again table plants.csv {found['findings'][0]['id']}" in journal
        await tables.post("/process-again", "vera", 403, name="refused", **which)
        await tables.post("/process-again", name="first", **which)
        await until(lambda: len(tables.sent()) == 5)
        await tables.harness.settled()
        assert (await tables.get("/process-again", **which))["ready"] == 0
        assert tables.sent() == ["Bonn", "Bern", "Köln", "Bonn", "Bonn"]


@pytest.mark.slow
async def test_an_editor_sees_the_number_and_five_messages_and_gets_no_download_that_lacks_rows(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:
        for number in range(6):
            await tables.order(number)
        change = (await tables.change(code="B", plant="Bern"))["change"]
        address = "/ui/tables/plants.csv/messages"
        page = await (await tables.client.get(f"{address}?mistake=1", headers=bearer("edda"))).text()
        assert ("Process 6 messages again" in page, "order 4" in page, "order 5" in page) == (True, True, False)
        for user, status in (("edda", 403), ("otto", 403), ("ada", 200)):
            response = await tables.client.get(f"{address}/download?change={change}", headers=bearer(user))
            assert response.status == status


WORKERS_CONFIG = """esb = 2
[defaults]
owner = "ops@example.org"
safe_to_repeat = true
[lookup.plants]
csv = "plants.csv"
key = "site"
value = "plant"
[map.order]
id = "body.id"
plant = 'lookup("plants", body.site)'
[target.wms]
http = "POST {url}"
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}, {{ map = "order" }}, {{ write = "json" }}]
to = ["wms"]
"""


@pytest.mark.slow
async def test_with_workers_the_commands_send_each_changed_delivery_once(tmp_path: Path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "plants.csv").write_text("site,plant\nHH,1000\nK,3900\n")
    async with peer() as wms:
        bus = CommandBus(tmp_path, WORKERS_CONFIG.format(url=wms.url()))

        async def call(line: str) -> Any:
            return await asyncio.to_thread(bus.json, *line.split())

        async def correct(plant: int) -> str:
            draft = (await call(f"tables edit plants.csv site=K plant={plant}"))["draft"]["id"]
            return (await call(f"tables apply {draft} --why wrong --yes"))["change"]

        async def have_arrived(count: int) -> bool:
            return (await call("status"))["targets"][0]["delivered"] == count

        async with bus.running_beside("--workers", "2"):
            for number, site in enumerate(["K", "HH", "K", "HH", "K"]):
                await asyncio.to_thread(bus.accepted, "orders", json.dumps({"id": number, "site": site}))
            await until(lambda: have_arrived(5))
            await correct(3100)
            suggested = (await call("messages replay --route orders --target wms --diff"))["next"]
            assert suggested.endswith(" --process-again")
            assert [(await call(suggested.removeprefix("esb ")))["ready"] for _ in range(2)] == [3, 0]
            line = f"tables replay plants.csv {await correct(3000)} --delivered"
            assert (await call(f"{line} --dry-run"))["replay"] is None
            assert (await call(f"{line} --since 1h"))["different"] == {"wms": 3}
            await until(lambda: have_arrived(11))
            assert (await call(f"{line} --since 1h"))["ready"] == 0
        assert [json.loads(item.body)["plant"] for item in wms.seen[5:]] == ["3100"] * 3 + ["3000"] * 3
