"""`esb catalog` writes a site that opens from a folder and describes each route."""

import html
import json
import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, take_screenshots
from support.paths import ROOT

from esb.cli import esb
from esb.testing.harness import write_config

EXAMPLES = ROOT / "examples"
CONFIG = """
esb = 2
[defaults]
owner = "sales@example.org"
[secrets]
erp = "file:token"
[auth.erp]
bearer = "secret:erp"
[retry.short]
transient = { first = "5s", attempts = 4 }
unknown = { as = "park" }
[target.erp]
http = "POST https://erp.example.org/orders"
auth = "erp"
owner = "erp-team@example.org"
order_by = "{body.customer}"
[target.bank]
http = "POST https://bank.example.org/credit-checks"
retry = "short"
[target.archive]
file = "archive"
accepts = "tree@1"
[route.orders]
about = "Orders of the <b>web shop</b>"
runbook = "https://wiki.example.org/orders"
from = [{ http = "POST /orders" }, { file = "drop/orders" }]
do = [{ read = "json" }, { check = "order@1" }]
once = "{body.id}"
to = ["route:copies"]
cases = [
  { name = "test", when = 'body.token == "private"', drop = "a test order" },
  { name = "big", when = "body.total > 10000", to = ["bank", "erp"] },
  { name = "usual", when = "body.total > 0", to = ["erp"] },
]
[route.copies]
from = { route = true }
do = [{ read = "json" }]
to = ["archive"]
"""
FILES = {
    "token": "private",
    "contracts/order@1.toml": """[field]
id = { type = "text", required = true, about = "The order number of the shop" }
customer = { type = "text", required = true }
total = { type = "decimal", range = "0..100000" }
"lines.unit" = { type = "text", enum = ["kg", "piece"] }
""",
    "contracts/tree@1.json": """{"$ref": "#/$defs/node", "$defs": {"node": {"type": "object",
"properties": {"label": {"type": "string"}, "children": {"type": "array", "items": {"$ref": "#/$defs/node"}}}}}}""",
}


def write_catalog(folder: Path, config: str | Path = CONFIG) -> Result:
    return CliRunner().invoke(esb, ["catalog", str(folder / "site"), "-f", str(write_config(folder, config, FILES))])


def words(page: Path) -> str:
    return " ".join(html.unescape(re.sub(r"<[^>]+>", " ", page.read_text())).split())


@pytest.mark.slow
def test_a_route_is_described_with_the_policy_of_each_target_and_without_secrets(tmp_path: Path):
    assert write_catalog(tmp_path).output == f"{tmp_path}/site/index.html\n"
    assert "callers erp.example.org messages orders" in words(tmp_path / "site/index.html")
    route, bank = words(tmp_path / "site/route-orders.html").split("At bank")
    assert "Orders of the <b>web shop</b>" in route
    assert "No case is true It is parked" in route
    assert "retried after 5s; each wait is 2 times the last, up to 5m. After 7d or 4 attempts" in bank
    assert "The target may have the delivery. It is parked" in bank
    assert "id string yes The order number of the shop" in words(tmp_path / "site/contract-order@1.html")
    assert "unit string no enum kg, piece" in words(tmp_path / "site/contract-order@1.html")
    assert "Always to route:copies" in route
    assert "erp-team@example.org – erp" in words(tmp_path / "site/index.html")
    assert "label string no children array no" in words(tmp_path / "site/contract-tree@1.html")
    assert not [page.name for page in (tmp_path / "site").iterdir() if b"private" in page.read_bytes()]


def test_a_new_run_removes_only_its_own_pages(tmp_path: Path):
    write_catalog(tmp_path)
    (tmp_path / "site/route-notes.html").write_text("mine")
    assert write_catalog(tmp_path, CONFIG.replace("copies", "backup")).exit_code == 0
    assert {page.stem for page in tmp_path.glob("site/route-*")} == {"route-backup", "route-notes", "route-orders"}


def test_the_company_counts_its_connections_and_callers_as_systems(tmp_path: Path):
    assert write_catalog(tmp_path, ROOT / "examples/company/routes.toml").exit_code == 0
    page = words(tmp_path / "site/index.html").replace(" ,", ",")
    assert "Systems 4" in page
    assert "No input: freight-bills, tracking Deliveries wait: shipments" in page


