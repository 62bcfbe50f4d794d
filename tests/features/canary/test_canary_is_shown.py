"""A canary is in the plan, in the status and on the pages."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.page_bus import PageBus, open_page_bus

from esb.admin.changes.applying import reload
from esb.admin.changes.impact_words import describe_effect
from esb.admin.changes.plan_main import PlanJob, make_plan
from esb.cli.monitoring.status import _print_status

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
name = "b"
[defaults]
owner = "t@example.org"
[target.erp]
memory = "erp"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { set = { "body.plant" = "'north'" } }, { write = "json" }]
to = ["erp"]
"""
FILES = {"next.toml": CONFIG.replace("'north'", "body.n > 1 ? 'south' : 'north'")}


def with_canary(share: str = "50%", config: str = "next.toml") -> str:
    return CONFIG.replace("[bus]", f'[bus]\ncanary = {{ config = "{config}", share = "{share}" }}')


async def plan(page: PageBus, text: str) -> Any:
    config = page.harness.bus.config
    config.file.write_text(text)
    return await asyncio.to_thread(make_plan, PlanJob(str(config.file), config.hash, 100))


async def test_the_plan_counts_the_messages_that_the_canary_would_change(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as page:
        for number in range(4):
            await page.harness.send("r", f'{{"n": {number}}}')
        await page.harness.settled()
        impact = (await plan(page, with_canary()))["impact"]
        assert (impact["same"], impact["changed"], impact["counts"]["body"]) == (2, 2, 2)
        (group,) = impact["groups"]
        assert describe_effect(group).endswith(f" in {group['fields'][0]}, if the canary gets them (50%)")
        assert "south" in group["details"][0]

        both = (await plan(page, with_canary().replace("north", "east")))["impact"]
        assert (both["same"], both["changed"], both["counts"]["body"]) == (0, 4, 4)

        silent = await plan(page, with_canary("0%"))
        assert (silent["impact"]["same"], "sends nothing" in silent["notes"][0]["text"]) == (4, True)
        assert "cannot start" in (await plan(page, with_canary(config="gone.toml")))["notes"][0]["text"]

        first = page.harness.bus.config.hash
        page.harness.bus.config.file.write_text(FILES["next.toml"])
        await reload(page.harness.bus)
        earlier = with_canary(config=first[:12]).replace("'north'", "body.n > 1 ? 'south' : 'north'")
        assert (await plan(page, earlier))["impact"]["changed"] == 2


async def test_status_and_pages_name_a_canary_while_it_runs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as page:

        async def count_places() -> int:
            _print_status(await (await page.client.get("/status")).json(), is_unfolded=False)
            texts = [capsys.readouterr().out, await page.text("/"), await page.text("/ui/config")]
            return sum("The canary next.toml handles 50% of the messages" in text for text in texts)

        (tmp_path / "routes.toml").write_text(with_canary())
        await reload(page.harness.bus)
        assert await count_places() == 3
        assert (await page.client.post("/canary/undo", json={})).status == 200
        assert await count_places() == 0
        assert "was undone" in (await plan(page, with_canary() + "# a remark\n"))["notes"][0]["text"]


async def test_a_plan_is_outdated_when_the_file_of_its_canary_changes(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as page:
        first = await plan(page, with_canary())
        (tmp_path / "next.toml").write_text(CONFIG.replace("north", "west"))
        assert (await page.client.post("/apply", json={"plan": first["hash"]})).status == 409
        second = await plan(page, with_canary())
        assert (await page.client.post("/apply", json={"plan": second["hash"]})).status == 200
