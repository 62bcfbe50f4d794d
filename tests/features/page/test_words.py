"""The page speaks an operator's words: an order has its business key, and what waits for a person is held."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import get_args

import pytest
from lxml import html
from playwright.async_api import Browser, expect
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots

from esb.admin.changes import plan_process
from esb.admin.changes.plan_main import make_plan
from esb.config.specs.components import SourceSpec
from esb.config.specs.key_facts import Key, list_fields
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.describe import COMPUTED_FIELDS
from esb.engine.store.records import DeliveryState, MessageState
from esb.features.alerts.watcher import AlertWatcher, group_reader
from esb.features.page.page_part import list_menu_entries
from esb.features.page.states import show_state

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.depot]
memory = "depot"
[map.order]
order = "body.id"
total = "body.total + 0"
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.id}" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
cases = [
  { name = "free", when = "body.total == 0", drop = "nothing to bill" },
  { name = "small", when = "body.total > 0 && body.total < 100", to = ["erp"] },
  { name = "large", when = "body.total >= 100", to = ["depot"] },
]
[route.stock]
from = { memory = "stock" }
keys = { order = "{body.id}" }
do = [{ read = "json" }, { write = "json" }]
order_by = "all"
to = ["depot"]
"""
WITHOUT_DEPOT = re.sub(r"\[target.depot\][^\[]*", "", CONFIG).replace('["depot"]', '["erp"]')
INNER_WORDS = re.compile(
    r"(?i)\b(dead|parked|park|quarantined?|unmatched|through[ -]now|now-or-edited|ended dropped|(?!order_by)[a-z]+_[a-z_]+)\b"
    r"|[0-9a-f]{8}-[0-9a-f]{4}|…[0-9a-f]{12}|degraded|\besb (apply|plan|held|status|trace|waiting|messages)\b| --[a-z]"
)
NOT_PROSE = "//*[@data-verbatim or @id='settings' or contains(@class, 'for-shell')] | //dd[../dt='Id'] | //script"
"""Bodies, commands, settings as they are written, and the one place that gives the ID."""


@pytest.fixture
async def bus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[PageBus]:
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))
    async with open_page_bus(tmp_path, CONFIG, maintenance_s=3600) as opened:
        yield opened


async def order(bus: PageBus, number: int, total: object, route: str = "orders") -> str:
    accepted = await bus.harness.send(route, json.dumps({"id": number, "total": total}), can_reject=False)
    await bus.harness.settled()
    return accepted.id


async def fill_with_each_end(bus: PageBus) -> list[str]:
    """Orders 1 to 7 are refused, delivered, dropped, invalid, without a case, refused, and behind the refused one."""
    bus.harness.targets["erp"].answer("422")
    bus.harness.targets["depot"].answer("422")
    unordered = [await order(bus, number, total) for number, total in enumerate((5, 6, 0, "x", -1), 1)]
    return unordered + [await order(bus, number, 1, "stock") for number in (6, 7)]


async def read_prose(bus: PageBus, path: str) -> str:
    return find_prose(await bus.text(path))


def find_prose(markup: str) -> str:
    """The words that a person reads or hears on a page."""
    page = html.fromstring(markup)
    for element in page.xpath(NOT_PROSE):
        element.drop_tree()
    return " ".join(" ".join(page.xpath("//text() | //@aria-label")).split())


async def test_no_page_has_an_inner_word_or_names_an_order_by_its_id(bus: PageBus, tmp_path: Path) -> None:
    ids = await fill_with_each_end(bus)
    bus.harness.targets["erp"].answer("422")
    await bus.client.post("/ui/held/dead/replay", data={"ids": f"{ids[0]}.erp", "name": "one", "through": "now"})
    await bus.harness.advance(5)
    changed = WITHOUT_DEPOT.replace("body.total + 0", "1 / (body.total - 6)").replace("> 0 &&", "> 5 &&")
    (tmp_path / "routes.toml").write_text(changed.replace("keys =", 'order_by = "none"\nkeys =', 1))
    held = [link for link in html.fromstring(await bus.text("/ui/held")).xpath("//tbody//@href") if "/item/" in link]
    paths = [
        *(entry.address for entry in list_menu_entries() if entry.address not in ("/ui/help", "/ui/system")),
        *("/ui/map?view=routes", "/ui/routes/orders", "/ui/routes/stock", "/ui/targets/erp", "/ui/targets/depot"),
        *("/ui/messages?state=dead", "/ui/held/dead", "/ui/held/held/replay", "/ui/replays/one", *held),
        *("/ui/config/plan", "/ui/process-again?route=orders"),
        *(f"/ui/messages/{name}" for name in ids),
        *(f"/ui/timeline?q=order={number}" for number in range(1, 8)),
    ]
    found = []
    for path in paths:
        text = await read_prose(bus, path)
        found += [(path, text[max(0, word.start() - 50) : word.end() + 30]) for word in INNER_WORDS.finditer(text)]
    assert found == []
    assert len(held) == 4


