"""`esb workbench` without a bus."""

import codecs
import re
import signal
import subprocess
import sys
import tomllib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
from click.testing import CliRunner
from support.workbench import BOOKING, CONFIG, UNITS, edited, sample

from esb.cli.authoring.init import init
from esb.features.drafts.editing import MAX_TEXT_CHARS
from esb.features.workbench.folder_site import serve_folder
from esb.features.workbench.process import TrialProcess
from esb.features.workbench.trial.__main__ import JobRunner

Call = Callable[..., Awaitable[Any]]
WITH_LOOKUP = CONFIG.replace("'item.Article'", """'lookup("units", item.Article)'""") + UNITS


@pytest.fixture(autouse=True)
def _without_process(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(self: TrialProcess, job: bytes) -> bytes:
        return msgspec.json.encode(await JobRunner().run(job))

    monkeypatch.setattr(TrialProcess, "run", run)


def new_browser() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True))


@asynccontextmanager
async def open_folder(folder: Path) -> AsyncIterator[Call]:
    async with serve_folder(folder / "routes.toml", "invoices") as links, new_browser() as browser:
        token = re.search(r'"csrf": "(.+?)"', await (await browser.get(links.issue("me"))).text())[1]

        async def call(path: str, fields: Any, status: int = 200) -> Any:
            response = await browser.post(
                f"{links.page_url}/workbench/{path}", json=fields, headers={"X-CSRF-Token": token}
            )
            assert response.status == status, await response.text()
            return await response.json()

        yield call


@pytest.mark.slow
async def test_saving_keeps_comments_line_ends_and_marks_and_can_be_repeated(tmp_path: Path) -> None:
    file, table = tmp_path / "routes.toml", tmp_path / "lookups/units.csv"
    file.write_bytes(before := codecs.BOM_UTF8 + WITH_LOOKUP.replace("\n", "\r\n").encode())
    table.parent.mkdir()
    table.write_bytes(codecs.BOM_UTF8 + b"code;unit\r\n")
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        versions = opened["versions"]
        for name in ("no", "id"):
            tables = {"units.csv": opened["tables"]["units.csv"] + f"{name};Stück\r\n"}
            saved = await call("save", edited(opened, "number =", f"{name} =", versions=versions, tables=tables))
            versions = saved["versions"]
    assert file.read_bytes() == before.replace(b"number =", b"id =")
    assert table.read_bytes() == codecs.BOM_UTF8 + "code;unit\r\nid;Stück\r\n".encode()


@pytest.mark.parametrize("changed", ["routes.toml", "lookups/units.csv", ""])
async def test_nothing_is_written_after_a_change_on_disk_or_for_a_text_with_errors(
    tmp_path: Path, changed: str
) -> None:
    files = {"routes.toml": WITH_LOOKUP, "lookups/units.csv": "code,unit\n"}
    (tmp_path / "lookups").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        if changed:
            files[changed] += "\n"
            (tmp_path / changed).write_text(files[changed])
        change = ("number =", "no =") if changed else ('["books"]', '["boks"]')
        fields = edited(opened, *change, versions=opened["versions"], tables={"units.csv": "code,unit\na,b\n"})
        assert ("has changed on disk" if changed else "E206") in str(await call("save", fields, 409))
    assert {name: (tmp_path / name).read_text() for name in files} == files


@pytest.mark.parametrize("rows", [b"a,b\n", b"a,b\n" * MAX_TEXT_CHARS, "ä,b\n".encode("cp1252")], ids=len)
async def test_a_new_lookup_does_not_replace_a_table_of_its_name(tmp_path: Path, rows: bytes) -> None:
    file, table = tmp_path / "routes.toml", tmp_path / "lookups/units.csv"
    file.write_text(CONFIG)
    table.parent.mkdir()
    table.write_bytes(rows)
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        fields = edited(opened, versions=opened["versions"], tables={"units.csv": "code,unit\n"})
        refusal = await call("save", {**fields, "text": fields["text"] + UNITS}, 409)
    assert "lookups/units.csv already exists" in refusal["title"]
    assert (file.read_text(), table.read_bytes()) == (CONFIG, rows)


async def test_a_test_in_the_editor_does_not_replace_the_tests_of_the_file(tmp_path: Path) -> None:
    test = '\n[[test]]\nname = "{}"\nroute = "other"\ngiven = {{ text = "a" }}\nexpect = {{ state = "done" }}\n'
    (file := tmp_path / "routes.toml").write_text(CONFIG + test.format("old"))
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        opened["text"] += test.format("new")
        refusal = await call("save", edited(opened, versions=opened["versions"]), 400)
    assert "routes.toml already has [[test]]" in refusal["title"]
    assert file.read_text() == CONFIG + test.format("old")


