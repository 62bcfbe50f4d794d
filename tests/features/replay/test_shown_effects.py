"""Each action shows where it sends, how many, and whether that replaces or adds. Adding needs consent."""

import json
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import click
import pytest
from lxml import html
from playwright.async_api import Browser, expect
from support import amqp_bus
from support.nodes import PLAIN, group
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.servers.databases import PASSWORD, Server, mariadb_server, postgresql_server
from support.servers.rabbit import Rabbit
from support.sql_drivers import chosen_database
from support.waiting import until

from esb import Incoming, Rejected
from esb.admin.repair.effect_words import EffectJson
from esb.cli.output import CommandError
from esb.features.replay import consent

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

SALES = """esb = 2
defaults = { owner = "it@example.org", safe_to_repeat = true }
secrets.db = "file:login"
[map.sale]
receipt = "body.receipt"
amount = "body.cents * 10"
[route.sales]
from.memory = "sales"
keys.receipt = "{body.receipt}"
do = [{ read = "json" }, { map = "sale" }, { write = "json" }]
to = ["erp"]
[target.erp]
"""
POST = 'http = "POST https://erp.example.org/sales/{body.receipt}"\n'
PUT = POST.replace("POST", "PUT")
AGAIN = "/ui/process-again?route=sales"
TWICE = "added a second time. What was sent before stays"


def mend(config: str) -> str:
    return config.replace(" * 10", "")


def open_sales(folder: Path, config: str, **options: Any) -> Any:
    return open_page_bus(folder, config, {"login": PASSWORD}, maintenance_s=3600, **options)


async def sell(bus: Any, receipt: str, cents: int) -> str:
    accepted = await bus.harness.send("sales", json.dumps({"receipt": receipt, "cents": cents}))
    await bus.harness.settled()
    return accepted.id


async def read(client: Any, address: str) -> Any:
    return html.fromstring(await (await client.get(address)).text()).find(".//main")


async def read_effects(client: Any, address: str) -> str:
    return " ".join(item.text_content() for item in (await read(client, address)).find_class("effects"))


async def submit(client: Any, address: str, path: str, **typed: str) -> str:
    """Posts the form of a page whose action has this path, and returns the text of the next page."""
    form = next(form for form in (await read(client, address)).forms if path in form.action and form.method == "POST")
    response = await client.post(form.action, data={**dict(form.form_values()), **typed})
    return str(html.fromstring(await response.text()).text_content())


async def find_held(client: Any) -> str:
    """Waits for a held delivery, and returns the address of its page."""

    async def list_held() -> Any:
        return (await (await client.get("/held/held")).json())["deliveries"]

    await until(list_held)
    return f"/ui/held/dead/item/{(await list_held())[0]['id']}"


async def finish(bus: Any) -> None:
    while "running" in [run["phase"] for run in (await (await bus.client.get("/replays")).json())["replays"]]:
        await bus.harness.advance(0.5)


async def test_an_operator_sees_each_effect_and_agrees_to_a_second_row(browser: Browser, tmp_path: Path) -> None:
    async with open_sales(tmp_path, SALES + POST) as bus, open_tab(browser, bus.url) as tab:
        erp = bus.harness.targets["erp"]
        erp.answer("ok", Rejected("answered 422", evidence="unknown receipt"))
        await sell(bus, "K-1", 15)
        await sell(bus, "K-9", 32)
        await tab.goto(await find_held(bus.client))
        await expect(tab.locator(".effects")).to_contain_text("1 to erp: added, for the first time")
        await tab.get_by_label("Body (utf-8)").fill('{"receipt":"K-2","amount":320}')
        await take_screenshots(tab, "effects-item")
        await tab.get_by_role("button", name="Try again").click()
        await expect(tab.locator(".effects")).to_contain_text("1 to erp")
        await expect(tab.locator("#trials")).to_contain_text("https://erp.example.org/sales/K-2")
        await tab.get_by_role("button", name="Send 1 item").click()
        await expect(tab.locator("progress, .state").first).to_be_visible()
        await finish(bus)
        for receipt in ("K-2", "K-9"):
            assert len((await (await bus.client.get(f"/messages?key={receipt}")).json())["messages"]) == 1

        await bus.harness.apply_config(mend(SALES + POST))
        await tab.goto(AGAIN)
        await expect(tab.locator(".effects")).to_contain_text(f"1 to erp: {TWICE}")
        await expect(tab.locator("#edits")).to_contain_text("1 delivery was corrected by hand")
        await expect(tab.locator("#findings")).to_contain_text("amount: 32, was 320")
        await check_accessibility(tab)
        await take_screenshots(tab, "effects-again")
        await tab.get_by_role("link", name="Replace them with the new result").click()
        await expect(tab.locator(".effects")).to_contain_text(f"2 to erp: {TWICE}")
        await tab.get_by_label("Add it at erp").check()
        await tab.get_by_role("button", name="Process 2 messages again").click()
        await expect(tab.locator("#run")).to_be_visible()
        await finish(bus)
        assert [json.loads(body)["amount"] for body in erp.bodies] == [150, 320, 15, 32]