def test_another_site_is_not_overwritten(tmp_path: Path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/index.html").write_text("mine")
    output = write_catalog(tmp_path)
    assert (output.exit_code, "is not part of a catalog" in output.output) == (2, True)
    assert [page.read_text() for page in tmp_path.glob("site/*")] == ["mine"]


@pytest.mark.slow
@pytest.mark.parametrize("example", sorted(file.parent.name for file in EXAMPLES.glob("*/routes.toml")))
def test_each_link_in_the_catalog_of_an_example_leads_to_a_file(tmp_path: Path, example: str):
    output = write_catalog(tmp_path, EXAMPLES / example / "routes.toml")
    assert output.exit_code == 0, output.output
    texts = "".join(page.read_text() for page in tmp_path.glob("site/*.html"))
    links = set(re.findall(r'(?:href|src)="(?!https?:)([^"#]+)', texts))
    assert links == {page.name for page in tmp_path.glob("site/*")}


@pytest.mark.asyncio(loop_scope="module")
async def test_the_site_opens_from_its_folder_and_is_accessible(browser: Browser, tmp_path: Path):
    write_catalog(tmp_path)
    async with await browser.new_context() as context:
        tab = await context.new_page()
        await tab.goto((tmp_path / "site/index.html").as_uri())
        for name, link in (("index", "orders"), ("route", "order@1"), ("contract", "Routes")):
            await check_accessibility(tab)
            await take_screenshots(tab, f"catalog-{name}")
            await tab.get_by_role("link", name=link, exact=True).first.click(timeout=120_000)
            await expect(tab.locator("h1")).to_have_text(
                "Catalog of esb" if link == "Routes" else link, timeout=120_000
            )


LAB = """
esb = 2
[defaults]
owner = "lab@example.org"
[alert.late]
targets = ["billing"]
age = "15m"
[target.billing]
http = "POST https://erp.example.org/invoices"
[target.archive]
file = "archive"
[route.results]
review_by = 2031-05-01
from = { http = "POST /v1/results", limit = "50/s", sunset = 2030-03-31 }
do = [{ read = "json" }, { check = "result@1" }]
to = ["topic:result.final"]
[route.charges]
from = { topic = "result.*" }
expires = "2h"
to = ["billing"]
[route.notes]
from = { file = "notes" }
to = ["archive"]
[[test]]
name = "a note"
route = "notes"
given = { text = "x" }
expect = { delivered = { archive = 1 } }
"""


def write_registry(folder: Path, *names: str) -> Result:
    write_config(folder / "shop", CONFIG, FILES)
    write_config(folder / "lab", LAB, {"contracts/result@1.json": '{"properties": {"value": {"x-class": "phi"}}}'})
    waiver = '[[waive]]\nrule = "book"\nat = "route.notes"\nreason = "soon"\nuntil = 2032-01-31\n'
    (folder / "lab/policy.toml").write_text(f"[rule.book]\ncheck = 'route.name != \"notes\"'\n{waiver}")
    files = [word for name in names for word in ("-f", str(folder / name / "routes.toml"))]
    return CliRunner().invoke(esb, ["catalog", str(folder / "site"), *files, "--json"])


def test_the_json_field_systems_has_hosts_and_addresses(tmp_path: Path):
    routes = json.loads(write_registry(tmp_path, "lab").output)["routes"]
    assert {route["name"]: route["systems"] for route in routes} == {
        "results": ["http POST /v1/results (esb)"],
        "charges": ["erp.example.org"],
        "notes": ["file archive (esb)", "file notes (esb)"],
    }


def test_several_configurations_make_one_registry(tmp_path: Path):
    output = write_registry(tmp_path, "shop", "lab")
    assert output.exit_code == 0, output.output
    routes = {f"{item['bus']}/{item['name']}": item for item in json.loads(output.output)["routes"]}
    assert [name for name, item in routes.items() if item["classes"] == ["phi"]] == ["lab/results", "lab/charges"]
    page = words(tmp_path / "site/index.html").replace(" ,", ",")
    assert "erp.example.org shop/orders, lab/charges phi lab@example.org, sales@example.org" in page
    assert "folder archive (lab) lab/notes" in page
    assert "lab/results 50/s for each caller" in page
    assert "lab/charges a message expires after 2h; an alert when a delivery waits for 15m at billing" in page
    assert "2030-03-31 last day of POST /v1/results lab/results lab@example.org 2031-05-01 review lab/results" in page
    assert "2032-01-31 last day of the waiver of book lab/notes" in page
    untested = page.rpartition("Routes without tests")[2]
    assert ("lab/charges phi" in untested, "lab/notes" in untested) == (True, False)
    for file in tmp_path.glob("site/**/*.html"):
        links = re.findall(r'(?:href|src)="(?!https?:)([^"#]+)', file.read_text())
        assert [link for link in links if not (file.parent / link).is_file()] == []


@pytest.mark.slow
def test_a_bus_that_has_left_the_registry_leaves_no_page(tmp_path: Path):
    write_registry(tmp_path, "shop", "lab")
    assert write_registry(tmp_path, "lab").exit_code == 0
    assert not list(tmp_path.glob("site/bus-*"))
    assert "phi results , charges" in words(tmp_path / "site/index.html")
    assert "Give each its own [bus] name" in write_registry(tmp_path, "lab", "lab").output
