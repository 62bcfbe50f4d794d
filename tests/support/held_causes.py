"""A bus with a route for each common cause of a hold, and a partner that answers by the path of a request."""

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestServer
from support.page_bus import PageBus, open_page_bus
from support.ports import free_port

from esb import Reply

STEPS = {
    "plain": "",
    "number": '{ set = { "body.n" = "int(body.n)" } },',
    "lines": '{ set = { "body.sum" = "body.lines.map(line, int(line.n))" } },',
    "contract": '{ check = "order@1" },',
    "booked": '{ ask = "carrier", into = "body.answer" }, { set = { "body.no" = "body.answer.number" } },',
    "found": """{ enrich = "articles", with = { ean = "body.ean" }, into = "body.article", only_reads = true },
        { map = "line" },""",
    "optional": """{ enrich = "articles", with = "{body.ean}", into = "body.a", default = "none", only_reads = true },
        { set = { "body.n" = "int(body.n)" } },""",
}
"""The steps between `read` and `write`, by route."""
CONFIG = """esb = 2
[bus]
hide = ["iban"]
[defaults]
owner = "Sales IT"
[retry.once]
transient = { attempts = 1 }
unknown = { as = "park" }
[target]
erp = { memory = "erp", retry = "once" }
carrier = { memory = "carrier", retry = "once" }
articles = { memory = "articles", retry = "once" }
shop = { http = "POST PARTNER/{body.status}", id_header = "Idempotency-Key" }
[map.line]
price = "int(body.article.price)"
n = "int(body.n)"
[route.xml]
from = { memory = "xml" }
do = [{ read = "xml" }, { set = { "body.Order.n" = "body.Order.Line.map(line, int(line.Qty))" } }, { write = "json" }]
to = ["erp"]
[route.shop]
from = { memory = "shop" }
do = [{ read = "json" }]
to = ["shop"]
[route.lists]
from = { memory = "lists" }
do = [{ read = "csv" }, { write = "json" }]
to = ["erp"]
[route.invoices]
from = { memory = "invoices" }
to = ["route:once"]
[route.once]
from = { route = true }
once = "{body.no}"
duplicate = "park"
do = [{ read = "json" }]
to = ["erp"]
[route.zip]
from = { memory = "zip" }
do = [{ read = "json" }]
cases = { table = "books.csv", when = { postcode = "body.zip" }, otherwise = "park" }
[route.kinds]
from = { memory = "kinds" }
do = [{ read = "json" }]
missing = "quarantine"
cases = [{ when = "body.kind == 'a'", to = ["erp"] }]
[route.cases]
from = { memory = "cases" }
do = [{ read = "json" }]
unmatched = "park"
missing = "park"
cases = [{ when = "body.kind == 'a'", to = ["erp"] }, { when = "body.kind == 'b'", park = "ask sales" }]
""" + "".join(
    f'[route.{name}]\nfrom = {{ memory = "{name}" }}\nto = ["erp"]\n'
    f'do = [{{ read = "json" }}, {steps} {{ write = "json" }}]\n'
    for name, steps in STEPS.items()
)
FILES = {
    "lookups/books.csv": "postcode,to\n01000-59999,erp\n",
    "contracts/order@1.json": json.dumps({"type": "object", "properties": {"n": {"type": "integer", "minimum": 1}}}),
}


def reply(body: object, status: int = 200) -> Reply:
    return Reply(status=status, body=json.dumps(body).encode(), media_type="application/json")


async def _answer(request: web.Request) -> web.Response:
    if (await request.json()).get("is_right"):
        return web.json_response({"id": 1})
    status = int(request.match_info["status"])
    return web.json_response({"error": "not taken", "got": request.headers.get("Authorization")}, status=status)


@asynccontextmanager
async def open_causes(folder: Path, more: str = "") -> AsyncIterator[PageBus]:
    """`more` is added to the configuration."""
    partner = web.Application()
    partner.router.add_post("/{status}", _answer)
    async with TestServer(partner, port=free_port()) as server:
        config = (CONFIG + more).replace("PARTNER", str(server.make_url("")).rstrip("/"))
        async with open_page_bus(folder, config, FILES, real=["shop", "echo"]) as bus:
            yield bus


async def send(bus: PageBus, route: str, body: object) -> None:
    await bus.harness.send(route, body if isinstance(body, str) else json.dumps(body))
    await bus.harness.settled()


async def list_held(bus: PageBus, **options: Any) -> list[Any]:
    response = await bus.client.get("/held/held/show", raise_for_status=True, **options)
    return list((await response.json())["letters"])


async def read_highlights(bus: PageBus, address: str) -> list[str]:
    """The labels of the highlighted buttons in the bars of actions of a page, also within their dialogs."""
    bars = re.findall(r'class="row held-actions".*?Reason to discard', await bus.text(address), re.DOTALL)
    return [label for bar in bars for label in re.findall(r'class="button primary".*?</svg>([\w ]+)', bar)]
