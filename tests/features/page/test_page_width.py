"""No page cuts off a column or a picture on a laptop, however long its names and reasons are."""

import json
import re
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import open_tab
from support.table_bus import TableBus, open_table_bus
from support.users import bearer, user_section

from esb import Rejected, Unavailable
from esb.features.page.page_part import list_pages

pytestmark = pytest.mark.asyncio(loop_scope="module")

ROUTE = "purchase_orders_from_the_wholesale_shop_north"
TARGET = "enterprise_resource_planning_in_hamburg_north"
USER = "alexandra_wolkenstein_rodenegg"
COLUMN = "delivery_instructions_for_the_forwarding_agent"
REASON = "https://erp.example.org/" + "accounts_receivable/" * 6 + " has refused the order" * 4
TABLE = "depots.csv"
CONFIG = f"""esb = 2
bus.admin = "127.0.0.1:1"
defaults.owner = "integration.team.wholesale.north@logistics.example.org"
[connection.{TARGET}_2]
file = "share"
[target.{TARGET}]
connection = "{TARGET}_2"
path = "out"
[route.{ROUTE}]
from = {{ file = "in" }}
do = [{{ read = "json" }}]
keys = {{ purchase_order_number = "{{body.id}}" }}
cases = {{ table = "{TABLE}", when = {{ {COLUMN} = "body.way", kg = "body.kg" }}, editors = ["{USER}"] }}
[route.{ROUTE}_2]
from = {{ cron = "0 3 * * *" }}
to = ["{TARGET}"]
{user_section(USER, "admin", payloads=True)}"""
ROWS = f"{COLUMN},kg,to,note\nroad,> 0,{TARGET},{REASON}\n"
FIND_CUT_OFF = """() => [document.documentElement, ...document.querySelectorAll("main :is(.table, .map, .picture, th, td)")]
    .filter(item => item.scrollWidth > item.clientWidth + 1)
    .map(item => item.ariaLabel ?? item.textContent.slice(0, 60))"""
WITHOUT_TABLES = re.compile(r"/(download|cells)$|{id}/plan$|/ui/workbench|/ui/problems/|/ui/setting")
"""Files, data for scripts, and forms without any table. The plan of a draft is costly, and looks like any plan."""
SCROLL_BAR_PX = 15
"""A browser without windows draws none."""


async def call(bus: TableBus, path: str, **fields: object) -> dict:
    response = await bus.client.post(path, json=fields, headers=bearer(USER))
    assert response.status == 200, await response.text()
    return await response.json()


async def fill_pages(bus: TableBus) -> dict[str, str]:
    """Gives the pages something to list. Returns the addresses of those that need more than their path."""
    bus.harness.targets[TARGET].answer(Rejected(REASON), Rejected(REASON), Unavailable(REASON))
    for number, way in enumerate(("road", "road", "road", "sea")):
        await bus.harness.send(ROUTE, json.dumps({"id": f"PO{number:032}", "way": way, "kg": 5}))
        await bus.harness.settled()
    await call(bus, "/pause", scope="target", name=TARGET, reason=REASON)
    first_hash = bus.bus.config.hash
    cells = {"kg": "> 0", "to": TARGET, "note": REASON}
    await bus.act("/apply", await bus.draft(TABLE, USER, **cells, **{COLUMN: "rail"}), USER, reason=REASON)
    table_draft = await bus.draft(TABLE, USER, **cells, **{COLUMN: "air"})
    draft = await call(bus, "/drafts/open", file="routes.toml")
    await call(bus, "/replays", name="again", kind="dead", all=True, reason=REASON)
    held = await (await bus.client.get("/held/dead", headers=bearer(USER))).json()
    item = held["deliveries"][0]["id"]
    return {
        "/ui/config/rollback/{table}": f"/ui/config/rollback/{first_hash}",
        "/ui/connections/{name}": f"/ui/connections/{TARGET}_2",
        "/ui/drafts/{id}": f"/ui/drafts/{draft['draft']}",
        "/ui/held/{kind}/item/{id}": f"/ui/held/dead/item/{item}",
        "/ui/help/{path:.*}": "/ui/help/tasks/find-a-message.md",
        "/ui/map": "/ui/map?view=routes",
        "/ui/messages": "/ui/messages?q=PO",
        "/ui/messages/{id}": f"/ui/messages/{item[:36]}",
        "/ui/process-again": f"/ui/process-again?route={ROUTE}",
        "/ui/replays/{name}": "/ui/replays/again",
        "/ui/routes/{name}": f"/ui/routes/{ROUTE}",
        "/ui/tables/{name}/review": f"/ui/tables/{TABLE}/review?draft={table_draft['id']}",
        "/ui/timeline": f"/ui/timeline?q=PO{0:032}",
    }


async def test_no_page_cuts_off_a_column_at_1280_pixels(browser: Browser, tmp_path: Path) -> None:
    paths = [page.path for page in list_pages() if page.method == "GET" and not WITHOUT_TABLES.search(page.path)]
    options = {"viewport": {"width": 1280 - SCROLL_BAR_PX, "height": 800}, "extra_http_headers": bearer(USER)}
    cut_off = {}
    async with (
        open_table_bus(tmp_path, CONFIG, {f"lookups/{TABLE}": ROWS.encode()}) as bus,
        open_tab(browser, str(bus.client.make_url("")), **options) as tab,
    ):
        addresses = await fill_pages(bus)
        for path in paths:
            name = TABLE if path.startswith("/ui/tables") else TARGET
            response = await tab.goto(addresses.get(path) or path.format(kind="dead", name=name))
            assert response is not None and response.ok, path
            cut_off[path] = await tab.evaluate(FIND_CUT_OFF)
    assert {path: found for path, found in cut_off.items() if found} == {}


async def test_a_table_with_twelve_columns_shows_them_all(browser: Browser, tmp_path: Path) -> None:
    columns = ["code", "plant", "size", *(f"{COLUMN}_{number}" for number in range(9))]
    rows = ";".join(columns) + "\nB;Bonn;2" + ";maria.schneider@example.org" * 9 + "\n"
    options = {"viewport": {"width": 1280 - SCROLL_BAR_PX, "height": 800}, "extra_http_headers": bearer("edda")}
    async with (
        open_table_bus(tmp_path, files={"lookups/plants.csv": rows.encode()}) as bus,
        open_tab(browser, str(bus.client.make_url("")), **options) as tab,
    ):
        draft = await bus.draft(code="B", **{columns[-1]: "mine"})
        await bus.act("/apply", await bus.draft(by="ada", code="B", **{columns[-1]: "theirs"}), "ada")
        for page in ("", "/edit", "/history", f"/review?draft={draft['id']}"):
            await tab.goto(f"/ui/tables/plants.csv{page}")
            await expect(tab.locator(f"td[data-column={columns[-1]}]").first).to_be_visible()
            assert await tab.evaluate(FIND_CUT_OFF) == [], page
