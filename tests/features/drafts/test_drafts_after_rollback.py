"""Drafts begin from what runs, so a rolled-back change does not return with them."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.draft_api import Api, seen
from support.draft_config import CONFIG
from support.page_bus import open_page_bus

from esb.admin.changes import plan_process
from esb.admin.changes.applying import reload
from esb.admin.changes.plan_main import make_plan
from esb.admin.control_bus import create_control_bus
from esb.config.locations import write_files
from esb.features.drafts.deployments import DeploymentWatch

pytestmark = pytest.mark.slow

MAIN = CONFIG.replace("esb = 2\n", 'esb = 2\ninclude = ["parts/*.toml"]\n')
FILES = {"parts/var.toml": '[var]\nplant = "north"\n', "contracts/order@1.json": '{"type": "object"}'}


@pytest.fixture(autouse=True)
def plan_without_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))


async def deploy_and_roll_back(api: Api, folder: Path, files: dict[str, str]) -> None:
    write_files(folder, files)
    await api("/apply", plan=(await api("/plan"))["hash"])
    await api.roll_back()


def problems_of(draft: Any) -> str:
    return " ".join(item["text"] for item in draft["problems"])


async def test_a_draft_takes_a_rolled_back_change_out_of_every_file(tmp_path: Path) -> None:
    wrong = {
        "routes.toml": MAIN.replace("body.id", "body.wrong"),
        "parts/var.toml": '[var]\nplant = "wrong"\n',
        "parts/new.toml": '[var]\nother = "wrong"\n',
        "contracts/order@1.json": '{"type": "array"}',
        "contracts/order@2.json": '{"type": "array"}',
    }
    async with open_page_bus(tmp_path, MAIN, FILES, sources=True) as page:
        api = Api(page.client)
        await deploy_and_roll_back(api, tmp_path, wrong)
        draft = await api.edit()
        plan = await api("plan", **draft)
        assert {change["kind"] for change in plan["changes"]} == {"map"}
        (note,) = (item["text"] for item in plan["notes"] if "rolled-back" in item["text"])
        assert all(name in note for name in wrong)
        await api("apply", **draft, plan=plan["hash"])
        assert (await api("/status"))["problems"] == []
    on_disk = {name: (tmp_path / name).read_text() for name in wrong if (tmp_path / name).exists()}
    assert on_disk == {**FILES, "routes.toml": MAIN.replace("number =", "no =", 1)}


async def test_an_older_draft_leaves_a_rolled_back_edit_out(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as page:
        api = Api(page.client)
        await api("apply", **await api.planned(await api.edit("body.id", "body.wrong")))
        older = await api.edit("Sales IT", "Shop")
        await api.roll_back()
        assert not (await api("show", **older))["is_valid"]
        merged = await api("show", **seen(await api("merge", **older)))
        assert (merged["is_valid"], "Shop" in merged["text"], "wrong" in merged["text"]) == (True, True, False)
        await api("apply", **await api.planned(seen(merged)))
    text = (tmp_path / "routes.toml").read_text()
    assert ("Shop" in text, "wrong" in text) == (True, False)


async def test_an_edit_on_disk_is_a_conflict_and_no_merge_brings_a_rolled_back_change_back(tmp_path: Path) -> None:
    wrong = MAIN.replace("body.id", "body.wrong")
    async with open_page_bus(tmp_path, MAIN, FILES) as page:
        api = Api(page.client)
        await deploy_and_roll_back(api, tmp_path, {"routes.toml": wrong})
        draft = await api.edit("Sales IT", "Shop")
        write_files(tmp_path, {"parts/var.toml": '[var]\nplant = "east"\n'})
        assert "not applied yet, in parts/var.toml" in problems_of(await api("show", **draft))
        write_files(tmp_path, {**FILES, "routes.toml": wrong + "# a remark\n"})
        assert "routes.toml was edited on disk after the rollback" in problems_of(await api("show", **draft))
        await api("merge", status=409, **draft)
        await api("apply", status=409, **draft, plan="0" * 12)


async def test_a_deployment_that_lacks_a_rolled_back_edit_leaves_no_draft(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as page:
        api = Api(page.client)
        bus = page.harness.bus
        bus.parts.add(DeploymentWatch(create_control_bus(bus)))
        await api("apply", **await api.planned(await api.edit()))
        await api.roll_back()
        await api("/status")
        (tmp_path / "routes.toml").write_text("# newer\n" + CONFIG)
        await reload(bus)
        assert "A deployment lacks" not in str(await api("/status"))
