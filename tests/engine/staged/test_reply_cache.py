"""A cached response is only for requests that are equal in everything that can choose it."""

import pytest

from esb import Reply
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { http = "POST /orders" }
do = [{ read = "json" }, { enrich = "CALLEE", with = "A1", into = "body.price", miss = "null"TIMES }, { write = "json" }]
to = ["erp"]
[target.price]
http = "GET http://127.0.0.1:1/price"
"""
TIMES = ', cache = "1h", negative = "1h"'
CALLED = """[route.called]
from = { route = true }
do = [{ read = "json" }, { enrich = "price", with = "A1", into = "local.price" }, STEP]
"""
FILES = {
    "maps/price.j2": '"{{ header["x-tenant"] }}"',
    "adapters/own.py": "def price(message):\n    return message\n",
}
REPLY = '{ reply = "{local.price}" }'


def direct(keys):
    return CONFIG.replace("CALLEE", "price").replace("TIMES", TIMES) + keys


def called(step, keys=""):
    return CONFIG.replace("CALLEE", "route:called").replace("TIMES", TIMES) + f"{keys}\n" + CALLED.replace("STEP", step)


CHOOSERS = {
    "named header": direct('pass_headers = ["X-Tenant"]'),
    "all headers": direct('pass_headers = ["*"]'),
    "day": direct('pass_headers = ["x-price-date"]'),
    "country": direct('pass_headers = ["cf-*"]'),
    "property": direct('pass_headers = ["app-id"]'),
    "step of the target": direct('pass_headers = ["x-own"]\ndo = [{ set = { "header.x-own" = "source.query.t" } }]'),
    "target behind a route": called(REPLY, 'pass_headers = ["x-tenant"]'),
    "option behind a route": called(REPLY, 'headers = { X-Own = "{source.query.t}" }'),
    "header in a route": called("""{ reply = '{header["X-Tenant"]}' }"""),
    "computed header in a route": called("""{ reply = '{header["x-" + "tenant"]}' }"""),
    "source in a route": called('{ reply = "{source.query.t}" }'),
    "file in a route": called(f'{{ template = "text", file = "maps/price.j2" }}, {REPLY}'),
    "code in a route": called(f'{{ python = "own:price" }}, {REPLY}'),
}


async def count_requests(folder, text, status=200):
    """Two tenants order twice each."""
    file = write_config(folder, text, FILES)
    registry = load_plugins(folder / "adapters")
    async with open_config_harness(load(file, registry), registry, folder) as bus:
        bus.targets["price"].answer(*[Reply(status=status, body=b"7")] * 4)
        for number, tenant in enumerate("abab"):
            headers = dict.fromkeys(("x-tenant", "x-price-date", "cf-ipcountry"), tenant)
            headers["x-request-id"] = str(number)
            about = {"query": {"t": tenant}, "app": tenant, "offset": number}
            await bus.send("orders", "{}", headers=headers, about=about, properties={"app-id": "app"})
            await bus.settled()
        assert len(bus.targets["erp"].bodies) == 4
        return len(bus.targets["price"].received)


@pytest.mark.slow
@pytest.mark.parametrize("text", CHOOSERS.values(), ids=CHOOSERS)
@pytest.mark.soak(ci_step=3)
async def test_each_tenant_has_its_own_cached_response(tmp_path, text):
    assert await count_requests(tmp_path, text) == 2


async def test_no_data_for_one_tenant_is_not_cached_for_another(tmp_path):
    assert await count_requests(tmp_path, CHOOSERS["named header"], status=404) == 2


@pytest.mark.slow
@pytest.mark.parametrize("text", [direct(""), direct('pass_headers = ["x-request-id"]'), called(REPLY)])
async def test_tenants_share_a_response_that_they_do_not_choose(tmp_path, text):
    assert await count_requests(tmp_path, text) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("times", "requests"), [("", 2), (', cache = "1s"', 2), (', cache = "1m"', 1)])
async def test_a_step_takes_no_response_that_is_older_than_its_own_cache_allows(times, requests):
    step = f'{{ enrich = "price", with = "A1", into = "local.price"{times} }}'
    text = direct(f'[route.fresh]\nfrom = {{ memory = "fresh" }}\ndo = [{{ read = "json" }}, {step}]\nto = ["erp"]')
    async with open_harness(text) as bus:
        bus.targets["price"].answer(*[Reply(status=200, body=b"7")] * 2)
        for route in ("orders", "fresh"):
            await bus.send(route, "{}")
            await bus.settled()
            await bus.advance(2)
        assert len(bus.targets["price"].received) == requests