@pytest.mark.parametrize(
    ("changed", "words", "asks"),
    [
        (SALES.replace('"body.receipt"', "\"'X' + body.receipt\""), "under another key", True),
        (mend(SALES), "replaces what the target has", False),
    ],
    ids=["key", "amount"],
)
@pytest.mark.soak(ci_step=1)
async def test_only_a_changed_key_needs_consent_at_a_target_that_overwrites(
    tmp_path: Path, changed: str, words: str, asks: bool
) -> None:
    async with open_sales(tmp_path, SALES + PUT) as bus:
        uid = await sell(bus, "K-1", 15)
        await bus.harness.apply_config(changed + PUT)
        assert words in await read_effects(bus.client, AGAIN)
        if asks:
            assert "tick the box" in await submit(bus.client, f"/ui/process-again?id={uid}", "/ui/messages/")
        assert ("tick the box" in await submit(bus.client, AGAIN, "process-again")) == asks
        await finish(bus)
        assert len(bus.harness.targets["erp"].bodies) == (1 if asks else 2)


async def test_a_held_repeat_still_says_that_the_target_gets_it_twice(tmp_path: Path) -> None:
    async with open_sales(tmp_path, SALES + POST) as bus:
        bus.harness.targets["erp"].answer("ok", "422")
        uid = await sell(bus, "K-1", 15)
        await submit(bus.client, f"/ui/process-again?id={uid}", "/ui/messages/", add="1")
        assert TWICE in await read_effects(bus.client, await find_held(bus.client))
        assert "tick the box" in await submit(bus.client, "/ui/held/dead/replay", "/replay")


async def test_a_corrected_message_shows_where_it_would_go(tmp_path: Path) -> None:
    async with open_sales(tmp_path, SALES + PUT) as bus:
        uid = (await bus.harness.send("sales", '{"receipt": "K-1"}', can_reject=False)).id
        address = f"/ui/held/quarantine/item/{uid}"
        page = await submit(bus.client, address, "/fix", text='{"receipt": "K-2", "cents": 1}')
        assert "1 to erp: replaces" in page
        assert "PUT https://erp.example.org/sales/K-2" in page
        await submit(bus.client, address, "/fix", release="1")
        for receipt in ("K-1", "K-2"):
            assert len((await (await bus.client.get(f"/messages?key={receipt}")).json())["messages"]) == 1, receipt


@pytest.mark.quick
async def test_a_command_asks_at_a_terminal_before_it_adds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consent.os, "isatty", lambda _: True)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: False)
    effect = partial(EffectJson, target="erp", count=1, address="", about="")
    consent.confirm_doubles([effect(effect="replaces", needs_consent=False)])
    with pytest.raises(CommandError, match="nothing was sent"):
        consent.confirm_doubles([effect(effect="doubles", needs_consent=True)])


@pytest.fixture
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        yield server


@pytest.fixture
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Server:
    server = chosen_database(request, tmp_path)
    server.run("""CREATE TABLE sales (receipt varchar(9) PRIMARY KEY, amount integer,
CONSTRAINT limit_1 CHECK (amount > 0), CONSTRAINT limit_2 CHECK (amount < 9000))""")
    return server