async def test_no_page_has_an_inner_word_after_an_apply_and_its_rollback(bus: PageBus, tmp_path: Path) -> None:
    async def submit(path: str) -> str:
        [form] = html.fromstring(await bus.text(path)).xpath("//main//form[@method='post']")
        response = await bus.client.post(form.action, data={**dict(form.form_values()), "reason": "test"})
        return find_prose(await response.text())

    before = bus.harness.bus.config.hash
    await bus.client.post("/pause", json={"scope": "target", "name": "depot", "reason": "moves"})
    await order(bus, 1, 100)
    (tmp_path / "routes.toml").write_text(WITHOUT_DEPOT)
    texts = [await read_prose(bus, "/ui/config/plan"), await submit("/ui/config/plan")]
    texts.append(await submit(f"/ui/config/rollback/{before}"))
    assert bus.harness.bus.config.hash == before
    bus.harness.bus.services.health("target.erp", "degraded", "one of its servers is away")
    texts += [await read_prose(bus, path) for path in ("/", "/ui/config", "/ui/alerts")]
    assert "The files on disk are not in use" in texts[3]
    assert [word[0] for word in INNER_WORDS.finditer(" ".join(texts))] == []
    assert "degraded" not in await read_prose(bus, "/ui/system")


@pytest.mark.parametrize("path", ["/ui/messages", "/ui/routes/orders"])
async def test_a_list_of_messages_has_the_whole_reason(bus: PageBus, path: str) -> None:
    await bus.harness.apply_config(CONFIG.replace("nothing to bill", "nothing to bill, " * 14 + "ask Ann"))
    await order(bus, 1, 0)
    assert "ask Ann" in html.fromstring(await bus.text(path)).xpath("string(//*[@id='recent' or @class='card hits'])")


async def test_an_alert_for_held_items_does_not_name_their_kind(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + "[alert.all]\nheld = 1\nfor = '0'\n") as bus:
        await fill_with_each_end(bus)
        await AlertWatcher(bus.harness.bus, group_reader(bus.harness.bus)).check()
        assert "Target erp has held deliveries: 1" in await read_prose(bus, "/ui/alerts")
        for path in ("/", "/ui/alerts"):
            assert not INNER_WORDS.search(await read_prose(bus, path))


def test_no_state_is_shown_by_an_inner_word() -> None:
    words = {show_state(state).word for state in (*get_args(MessageState), *get_args(DeliveryState))}
    assert not INNER_WORDS.search(" ".join(words))


@pytest.mark.parametrize("spec", [RouteSpec, SourceSpec, TargetSpec])
def test_a_plan_has_words_for_each_field_that_nobody_writes(spec: type[RouteSpec]) -> None:
    keys = {field.name for field in list_fields(spec, Key.PLAIN, Key.CUSTOM)}
    assert [name for name in spec.__struct_fields__ if "_" in name and name not in {*keys, *COMPUTED_FIELDS}] == []


