"""Flow opens with a readable picture of systems, which leads to their routes."""

from functools import partial
from itertools import combinations
from pathlib import Path

import pytest
from lxml import etree, html
from playwright.async_api import Browser, expect
from support.landscapes import draw_pairs, write_landscape
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots

from esb.features.page.formats import format_short_number, wrap_address
from esb.features.page.ring_layout import LABEL_HEIGHT, LABEL_WIDTH, WIDTH, Rectangle, lay_out
from esb.features.page.system_picture import Bundle, fit_labels

in_module_loop = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
[defaults]
owner = "Sales IT"
[connection.erp]
http = "POST https://erp.example.org/api"
about = "<b>the ERP</b>"
[connection.broker]
amqp = "amqp://127.0.0.1:1/shop"
[target.buffer]
connection = "broker"
routing_key = "web.orders"
[target.bookings]
connection = "erp"
path = "bookings"
[target.stock]
http = "POST https://warehouse.north.example.org:8443/stock"
[route.orders]
from = { http = "POST /orders" }
do = [{ read = "json" }]
cases = [
  { when = 'body.note == "<img src=x>" && body.token == "Qzsecret1"', park = "odd" },
  { when = 'body.total > 500', to = ["buffer", "stock"] },
  { otherwise = true, to = ["buffer"] },
]
[route.booking]
from = { connection = "broker", queue = "web.orders" }
to = ["bookings"]
"""
FAN_OUT = """
esb = 2
defaults.owner = "Sales IT"
connection.erp = { file = "erp", about = "<b>the ERP</b>" }
target.bookings = { connection = "erp", path = "bookings" }
target.stock = { file = "stock" }
target.archive = { file = "archive" }
route.orders = { from = { memory = "orders" }, to = ["bookings", "stock", "route:large"] }
[route.large]
from = { route = true }
do = [{ read = "json" }]
cases = [{ when = 'body.total > 500', to = ["archive"] }, { otherwise = true, drop = "small" }]
"""


async def read(bus: PageBus, query: str = "") -> html.HtmlElement:
    return html.fromstring(await bus.text(f"/ui/map{query}"))


@pytest.mark.soak(ci_step=4)
@pytest.mark.slow
@pytest.mark.parametrize("hub_share", [0, 0.5, 0.8])
@pytest.mark.parametrize(("systems", "routes"), [(1, 1), (2, 6), (3, 9), (4, 12), (7, 20), (12, 60), (50, 70)])
def test_no_arrow_crosses_a_box_and_nothing_covers_a_label(systems: int, routes: int, hub_share: float) -> None:
    pairs = tuple(sorted(set(draw_pairs(systems, routes, hub_share))))
    layout = lay_out(tuple(sorted({name for pair in pairs for name in pair})), pairs)
    labels = [Rectangle(layout.labels[pair], LABEL_WIDTH, LABEL_HEIGHT) for pair in layout.curves]
    for first, second in combinations([*layout.boxes.values(), *labels], 2):
        assert not first.grow(second.width, second.height).contains(second.middle)
    points = [point for curve in layout.curves.values() for point in curve.sample(50)]
    whole = Rectangle(complex(WIDTH, layout.height) / 2, WIDTH, layout.height)
    for box in layout.boxes.values():
        assert whole.grow(-box.width, -box.height).contains(box.middle)
        assert not any(map(box.contains, points))


def test_an_address_never_breaks_within_its_port() -> None:
    for length in range(1, 70):
        address = f"amqp://{'h' * length}:15672/shop"
        lines = wrap_address(address, 30)
        assert "".join(lines) == address and max(map(len, lines)) <= 30
        assert any(":15672" in line for line in lines)


def test_a_count_fits_its_label() -> None:
    counts = (0, 999, 1000, 9999, 999_999, 1_250_000)
    assert [format_short_number(count) for count in counts] == ["0", "999", "1k", "9.9k", "999k", "1.2M"]


@pytest.mark.slow
@in_module_loop
async def test_each_arrow_has_its_own_state_and_count_also_in_the_saved_file(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, FAN_OUT, sources=True) as bus:
        await bus.client.post("/pause", json={"scope": "target", "name": "stock", "reason": "upkeep"})
        await bus.harness.send("orders", '{"total": 1}')
        await bus.harness.settled()
        page = await read(bus)
        saved = etree.fromstring(await bus.text("/ui/map?view=systems&save=1"))
    for picture in (page, saved):
        assert picture.xpath("//*[starts-with(@class, 'tally')]/*[1]/text()") == [
            "memory to erp: ok, 1 message today in 1 route (orders)",
            "memory to folder archive: ok, 0 messages today in 2 routes (large, orders)",
            "memory to folder stock: paused, 1 waits, 1 message today in 1 route (orders)",
        ]
        assert picture.xpath("//*[@class='tally paused']/*[@class='symbol']"), "not by colour alone"
        assert not picture.xpath("//*[local-name()='b']")
    assert "var(" not in saved.findtext("{*}style") and not saved.xpath("//@href")
    assert saved.findtext("{*}text") == saved.findtext("{*}title"), "the file shows which day today was"


@pytest.mark.slow
@in_module_loop
async def test_a_tap_doubles_no_count_and_a_called_route_passes_its_trouble_on(tmp_path: Path) -> None:
    config = """
