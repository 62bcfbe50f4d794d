"""A bus with one route of each kind whose requests only read."""

import asyncio
from contextlib import asynccontextmanager

from support.encryption import encrypting

from esb import Reply
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.reading_routes import ReadingRoute
from esb.engine.ingress.reading_requests import ReadingRequests
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

HEAD = """
esb = 2
[bus]
http = "127.0.0.1:8080"
hide = ["email"]
[defaults]
owner = "shop@example.org"
retry = "soon"
[retry.soon]
transient = { first = "500ms" }
[target.spare]
http = "GET http://127.0.0.1:9001/spare"
[target.audit]
file = "audit"
[target.price]
http = "GET http://127.0.0.1:9001/price"
TARGET
[route.price]
keys = { sku = "{source.query.sku}" }
"""
OWN = 'from = { http = "GET,POST /p", reply = { from = "route:price", timeout = "3s" } }\n'
TO_PRICE = OWN.replace("route:price", "price")
REPLY = '{ reply = "{local.p}" }'
ENRICH = '{ enrich = "price", with = "{source.query.sku}", into = "local.p" }'
CALL = ENRICH.replace('"price"', '"route:behind"')
BEHIND = "\n[route.behind]\nfrom = { route = true }\n"
ROUTES = {
    "target": f'{TO_PRICE}to = ["price"]',
    "enrich": f"{OWN}do = [{ENRICH}, {REPLY}]",
    "call": f"{OWN}do = [{CALL}, {REPLY}]{BEHIND}do = [{ENRICH}, {REPLY}]",
    "handover": f'{TO_PRICE}to = ["route:behind"]{BEHIND}to = ["price"]',
    "refusing": f'{OWN}bad = "reply 404"\ndo = [{ENRICH}, {REPLY}]',
    "response": OWN.replace("route:price", "route:behind")
    + f'to = [{{ target = "price", response = "route:behind" }}]{BEHIND}do = [{{ reply = "{{body}}" }}]',
    "call of a target": f'{OWN}do = [{CALL}, {REPLY}]{BEHIND.replace("true", """true, reply = "from:price" """)}to = ["price"]',
    "cache": f"""{OWN}do = [{ENRICH.replace("into", 'cache = "1h", into')}, {REPLY}]""",
    "pages": f'{OWN}do = [{{ enrich = "price", into = "local.p", with = {{}}, items = "body.rows", next = "body.next" }}, {REPLY}]',
    "two targets": f'{OWN}do = [{{ ask = ["spare", "price"], into = "local.p", timeout = "2s" }}, {REPLY}]',
    "tap": f'{OWN}do = [{{ tap = "audit" }}, {ENRICH}, {REPLY}]',
    "ordered": f'{OWN}order_by = "{{source.query.sku}}"\ndo = [{ENRICH}, {REPLY}]',
    "dead letters": f'{TO_PRICE}to = ["price"]{BEHIND}to = ["audit"]',
    "shadow": OWN.replace("route:price", "both")
    + """to = ["both"]
    [target.both]
    any_of = ["price", "spare"]
    by = "share:{source.query.sku}"
    shares = { price = "100%" }
    compare = true""",
}
FOUND = Reply(status=200, body=b'{"rows":[7]}')
ABOUT = {"method": "GET", "query": {"sku": "A1", "email": "anna@example.org"}}


@asynccontextmanager
async def open_shop(folder, route, target="", *, is_encrypted=False):
    text = HEAD.replace("TARGET", target) + route
    registry = load_plugins()
    config = load(write_config(folder, encrypting(text, folder) if is_encrypted else text, {}), registry)
    async with open_config_harness(config, registry, folder, clock=VirtualClock()) as harness:
        yield harness


def send(harness, body=b"", **about):
    return asyncio.ensure_future(harness.send("price", body, about=ABOUT | about))


def store_reads_first(monkeypatch):
    """Lets a request take the way of all other messages."""

    async def find_no_reading(self, route, config_hash):
        return ReadingRoute()

    monkeypatch.setattr(ReadingRequests, "find_reading", find_no_reading)