@pytest.mark.parametrize(
    "db",
    [
        pytest.param("postgresql", marks=pytest.mark.postgres),
        pytest.param("mariadb", marks=pytest.mark.mariadb),
        "sqlite",
    ],
    indirect=True,
)
async def test_a_row_that_breaks_a_constraint_is_named_corrected_and_replaced(tmp_path: Path, db: Server) -> None:
    login = "" if db.file else 'password = "secret:db"\n'
    config = f'{SALES}sql = "{db.url}"\n{login}table = "sales"\nupsert = "receipt"\n'
    async with open_sales(tmp_path, config, real=["erp"]) as bus:
        for receipt, cents in (("K-1", 15), ("K-2", -1), ("K-3", 999)):
            await sell(bus, receipt, cents)
        groups = (await (await bus.client.get("/held/held")).json())["groups"]
        assert sorted(item["title"].rpartition("constraint ")[2] for item in groups) == ["limit_1", "limit_2"]
        await submit(bus.client, await find_held(bus.client), "/fix", text='{"receipt":"K-2","amount":1}', release="1")
        await bus.harness.apply_config(mend(config))
        effects = await read_effects(bus.client, AGAIN)
        assert "2 to erp: replaces" in effects
        assert "table sales" in effects.replace('"', "")
        await submit(bus.client, AGAIN, "process-again")
        await finish(bus)
        assert db.run("SELECT * FROM sales ORDER BY receipt") == ["K-1|15", "K-2|1", "K-3|999"]


async def test_a_correction_reaches_its_queue_and_a_replay_adds_there(tmp_path: Path, broker: Rabbit) -> None:
    config = f'{SALES}amqp = "amqp://127.0.0.1:{broker.port}/"\nrouting_key = "sales-{{body.receipt}}"\n'
    await amqp_bus.publish(broker, "sales-K-1")
    async with open_sales(tmp_path, config, real=["erp"]) as bus:
        await sell(bus, "K-1", 15)
        await bus.harness.apply_config(mend(config))
        assert TWICE in await read_effects(bus.client, AGAIN)
        await submit(bus.client, AGAIN, "process-again", add="1")
        await finish(bus)
        uid = (await bus.harness.send("sales", '{"receipt": "K-9"}', can_reject=False)).id
        address = f"/ui/held/quarantine/item/{uid}"
        page = await submit(bus.client, address, "/fix", text='{"receipt": "K-1", "cents": 32}')
        assert "routing_key = sales-K-1" in page
        await submit(bus.client, address, "/fix", release="1")
        await bus.harness.settled()
        assert await amqp_bus.waiting(broker, "sales-K-1") == 3


async def test_one_node_corrects_and_replays_for_both(tmp_path: Path, broker: Rabbit) -> None:
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b")
        connector = aiohttp.UnixConnector(path=str(nodes[0].bus.config.data_folder / "admin.sock"))
        client = await stack.enter_async_context(aiohttp.ClientSession("http://localhost", connector=connector))

        def list_taken() -> list[Any]:
            return [json.loads(body) for node in nodes for body in node.targets["erp"].bodies]

        for node in nodes:
            await node.send('{"n": 1}')
        await until(lambda: len(list_taken()) == 2)
        for node in nodes:
            text = node.bus.config.file.read_text().replace('"json" }', '"json" }, { map = "m" }, { write = "json" }')
            await node.take(f'{text}\n[map.m]\nn = "body.n + 1"\n')
        again = "/ui/process-again?route=orders"

        async def shows_both() -> bool:
            return f"2 to erp: {TWICE}" in await read_effects(client, again)

        await until(shows_both)
        await submit(client, again, "process-again", add="1")
        await until(lambda: list_taken().count({"n": 2}) == 2)

        uid = (await nodes[1].bus.inbound.inject("orders", Incoming(body=b"{}", can_reject=False))).id
        address = f"/ui/held/quarantine/item/{uid}"
        assert "1 to erp: added" in await submit(client, address, "/fix", text='{"n": 6}')
        await submit(client, address, "/fix", release="1")
        await until(lambda: {"n": 7} in list_taken())


async def test_one_node_sends_anyway_what_both_hold(tmp_path: Path, broker: Rabbit) -> None:
    cases = """cases = [{{ when = 'body.kind == "test"', drop = "a test" }}, {{ otherwise = true, to = ["erp"] }}]"""
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b", text=PLAIN.replace('to = ["erp"]', cases))
        connector = aiohttp.UnixConnector(path=str(nodes[0].bus.config.data_folder / "admin.sock"))
        client = await stack.enter_async_context(aiohttp.ClientSession("http://localhost", connector=connector))
        for node in nodes:
            await node.bus.inbound.inject("orders", Incoming(body=b'{"n": 1}', can_reject=False))
        address = "/ui/held/held/send-anyway?all=1&rule=route.orders.cases:absent-name"

        async def shows_both() -> bool:
            return "2 to erp" in await read_effects(client, address)

        await until(shows_both)
        await submit(client, address, "send-anyway", reason="agreed")
        await until(lambda: sum(len(node.targets["erp"].bodies) for node in nodes) == 2)
        assert (await nodes[0].ask("/held/held"))["messages"] == []
