"""The people of a new route learn what it reads, why it would be down, and whether it runs."""

import asyncio
import socket

import pytest
from support.draft_config import CONFIG
from support.page_bus import open_page_bus
from support.users import bearer

from esb.admin.changes import plan_process
from esb.admin.changes.config_plan import describe_warnings
from esb.admin.changes.plan_main import make_plan

TEMPLATES = """
[template.folder]
editors = ["erika"]
approvers = ["olga"]
params.folder = { about = "the folder" }
params.every = { type = "duration", default = "1s" }
params.least = { type = "number", default = 0 }
route.from = { file = "${folder}", match = "*.xml", settled = "${every}" }
route.about = "from ${least}"
route.to = ["erp"]
[template.port]
editors = ["erika"]
approvers = ["olga"]
params.address = { about = "HOST:PORT" }
params.dial = { type = "boolean", default = false }
route.from = { mllp = "${address}", dial = "${dial}" }
route.to = ["erp"]
"""


@pytest.fixture
async def bus(tmp_path, monkeypatch):
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))
    async with open_page_bus(tmp_path, CONFIG + TEMPLATES, sources=True) as opened:
        yield opened


async def get(bus, path, user, **fields):
    return await (await bus.client.get(path, params=fields, headers=bearer(user))).json()


async def post(bus, path, user, **fields):
    return await (await bus.client.post(path, json=fields, headers=bearer(user))).json()


async def plan_form(bus, template, **fields):
    draft = await post(bus, "/drafts/submit", "erika", template=template, route="north", fields=fields)
    plan = await get(bus, "/drafts/plan", "olga", draft=draft["draft"])
    return {"draft": draft["draft"], "revision": 1, "plan": plan["hash"]}, list(describe_warnings(plan))


@pytest.mark.slow
async def test_an_approval_makes_the_folder_and_both_people_see_the_state(bus, tmp_path):
    request, notes = await plan_form(bus, "folder", folder="partners/north")
    assert notes == ["route north reads from file: partners/north", "route north gets the new folder partners/north"]
    assert (await post(bus, "/drafts/apply", "olga", **request, probe=True))["applied"]
    assert (tmp_path / "partners/north").is_dir()
    for user, states in (("erika", ["running"]), ("olga", ["running"]), ("emil", [])):
        assert [item["state"] for item in (await get(bus, "/drafts/routes", user))["routes"]] == states
    bus.harness.bus.services.health("route.north", "down", f"folder missing: {tmp_path}")
    (route,) = (await get(bus, "/drafts/routes", "erika"))["routes"]
    assert (route["state"], route["problems"]) == ("failing", ["Route north is down"])
    assert str(tmp_path) not in str(route)


async def test_the_plan_of_a_file_warns_of_a_missing_folder(bus, tmp_path):
    (tmp_path / "routes.toml").write_text(CONFIG + TEMPLATES + '[route.b]\nfrom = { file = "b" }\nto = ["erp"]\n')
    notes = list(describe_warnings(await get(bus, "/plan", "ada")))
    assert notes[0] == "! route b will be down: the folder b is missing or not readable"


@pytest.mark.slow
async def test_the_plan_warns_of_a_source_on_the_folder_of_a_target(bus):
    _, notes = await plan_form(bus, "folder", folder="./out/")
    assert notes[0].startswith("! route north reads where the target erp writes")


@pytest.mark.slow
async def test_the_plan_warns_of_a_taken_port_and_of_a_server_that_is_missing(bus):
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        assert "another program has taken that port" in (await plan_form(bus, "port", address=address))[1][0]
        assert "!" not in str((await plan_form(bus, "port", address=address, dial="true"))[1])
    assert "!" not in str((await plan_form(bus, "port", address=address))[1])
    assert "where no program listens" in (await plan_form(bus, "port", address=address, dial="true"))[1][0]


@pytest.mark.slow
async def test_all_wrong_fields_are_named_at_once_and_without_a_path(bus, tmp_path):
    fields = {"folder": "/etc", "every": "soon", "least": "many"}
    refusal = await post(bus, "/drafts/submit", "erika", template="folder", route="Müller Nord", fields=fields)
    assert sorted(line.split()[0] for line in refusal["detail"].splitlines()) == sorted([*fields, "route-name"])
    assert str(tmp_path) not in str(refusal) and "routes.toml" not in str(refusal)
