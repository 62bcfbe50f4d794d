"""The plan of a new route says what it reads, and why it would be down."""

import asyncio
import socket

import pytest
from support.draft_api import Api
from support.draft_config import CONFIG
from support.page_bus import open_page_bus

from esb.admin.changes import plan_process
from esb.admin.changes.config_plan import describe_warnings
from esb.admin.changes.plan_main import make_plan


@pytest.fixture
async def api(tmp_path, monkeypatch):
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))
    async with open_page_bus(tmp_path, CONFIG, sources=True) as opened:
        yield Api(opened.client)


async def plan_route(api, source):
    draft = await api.edit("[route.orders]", f'[route.north]\nfrom = {{ {source} }}\nto = ["erp"]\n[route.orders]')
    plan = await api("plan", **draft)
    return {**draft, "plan": plan["hash"]}, list(describe_warnings(plan))


@pytest.mark.slow
async def test_applying_a_draft_makes_the_folder(api, tmp_path):
    request, notes = await plan_route(api, 'file = "partners/north", match = "*.xml", settled = "1s"')
    assert notes == ["route north reads from file: partners/north", "route north gets the new folder partners/north"]
    assert (await api("apply", **request, probe=True))["applied"]
    assert (tmp_path / "partners/north").is_dir()


async def test_the_plan_of_a_file_warns_of_a_missing_folder(api, tmp_path):
    (tmp_path / "routes.toml").write_text(CONFIG + '[route.b]\nfrom = { file = "b" }\nto = ["erp"]\n')
    notes = list(describe_warnings(await api("/plan")))
    assert notes[0] == "! route b will be down: the folder b is missing or not readable"


@pytest.mark.slow
async def test_the_plan_warns_of_a_source_on_the_folder_of_a_target(api):
    _, notes = await plan_route(api, 'file = "./out/", match = "*.xml", settled = "1s"')
    assert notes[0].startswith("! route north reads where the target erp writes")


@pytest.mark.slow
async def test_the_plan_warns_of_a_taken_port_and_of_a_server_that_is_missing(api):
    with socket.create_server(("127.0.0.1", 0)) as server:
        listening = f'mllp = "127.0.0.1:{server.getsockname()[1]}"'
        dialing = f"{listening}, dial = true"
        assert "another program has taken that port" in (await plan_route(api, listening))[1][0]
        assert "!" not in str((await plan_route(api, dialing))[1])
    assert "!" not in str((await plan_route(api, listening))[1])
    assert "where no program listens" in (await plan_route(api, dialing))[1][0]
