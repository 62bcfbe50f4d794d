"""A POST or PATCH that is passed on is repeated only if its own target asks for that."""

import asyncio
from contextlib import asynccontextmanager

import aiohttp
import pytest
from support.http_peer import Close, answer, peer
from support.ports import free_port
from support.waiting import connect_when_open

from esb.config.loader import load, load_with_warnings
from esb.engine.bus import open_bus
from esb.engine.reload import switch_config
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "you@example.org"
retry = "again"
safe_to_repeat = true
[retry.again]
transient = {{ first = "10ms" }}
unknown = {{ as = "transient" }}
[retry.quick]
transient = {{ first = "10ms" }}
[route.old]
from = {{ http = "* /old/{{rest...}}", reply = {{ from = "old", timeout = "10m" }}, keep = "{keep}" }}
to = ["old"]
[target.old]
{target}
"""
PLAIN = 'http = "* URL"\n'
KEY = 'id_header = "Idempotency-Key"\n'
CONNECTED = f'connection = "erp"\nmethod = "*"\n[connection.erp]\nhttp = "URL"\nretry = "again"\n{KEY}'
GROUP = f'any_of = ["a", "b"]\n[target.a]\n{PLAIN}{KEY}[target.b]\n{PLAIN}'


def write(folder, target, url="http://127.0.0.1:9001", port=8080, keep="undelivered"):
    text = CONFIG.format(port=port, keep=keep, target=target.replace("URL", url))
    return write_config(folder, text, {})


@asynccontextmanager
async def gateway(folder, backend, target, **parts):
    port = free_port()
    registry = load_plugins()
    async with open_bus(load(write(folder, target, backend.url(""), port, **parts), registry), registry) as bus:
        (await connect_when_open(port))[1].close()
        yield bus, port


async def call(port, method, headers=None):
    async with (
        asyncio.timeout(30),
        aiohttp.request(method, f"http://127.0.0.1:{port}/old/orders", headers=headers) as response,
    ):
        return response.status


@pytest.mark.parametrize(
    ("target", "repeats"),
    [
        (PLAIN, False),
        (PLAIN + 'retry = "quick"', False),
        (CONNECTED, False),
        (f'like = "other"\n[target.other]\n{PLAIN}{KEY}', False),
        (GROUP, False),
        (GROUP + KEY, True),
        (KEY + CONNECTED, True),
        (PLAIN + 'retry = "again"', True),
        (PLAIN + "safe_to_repeat = true", True),
        (PLAIN + KEY + "safe_to_repeat = false", False),
        ('http = "POST URL"', True),
    ],
)
def test_only_the_keys_of_the_target_itself_ask_for_a_repeat(tmp_path, target, repeats):
    config = load(write(tmp_path, target, keep="all"), load_plugins())
    assert config.targets["old"].parks == ("" if repeats else "POST and PATCH")


def test_a_forwarding_target_needs_no_answer(tmp_path):
    file = write(tmp_path, PLAIN + 'retry = "quick"')
    file.write_text(file.read_text().replace("safe_to_repeat = true", ""))
    _, warnings = load_with_warnings(file, load_plugins(), {}, None)
    assert "W302" not in [item.code for item in warnings]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keep", "method", "target"),
    [("undelivered", "POST", PLAIN), ("undelivered", "PATCH", CONNECTED), ("all", "POST", GROUP)],
)
async def test_a_write_is_parked_when_its_kept_connection_ends_and_a_put_is_repeated(tmp_path, keep, method, target):
    async with (
        peer(Close(), answer(), Close()) as backend,
        gateway(tmp_path, backend, target, keep=keep) as (bus, port),
    ):
        assert [await call(port, "PUT"), await call(port, method)] == [200, 504]
        parked = await bus.store.read(lambda db: db.execute("SELECT 1 FROM delivery WHERE state = 'parked'").fetchall())
    assert [seen.connection for seen in backend.seen] == [1, 2, 2]
    assert len(parked) == 1


@pytest.mark.slow
async def test_a_post_is_repeated_until_a_reload_lets_its_target_park(tmp_path):
    async with (
        peer(Close(), answer(), Close()) as backend,
        gateway(tmp_path, backend, PLAIN + KEY) as (bus, port),
    ):
        assert await call(port, "POST") == 200
        config = load(write(tmp_path, PLAIN, backend.url(""), port), bus.registry)
        await (await switch_config(bus, config, bus.registry, {}))
        assert await call(port, "POST") == 504


@pytest.mark.slow
async def test_the_caller_of_a_parked_request_does_not_wait_for_the_timeout_nor_does_its_repeat(tmp_path):
    async with peer(Close()) as backend, gateway(tmp_path, backend, PLAIN, keep="all") as (_, port):
        assert [await call(port, "POST", {"Idempotency-Key": "1"}) for _ in range(2)] == [504, 504]
    assert len(backend.seen) == 1


ASKING = """esb = 2
bus.http = "127.0.0.1:{port}"
defaults.owner = "you@example.org"
target.bank = {{ http = "POST {url}", safe_to_repeat = false }}
[route.pay]
from = {{ http = "POST /old/orders", reply = {{ from = "route:pay", timeout = "10m" }} }}
do = [{{ {step}, into = "local.paid" }}, {{ reply = "{{local.paid}}" }}]
"""


@pytest.mark.slow
@pytest.mark.parametrize("step", ['ask = "bank"', 'saga = [{ ask = "bank" }]'])
async def test_a_caller_does_not_wait_for_the_timeout_if_the_request_of_a_step_is_parked(tmp_path, step):
    port = free_port()
    registry = load_plugins()
    async with peer(Close()) as bank:
        config = load(write_config(tmp_path, ASKING.format(port=port, url=bank.url(), step=step), {}), registry)
        async with open_bus(config, registry):
            (await connect_when_open(port))[1].close()
            assert [await call(port, "POST", {"Idempotency-Key": "1"}) for _ in range(2)] == [202, 202]
    assert len(bank.seen) == 1
