"""A new project: its link to the page, the help, and `esb apply` with its question."""

import asyncio
import getpass
import json
import re
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest
from click.testing import CliRunner, Result
from support.documents import reading
from support.ports import free_port
from support.waiting import block_until
from yarl import URL

from esb.admin.access.sessions import LINK_S, SignInLinks
from esb.admin.api.addresses import open_local_port, page_address
from esb.admin.api.http_api import serve_api
from esb.admin.changes.applying import begin
from esb.admin.monitoring.metrics import Metrics
from esb.cli import COMMANDS, esb
from esb.cli.config_files import load_config
from esb.config.credentials import hash_key
from esb.config.locations import save_last_good
from esb.engine.bus import Bus, open_bus

LINK = re.compile(r"http://127\.0\.0\.1:\d+/login\?once=\w{32}")


def call(*words: str, text: str | None = None) -> Result:
    return CliRunner().invoke(esb, list(words), input=text, prog_name="esb")


async def typed(shop: Path, *words: str, text: str | None = None) -> Result:
    return await asyncio.to_thread(call, *words, "-f", str(shop), text=text)


def edit(file: Path, old: str, new: str) -> None:
    file.write_text(re.sub(old, new, file.read_text()))


def stop_acme(shop: Path) -> None:
    edit(shop.parent / "lookups" / "customers.csv", "ACME,out,", "ACME,,unpaid")


def browser() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True), headers={"Accept": "text/html"})


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    assert call("init", str(tmp_path / "s")).exit_code == 0
    edit(tmp_path / "s" / "routes.toml", r"127.0.0.1:\d+", f"127.0.0.1:{free_port()}")
    return tmp_path / "s" / "routes.toml"


@asynccontextmanager
async def running(shop: Path) -> AsyncIterator[Bus]:
    async with open_bus(*load_config(shop)) as bus, serve_api(bus, Metrics()):
        await begin(bus)
        save_last_good(bus.config)
        yield bus


@pytest.mark.slow
async def test_a_link_signs_in_once_and_the_journal_names_its_account(shop: Path) -> None:
    async with running(shop), browser() as first, browser() as second:
        link = URL((await typed(shop, "page")).stdout.strip())
        assert (await first.get(link.with_path("/status"))).status == 401
        await second.head(link)
        token = re.findall(r'name="csrf" value="([^"]+)', await (await first.get(link)).text())[0]
        paused = await first.post(link.with_path("/ui/targets/out/pause"), data={"csrf": token, "reason": "mine"})
        assert paused.status == 200
        (action,) = (line for line in (await typed(shop, "actions")).stdout.splitlines() if "mine" in line)
        assert getpass.getuser() in action.split("\t")
        assert (await first.get(link)).url.path == "/"
        for address in link, link.with_query(once=""), link.with_query(once="ä"):
            refused = await second.get(address)
            assert (refused.status, "used already" in await refused.text()) == (401, True)


def test_an_old_link_is_refused() -> None:
    clock = SimpleNamespace(now=lambda: 100.0)
    links = SignInLinks(clock)
    links.page_url = "http://127.0.0.1:1"
    early, late = (URL(links.issue("ann")).query["once"] for _ in range(2))
    assert links.redeem(early).account == "ann"
    clock.now = lambda: 100.0 + LINK_S
    assert links.redeem(late) is None


async def test_a_user_gets_no_link_over_tcp(shop: Path) -> None:
    shop.write_text(f'{shop.read_text()}\n[user.ann]\nrole = "admin"\nkey_hash = "{hash_key("k")}"\n')
    async with running(shop) as bus, browser() as session:
        address = f"{page_address(bus.config)}/page/link/bob"
        assert (await session.post(address, json={})).status == 401
        assert (await session.post(address, json={}, headers={"Authorization": "Bearer k"})).status == 403


@pytest.mark.slow
async def test_without_a_page_the_command_says_how_to_switch_it_on(shop: Path) -> None:
    edit(shop, 'admin = "local"', "")
    async with running(shop):
        output = await typed(shop, "page")
    assert (output.exit_code, 'Write admin = "local"' in output.stderr) == (2, True)


def test_the_page_keeps_its_port_unless_another_program_has_it(shop: Path) -> None:
    config, port = load_config(shop)[0], free_port()
    config.data_folder.mkdir(exist_ok=True)
    (config.data_folder / "page.port").write_text(str(port))
    with open_local_port(config) as listener:
        assert listener.getsockname() == ("127.0.0.1", port)
    with socket.create_server(("127.0.0.1", port)), open_local_port(config) as listener:
        assert page_address(config) == f"http://127.0.0.1:{listener.getsockname()[1]}" != f"http://127.0.0.1:{port}"


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
async def test_the_terminal_shows_a_link_that_the_log_does_not_have(shop: Path, workers: int) -> None:
    with reading(shop.parent) as reader:
        seen = [reader.terminal.type(f"esb run --workers {workers} &").text]

        def has_started() -> bool:
            seen.append(reader.terminal.type("true").text)
            return "".join(seen).count("next: esb status") == (1 if workers == 1 else workers + 1)

        block_until(has_started)
        (link,) = map(URL, LINK.findall("".join(seen)))
        assert reader.terminal.type("esb send orders sample.xml && esb trace 4711").code == 0
        async with browser() as session:
            assert (await session.get(link)).status == 200
            log = await (await session.get(link.with_path("/ui/system/log"))).text()
        assert link.query["once"] not in log
        assert LINK.findall(reader.terminal.type("esb page").text)[0] != str(link)


