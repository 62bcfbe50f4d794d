"""Drafts of the configuration through the admin API."""

import asyncio
import base64
import codecs
import hashlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import aiohttp
import msgspec
import pytest
from support.command_bus import CommandBus
from support.draft_api import Api, seen
from support.draft_config import CONFIG
from support.page_bus import open_page_bus
from support.users import bearer, key_of

from esb.admin.changes import plan_process
from esb.admin.changes.applying import load_config, reload
from esb.admin.changes.plan_main import make_plan
from esb.admin.control_bus import create_control_bus
from esb.config.stored_tables import StoredTable, stored_path, version_of
from esb.errors import Busy
from esb.features.drafts import applying, queries
from esb.features.drafts.applied_edits import describe_taken_back
from esb.features.drafts.deployments import DeploymentWatch
from esb.features.drafts.startup import close_interrupted

pytestmark = pytest.mark.slow

SIGNED = CONFIG + '[bus]\napprove = 1\napprovers = "signers"\n[auth.signers]\napi-key = "file:keys"\n'
KEYS = f"sam, {hashlib.sha256(key_of('sam')[4:].encode()).hexdigest()}, sam\n"


@pytest.fixture(autouse=True)
def plan_without_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        yield Api(bus.client)


async def test_an_edit_changes_only_its_bytes_and_shows_no_secret(api: Api, tmp_path: Path) -> None:
    file, before = tmp_path / "routes.toml", codecs.BOM_UTF8 + CONFIG.replace("\n", "\r\n").encode()
    file.write_bytes(before)
    await api("/apply", plan=(await api("/plan"))["hash"])
    draft = await api.edit()
    shown = str(await api("show", **draft))
    assert not [
        line for line in CONFIG.splitlines() if ("_hash" in line or "password" in line) and line[-12:-1] in shown
    ]
    tried = await api("playground", draft=draft["draft"], route="orders", body=base64.b64encode(b'{"id": 7}').decode())
    assert '"no"' in str(tried["outputs"])
    assert (await api("apply", **await api.planned(draft)))["applied"]
    assert file.read_bytes() == before.replace(b"number =", b"no =")
    assert (await api("/drafts"))["drafts"] == (await api("/status"))["problems"] == []


async def test_a_draft_can_name_a_schema_in_a_subfolder(tmp_path: Path) -> None:
    (inner := tmp_path / "contracts/std/order.json").parent.mkdir(parents=True)
    inner.write_text('{"properties": {"id": {"type": "integer"}}}')
    (tmp_path / "contracts/order@1.json").write_text('{"$ref": "std/order.json"}')
    async with open_page_bus(tmp_path, CONFIG) as bus:
        api = Api(bus.client)
        draft = await api.edit('{ map = "order" }', '{ check = "order@1" }, { map = "order" }')
        body = base64.b64encode(b'{"id": "x"}').decode()
        assert "M230" in str(await api("playground", draft=draft["draft"], route="orders", body=body))
        assert (await api("apply", **await api.planned(draft)))["applied"]