async def test_a_removed_target_counts_its_backlog_as_held_and_offers_it_when_it_is_back(
    bus: PageBus, tmp_path: Path
) -> None:
    await bus.client.post("/pause", json={"scope": "target", "name": "depot", "reason": "moves"})
    for number in range(3):
        await order(bus, number, 100)
    await bus.harness.apply_config(WITHOUT_DEPOT)
    for path in ("/ui/targets/depot", "/ui/routes/orders"):
        text = await read_prose(bus, path)
        assert "Held 3" in text
        assert "3 of them held" in text
    assert "in the configuration again" not in await read_prose(bus, "/ui/held")

    (tmp_path / "routes.toml").write_text(CONFIG)
    [form] = html.fromstring(await bus.text("/ui/config/plan")).xpath("//form[@action='/ui/config/apply']")
    applied = html.fromstring(await (await bus.client.post(form.action, data=dict(form.form_values()))).text())
    [address] = applied.xpath("//*[@id='notice']//a[.='Try again']/@href")
    assert "Selected 3" in await read_prose(bus, address)
    page = html.fromstring(await bus.text("/ui/held"))
    assert [link.text_content() for link in page.xpath("//main//*[contains(@class, 'primary')]")] == ["Try again"]
    for path in ("/ui/held", page.xpath("//tbody//@href")[0]):
        text = await read_prose(bus, path)
        assert ("was removed" in text, "in the configuration again" in text) == (False, True), path


@pytest.mark.parametrize(
    ("path", "action", "wrong"),
    [
        ("/ui/held/dead/item/{id}.erp", "/fix", {"text": "{", "base": "outdated"}),
        ("/ui/config/plan", "/apply", {"plan": "0" * 64}),
    ],
    ids=["shown at once", "after a redirect"],
)
async def test_the_reason_stays_in_a_refused_form_and_in_no_other(
    bus: PageBus, tmp_path: Path, path: str, action: str, wrong: dict[str, str]
) -> None:
    ids = await fill_with_each_end(bus)
    (tmp_path / "routes.toml").write_text(CONFIG.replace("Sales", "Shop"))
    address = path.format(id=ids[0])
    [form] = [item for item in html.fromstring(await bus.text(address)).forms if item.action.endswith(action)]
    reason = 'agreed with "Ann" <\\1>'
    response = await bus.client.post(form.action, data={**dict(form.form_values()), **wrong, "reason": reason})
    page = html.fromstring(await response.text())
    assert page.xpath("//form[.//input[@name='reason'][@value=$typed]]/@action", typed=reason) == [form.action]
    assert "agreed with" not in await bus.text(address)


async def test_the_plan_of_a_new_user_names_the_rights(bus: PageBus, tmp_path: Path) -> None:
    user = f'[user.nina]\nrole = "operator"\npayloads = true\nkey_hash = "sha256:{"0" * 64}"\n'
    (tmp_path / "routes.toml").write_text(CONFIG + user)
    assert "is new, with the role operator, may see payloads" in await read_prose(bus, "/ui/config/plan")


@pytest.mark.asyncio(loop_scope="module")
async def test_an_operator_finds_held_orders_by_their_numbers(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus, open_tab(browser, bus.url) as tab:
        await fill_with_each_end(bus)
        await tab.goto("/ui/messages")
        await expect(tab.locator(".hits .what > a")).to_have_text([f"order {number}" for number in range(7, 0, -1)])
        await expect(tab.locator(".hits .standing").nth(4)).to_have_text("dropped")
        await tab.get_by_role("link", name="order 7").click()
        await expect(tab.locator("#timeline")).to_contain_text("waiting for order 6 (held)")
        await tab.get_by_role("link", name="Held 4").click()
        await tab.get_by_role("button", name="Continue with the selected items").click()
        await expect(tab.get_by_role("alert")).to_contain_text("Tick at least one item")
        await check_accessibility(tab)
        await take_screenshots(tab, "words-held")
        await tab.get_by_label("Select order 1").check()
        await tab.get_by_role("button", name="Continue with the selected items").click()
        await expect(tab.locator("#items tbody th")).to_have_text(["order 1"])
        await tab.get_by_role("link", name="order 1").click()
        await expect(tab.locator("h1")).to_have_text("Held item: order 1")
        await tab.locator("#fix textarea").fill("{")
        await tab.get_by_label("Reason for the change").fill("wrong total")
        await tab.get_by_role("button", name="Save and send").click()
        await expect(tab.get_by_role("alert")).to_contain_text("Nothing was done")
        await expect(tab.get_by_label("Reason for the change")).to_have_value("wrong total")
        await take_screenshots(tab, "words-item")