@pytest.mark.slow
def test_a_log_file_names_the_command_in_place_of_a_link(shop: Path) -> None:
    log = shop.parent / "log"
    with reading(shop.parent) as reader:
        reader.terminal.type("touch log; esb run >log 2>&1 &")
        block_until(lambda: "next: esb status" in log.read_text())
    assert "esb page" in log.read_text() and "once=" not in log.read_text()


@pytest.mark.parametrize(("given", "zone"), [(":Europe/Berlin", "Europe/Berlin"), ("CET-1CEST,M3", "UTC")])
def test_a_new_project_has_the_zone_of_the_machine(tmp_path: Path, given: str, zone: str) -> None:
    CliRunner().invoke(esb, ["init", str(tmp_path)], env={"TZ": given})
    settings = load_config(tmp_path / "routes.toml")[0].bus
    assert (settings.time_zone, settings.typed_times) == (zone, "local")


def test_a_new_project_keeps_its_store_and_its_secrets_out_of_git(tmp_path: Path) -> None:
    CliRunner().invoke(esb, ["init", str(tmp_path)])
    data = load_config(tmp_path / "routes.toml")[0].bus.data
    assert {f"/{data}/", "/secrets/"} <= set((tmp_path / ".gitignore").read_text().splitlines())


def test_the_help_has_a_dozen_commands_and_leads_to_the_rest() -> None:
    short = call("--help").output
    assert sum(f"\n  {name} " in short for name in COMMANDS) <= 12
    assert "esb help all" in short and call("help").output == short
    assert call("help", "held", "replay").output == call("held", "replay", "--help").output
    assert "esb docs sftp" in call("help", "sftp").stderr
    assert "esb page" in call("ui").stderr and "esb messages search" in call("search").stderr


@pytest.mark.slow
async def test_apply_shows_the_plan_and_needs_a_yes(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(shop) as bus:
        before = bus.config.hash
        stop_acme(shop)
        for is_terminal, answer, code in (False, "y\n", 2), (True, "\n", 1), (True, "y\n", 0):
            monkeypatch.setattr("esb.cli.changes.apply_rollback.can_ask", lambda is_terminal=is_terminal: is_terminal)
            output = await typed(shop, "apply", text=answer)
            assert (output.exit_code, "unpaid" in output.stdout, bus.config.hash == before) == (code, True, code != 0)


@pytest.mark.slow
async def test_a_file_that_changes_during_the_question_is_not_applied(
    shop: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.cli.changes.apply_rollback.can_ask", lambda: True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: edit(shop, "you@", "me@") or True)
    async with running(shop) as bus:
        before = bus.config.hash
        stop_acme(shop)
        assert ((await typed(shop, "apply")).exit_code, bus.config.hash) == (1, before)


@pytest.mark.slow
async def test_a_script_applies_with_yes_and_learns_when_that_is_not_possible(shop: Path) -> None:
    async with running(shop) as bus:
        stop_acme(shop)
        for _ in range(2):
            output = await typed(shop, "apply", "--yes", "--json")
            assert json.loads(output.stdout)["table"] == bus.config.hash == load_config(shop)[0].hash
        edit(shop, 'admin = "local"', "")
        output = await typed(shop, "apply", "--yes")
        assert (output.exit_code, "next: restart the bus" in output.stderr) == (1, True)
    assert (await typed(shop, "apply", "--yes")).exit_code == 3


@pytest.mark.slow
@pytest.mark.parametrize("words", [("apply", "--yes"), ("rollback",)])
async def test_a_change_warns_of_waiting_deliveries_or_updates_them(shop: Path, words: tuple[str, ...]) -> None:
    async with running(shop):
        await typed(shop, "pause", "target", "out", "--reason", "wrong")
        await typed(shop, "send", "orders", str(shop.with_name("sample.xml")))
        edit(shop, "{ write", """{ set = { "body.plant" = "1" } }, { write""")
        assert "sent with their old content" in (await typed(shop, "apply", "--yes")).stderr
        edit(shop, '"1"', '"2"')
        if words == ("rollback",):
            await typed(shop, "apply", "--yes")
        assert (await typed(shop, *words, "--update")).exit_code == 0
        await typed(shop, "resume", "target", "out")
        sent = shop.parent / "out" / "order-4711.json"
        await asyncio.to_thread(block_until, sent.exists)
    assert json.loads(sent.read_text())["plant"] == (1 if words == ("rollback",) else 2)