async def test_a_text_that_looks_like_a_mark_is_tried_as_it_is(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG)
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        tried = await call("try", edited(opened, "item.Article", '"***1234"', samples=[sample()]))
    assert (tried["faults"], tried["notes"]) == ([], [])
    assert '"article": "***1234"' in tried["outputs"][0]["text"]


@pytest.mark.slow
async def test_a_suggestion_leaves_the_maps_of_other_routes_and_all_tables(tmp_path: Path) -> None:
    shared = CONFIG.replace('"other" }', '"other" }\ndo = [{ read = "xml" }, { map = "invoice" }, { write = "json" }]')
    (tmp_path / "routes.toml").write_text(shared)
    (tmp_path / "lookups").mkdir()
    async with open_folder(tmp_path) as call:
        request = edited(await call("open", {"route": "invoices"}), samples=[sample(wanted=BOOKING)])
        first = {offer["file"] for offer in (await call("suggest", request))["offers"].values()}
        for name in first:
            (tmp_path / "lookups" / name).write_text("a\n")
        suggested = await call("suggest", request)
    values, old = tomllib.loads(suggested["text"]), tomllib.loads(shared)["map"]
    assert {name: values["map"].get(name) for name in old} == old
    assert "day" in values["map"][values["route"]["invoices"]["do"][1]["map"]]
    assert first and first.isdisjoint(offer["file"] for offer in suggested["offers"].values())


async def test_only_the_browser_of_the_link_is_served(tmp_path: Path) -> None:
    async with serve_folder(tmp_path / "routes.toml") as links, new_browser() as first, new_browser() as second:
        link, address = links.issue("me"), f"{links.page_url}/workbench/open"
        assert "New route" in await (await first.get(link)).text()
        assert (await second.get(link)).status == (await second.post(address, json={})).status == 401
        assert (await first.post(address, json={})).status == 403
        assert (await first.get(links.page_url, headers={"Host": "example.org"})).status == 421


@pytest.mark.slow
async def test_the_command_opens_in_an_empty_folder_and_leaves_it_empty(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "esb.cli", "workbench", "orders"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as served:
        try:
            link = served.stdout.readline().strip()
            assert link.startswith("http://127.0.0.1:")
            async with new_browser() as browser:
                assert "<h1>orders</h1>" in await (await browser.get(link)).text()
        finally:
            served.send_signal(signal.SIGTERM)
    assert list(tmp_path.iterdir()) == []


async def test_the_guesses_of_a_sample_are_notes_with_their_line(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG)
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        request = edited(opened, "item.Article", "size(item.Article)", samples=[sample()])
        [note] = (await call("try", request))["notes"]
    line = next(at for at, text in enumerate(request["text"].splitlines(), 1) if "size(item.Article)" in text)
    assert note.startswith(f"Line {line}: item.Article: a single value is taken for its characters. Hint: write ")


@pytest.mark.slow
async def test_a_suggestion_works_with_the_cases_and_the_target_of_a_new_project(tmp_path: Path) -> None:
    folder = tmp_path / "shop"
    CliRunner().invoke(init, [str(folder)], catch_exceptions=False)
    wanted = '{"number": "4711", "buyer": "ACME", "lines": [{"sku": "A1"}, {"sku": "B7"}]}'
    samples = [sample((folder / "sample.xml").read_bytes(), wanted)]
    async with open_folder(folder) as call:
        opened = await call("open", {"route": "orders"})
        text = (await call("suggest", edited(opened, samples=samples)))["text"]
        assert 'arrays = ["Order.Line[*]"], bad = "reply 422"' in text
        tried = await call("try", {**edited(opened, samples=samples), "text": text})
        assert (tried["faults"], tried["outputs"][0]["differences"]) == ([], 0), text

        wrong = text.replace("on = 'local.customer'", "on = 'body.Order.Customer'")
        (fault,) = (await call("try", {**edited(opened, samples=samples), "text": wrong}))["faults"]
        assert (fault["code"], "on = " in wrong.splitlines()[fault["line"] - 1]) == ("E216", True)

        saved = await call("save", {**edited(opened, versions=opened["versions"]), "text": text})
        assert saved["tests"]["failing"] == []


@pytest.mark.slow
async def test_saving_a_new_route_creates_the_folder_that_it_reads(tmp_path: Path) -> None:
    async with open_folder(tmp_path) as call:
        opened = await call("open", {"route": "invoices"})
        text = (await call("suggest", edited(opened, samples=[sample(wanted='{"number": "R-2041"}')])))["text"]
        await call("save", {**edited(opened, versions=opened["versions"]), "text": text})
    assert (tmp_path / "in/invoices").is_dir()