esb = 2
defaults.owner = "Sales IT"
[target]
own = { file = "own" }
copy = { file = "copy" }
shared = { file = "shared" }
erp = { http = "GET http://127.0.0.1:1/stock" }
[route]
orders = { from = { memory = "orders" }, do = [{ tap = "copy" }], to = ["own", "shared"] }
[route.quote]
from = { file = "in" }
do = [{ read = "json" }, { enrich = "route:stock", with = "{body.id}", into = "body.n" }, { write = "json" }]
to = ["shared"]
[route.stock]
from = { route = true }
do = [{ read = "json" }, { enrich = "erp", with = {}, into = "body.n" }, { reply = "{body.n}" }]
"""
    (tmp_path / "in").mkdir()
    async with open_page_bus(tmp_path, config, sources=True) as bus:
        await bus.client.post("/pause", json={"scope": "target", "name": "erp", "reason": "upkeep"})
        await bus.harness.send("orders", "{}")
        await bus.harness.settled()
        page = await read(bus)
    assert set(page.xpath("//*[starts-with(@class, 'tally')]/*[1]/text()")) >= {
        "memory to folder own: ok, 1 message today in 1 route (orders)",
        "memory to folder copy: ok, 1 message today in 1 route (orders)",
        "memory to folder shared: ok, up to 2 messages today in 1 route (orders)",
        "folder in to folder shared: paused, 0 messages today in 1 route (quote)",
    }


@pytest.mark.slow
@in_module_loop
async def test_the_details_have_connections_conditions_and_each_queue_once(tmp_path: Path) -> None:
    second_reader = '[route.more]\nfrom = { connection = "broker", queue = "web.orders" }\nto = ["bookings"]'
    async with open_page_bus(tmp_path, CONFIG + second_reader) as bus:
        page = await read(bus, "?view=routes")
        assert (await read(bus)).xpath("//text/text()").count("queue web.orders") == 1
        unknown = await read(bus, "?system=<img src=x>")
    texts = page.xpath("//text/text()")
    assert {"body.total > 500", "otherwise", "broker", "erp"} <= set(texts)
    assert texts.count("queue web.orders") == len(page.xpath("//*[@class='line joining']")) == 1
    assert "case-" not in page.text_content() and "Qzsecret" not in page.text_content()
    assert "No such route" in unknown.text_content()
    for shown in (page, unknown):
        assert "<img src=x>" in shown.text_content() and not shown.xpath("//main//img")


@pytest.mark.slow
@in_module_loop
async def test_a_paused_group_pauses_the_arrows_to_its_members(tmp_path: Path) -> None:
    config = FAN_OUT.replace('"bookings", "stock"', '"either"') + '[target.either]\nany_of = ["bookings", "stock"]'
    async with open_page_bus(tmp_path, config, sources=True) as bus:
        await bus.client.post("/pause", json={"scope": "target", "name": "either", "reason": "upkeep"})
        assert (await read(bus)).xpath("//*[@class='tally paused']/@data-to") == ["erp", "folder stock"]


@pytest.mark.parametrize(("neighbour", "count"), [(55, ""), (90, "120 held"), (55 + 18j, "120 held")])
def test_a_warning_that_would_touch_another_label_is_only_a_sign(neighbour: complex, count: str) -> None:
    layout = lay_out(("a", "b"), (("a", "b"),))
    arrow = partial(Bundle, start="a", end="b", description="", width=1, only_asks=False, curve=layout.curves["a", "b"])
    bundles = [
        arrow(count="120 held", tone="attention", label=0j),
        arrow(count="≤1.2k", tone="flowing", label=neighbour),
    ]
    assert [bundle.count for bundle in fit_labels(bundles, ())] == [count, "≤1.2k"]


@in_module_loop
async def test_sixty_routes_fit_a_small_screen_and_lead_to_their_details(browser: Browser, tmp_path: Path) -> None:
    pairs = draw_pairs(systems=12, routes=60, hub_share=0)
    async with (
        open_page_bus(tmp_path, write_landscape(pairs)) as bus,
        open_tab(browser, bus.url, viewport={"width": 1366, "height": 768}, color_scheme="dark") as tab,
    ):
        await tab.goto("/ui/map")
        await expect(tab.locator(".system")).to_have_count(12)
        await expect(tab.locator(".tally")).to_have_count(len(set(pairs)))
        await expect(tab.locator(".picture > svg")).to_be_in_viewport(ratio=0.999)
        await check_accessibility(tab)
        await take_screenshots(tab, "systems")
        await tab.get_by_role("link", name="{} to {}:".format(*pairs[0])).click()
        of_arrow = [f"r{number}" for number, pair in enumerate(pairs) if pair == pairs[0]]
        await expect(tab.locator(".box.route .name")).to_have_text(of_arrow)
        await tab.get_by_role("link", name="Systems", exact=True).click()
        await tab.wait_for_url("/ui/map")
        await tab.get_by_role("link", name="erp: file").focus()
        await expect(tab.locator(".arrow:not([data-from=erp], [data-to=erp])").first).to_have_css("opacity", "0.15")
        await tab.keyboard.press("Enter")
        await expect(tab.locator("#outage h2")).to_have_text("If erp is down")
        waiting = sorted(f"r{number}" for number, (_, end) in enumerate(pairs) if end == "erp")
        await expect(tab.locator("dt:has-text('Deliveries') + dd a")).to_have_text(waiting)
        await check_accessibility(tab)