async def test_a_draft_survives_a_restart(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        draft = await Api(bus.client).edit()
    async with open_page_bus(tmp_path, CONFIG) as bus:
        assert '+no = "body.id"' in (await Api(bus.client)("show", **draft))["changes"]


@pytest.mark.parametrize(
    ("old", "new", "line"),
    [
        ('["erp"]', '["epr"]', 15),
        ('"out"', '"out', 6),
        ('file = "out"', 'run = ["true"]', 6),
        ("# password", "about", 7),
    ],
)
async def test_an_error_has_its_line_and_stops_everything(api: Api, old: str, new: str, line: int) -> None:
    draft = await api.edit(old, new)
    assert [item["line"] for item in (await api("show", **draft))["problems"]] == [line]
    assert "errors" in await api("plan", **draft)
    await api("playground", status=409, draft=draft["draft"], route="orders", body="")
    await api("apply", status=409, **draft, plan="0" * 12)


async def test_a_change_on_disk_is_never_overwritten(api: Api, tmp_path: Path) -> None:
    draft, clashing = await api.planned(await api.edit()), await api.edit("Sales IT", "Sales")
    on_disk = CONFIG.replace('"Sales IT"', '"Shop"\nonce_for = "9d"')
    (tmp_path / "routes.toml").write_text(on_disk)
    await api("apply", status=409, **draft)
    assert '+owner = "Shop"' in (await api("show", **draft))["disk_changes"]
    await api("merge", status=409, **clashing)
    merged = seen(await api("merge", **seen(draft)))
    await api("save", status=409, **seen(draft), text="")
    await api("apply", **await api.planned(merged))
    assert (tmp_path / "routes.toml").read_text() == on_disk.replace("number =", "no =")


async def test_a_draft_that_waits_for_signatures_says_when_it_must_be_combined(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, SIGNED, {"keys": KEYS}) as bus:
        api = Api(bus.client)
        await api.edit()
        assert "waits for its signatures" in str((await api("/status"))["drafts"])
        changed = SIGNED.replace("Sales IT", "Shop")
        (tmp_path / "routes.toml").write_text(changed)
        await bus.harness.apply_config(changed)
        assert "must be combined with a newer change" in str((await api("/status"))["drafts"])


async def test_a_failed_apply_leaves_file_and_draft(api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise Busy("not now")

    draft = await api.planned(await api.edit())
    with monkeypatch.context() as patch:
        patch.setattr(applying, "is_writable", lambda path: False)  # root may write anything
        assert "read-only" in (await api("apply", status=409, **draft))["title"]
    monkeypatch.setattr(applying, "apply_plan", refuse)
    await api("apply", status=503, **draft)
    assert (tmp_path / "routes.toml").read_text() == CONFIG
    assert (await api("show", **draft))["is_valid"]


async def test_each_step_needs_an_admin(api: Api) -> None:
    draft = await api.planned(await api.edit())
    for user in ("erika", "otto"):
        await api("/drafts", user, 403)
        await api("open", user, 403)
        await api("save", user, 403, **seen(draft), text="")
        await api("apply", user, 403, **draft)
        for path in ("show", "plan", "merge", "discard"):
            await api(path, user, 403, **seen(draft))
    await api("apply", **draft)
    change = (await api("/history"))["changes"][0]
    assert (change["actor"], change["why"]) == ("ada", "Edit of routes.toml by ada")


async def test_an_apply_counts_only_for_what_was_seen(api: Api) -> None:
    first = await api.planned(await api.edit())
    text = (await api("show", **seen(first)))["text"]
    second = seen(await api("save", **seen(first), text=text.replace("no =", "id =")))
    assert (await api("apply", status=409, **first))["code"] == "C950"
    assert (await api("apply", status=409, **first | second))["code"] == "S570"


async def test_a_stored_request_for_a_route_is_read_and_discarded_but_not_applied(tmp_path: Path) -> None:
    stored = b"""{"id": "a1", "revision": 1, "author": "erika", "file": "routes.toml", "template": "partner",
        "route": "acme", "fields": {"partner": "Acme Ltd"}, "reason": "a new customer", "approver": ""}"""
    draft = {"draft": "a1", "revision": 1}
    async with open_page_bus(tmp_path, CONFIG) as bus:
        api = Api(bus.client)
        row = queries.DraftRow("a1", "config", 1, stored)
        await bus.harness.bus.store.write(partial(queries.save_draft, draft=row, content=stored))
        assert (await api("/status"))["drafts"][0]["title"] == "New route acme by erika waits for an admin"
        page = await (await bus.client.get("/ui/drafts/a1", headers=bearer("ada"))).text()
        assert all(text in page for text in ("Acme Ltd", "a new customer", "add a row to a lookup"))
        await api("save", status=400, **draft, text="")
        await api("apply", status=409, **draft, plan="0" * 12)
        await api("discard", **draft)
        assert (await api("/drafts"))["drafts"] == []
    assert (tmp_path / "routes.toml").read_text() == CONFIG


@pytest.mark.parametrize(
    "section",
    [
        """[map.login]\npassword = '"hunter2x"'""",
        '[template.partner.params.password]\ndefault = "hunter2x"',
    ],
)
async def test_the_editor_hides_constants_as_the_other_pages_do(api: Api, tmp_path: Path, section: str) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG + section)
    assert "hunter2x" not in str(await api("show", **await api.edit()))


async def test_playground_and_plan_show_no_secret_variable(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + '[var]\nsync_token = "hunter2x"\nsite = "Ulm"') as bus:
        api = Api(bus.client)
        await bus.harness.send("orders", '{"id": 7}')
        draft = await api.edit('"body.id"', '"var.sync_token"\nsite = "var.site"')
        tried = await api("playground", draft=draft["draft"], route="orders", body="e30=")
        shown = [str(tried), str(await api("plan", **draft))]
        assert [("Ulm" in text, "hunter2x" in text) for text in shown] == [(True, False)] * 2


async def test_a_start_closes_the_draft_whose_apply_was_interrupted(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        api = Api(bus.client)
        other = await api.edit()
        await api("write", **await api.planned(await api.edit("Sales IT", "Shop")), reason="agreed")
    async with open_page_bus(tmp_path, (tmp_path / "routes.toml").read_text()) as bus:
        await close_interrupted(create_control_bus(bus.harness.bus))
        assert [seen(item) for item in (await Api(bus.client)("/drafts"))["drafts"]] == [other]
        audit = await bus.client.get("/ui/audit", headers=bearer("ada"))
        assert "Edit of routes.toml (2) by ada; agreed" in await audit.text()


async def test_an_edit_after_an_interrupted_apply_is_kept(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        api = Api(bus.client)
        draft = await api.edit()
        await api("write", **await api.planned(draft))
        await api("save", **seen(await api("show", **draft)), text="# later")
    async with open_page_bus(tmp_path, (tmp_path / "routes.toml").read_text()) as bus:
        await close_interrupted(create_control_bus(bus.harness.bus))
        assert (await Api(bus.client)("show", **draft))["text"] == "# later"


async def test_a_draft_keeps_a_table_that_only_the_store_has(tmp_path: Path) -> None:
    old, stored = b"code\na\n", stored_path(tmp_path / "var", "a.csv")
    stored.parent.mkdir(parents=True)
    stored.write_bytes(msgspec.msgpack.encode(StoredTable([version_of(old)], old + b"b\n")))
    config = CONFIG + '[lookup.a]\ncsv = "a.csv"\nkey = "code"'
    async with open_page_bus(tmp_path, config, {"lookups/a.csv": old}, sources=True) as bus:
        api = Api(bus.client)
        await api("apply", **await api.planned(await api.edit()))
        assert len(bus.harness.bus.config.lookups["a"].rows) == 2


async def test_typed_text_is_shown_again_when_its_draft_is_gone(api: Api) -> None:
    draft = await api.edit()
    await api("discard", **draft)
    form = {"revision": draft["revision"], "text": "# an hour of work"}
    page = await api.client.post(f"/ui/drafts/{draft['draft']}", data=form, headers=bearer("ada"))
    assert (page.status, form["text"] in await page.text()) == (404, True)


async def sign_and_apply(api: Api, folder: Path) -> None:
    draft = await api.edit()
    plan = await api("plan", **draft)
    assert (await api("apply", status=409, **draft, plan=plan["hash"]))["code"] == "S572"
    assert "number =" in (folder / "routes.toml").read_text()
    await api("/approve", plan=plan["hash"], wanted=plan["wanted"], key=key_of("sam"))
    assert (await api("apply", **draft, plan=plan["hash"]))["hash"] == plan["wanted"]
    assert (await api("/drafts"))["drafts"] == (await api("/status"))["problems"] == []


async def test_the_file_is_written_only_with_its_signatures(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, SIGNED, {"keys": KEYS}, sources=True) as bus:
        await sign_and_apply(Api(bus.client), tmp_path)


def test_all_workers_get_a_signed_draft(tmp_path: Path) -> None:
    async def use() -> None:
        connector = aiohttp.UnixConnector(path=str(tmp_path / "var" / "admin.sock"))
        async with aiohttp.ClientSession("http://localhost", connector=connector) as session:
            api = Api(session)
            await sign_and_apply(api, tmp_path)
            assert (await api("show", **await api.edit('"out"', '"other"')))["is_valid"]
            (tmp_path / "routes.toml").write_text(SIGNED)
            assert "routes.toml changed" in str((await api("/status"))["problems"])

    (tmp_path / "keys").write_text(KEYS)
    with CommandBus(tmp_path, SIGNED).running("--workers", "2"):
        asyncio.run(use())


@pytest.mark.parametrize("end", ["apply", "discard", "deploy"])
async def test_a_reload_that_takes_an_edit_back_leaves_a_draft_that_restores_it(tmp_path: Path, end: str) -> None:
    file = tmp_path / "routes.toml"
    newer = "# newer\n" + CONFIG
    edited = newer.replace("number =", "no =", 1)
    async with open_page_bus(tmp_path, CONFIG, sources=True) as page:
        api = Api(page.client)
        bus = page.harness.bus
        bus.parts.add(DeploymentWatch(create_control_bus(bus)))
        await api("apply", **await api.planned(await api.edit()))
        file.write_text(newer)
        warnings = describe_taken_back(bus.config, (await load_config(bus))[0])
        assert warnings == ["routes.toml takes back edits that ada made on the page"]
        await reload(bus)
        assert "A deployment lacks edits of routes.toml" in str(await api("/status"))
        (draft,) = map(seen, (await api("/drafts"))["drafts"])
        if end == "deploy":
            file.write_text(edited)
            await reload(bus)
        else:
            await api(end, **(await api.planned(draft) if end == "apply" else draft))
        assert "A deployment lacks" not in str(await api("/status"))
        assert file.read_text() == (newer if end == "discard" else edited)
