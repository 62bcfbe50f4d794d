"""A bus loads the libraries that its configuration needs, and no others. It loads them before it runs."""

import json
import os
import signal
from pathlib import Path

import aiohttp
import esb_plugins
import pytest
from aiohttp import web
from support.bus_process import BusProcess
from support.certificates import Authority
from support.ports import free_port
from support.waiting import until

from esb.plugin.registry import load_plugins

LARGE_LIBRARIES = {
    "aio_pika", "aioftp", "aiormq", "aiosmtplib", "asyncpg", "asyncssh", "cryptography", "fastavro", "jinja2",
    "jsonschema_rs", "lxml", "opentelemetry", "re2", "rich", "tomlkit", "watchfiles", "xml", "yaml",
    "httptools", "joserfc", "pamqp", "tarfile",
}  # fmt: skip
UNUSED_PARTS = {
    "esb.features.workers.supervisor", "esb.testing.harness",
    "esb_plugins.adapters.file.source", "esb_plugins.adapters.http.target", "esb_plugins.formats.csv",
    "esb_plugins.steps.saga",
}  # fmt: skip
CONFIG = """
esb = 2
[bus]
name = "small"
http = "127.0.0.1:{port}"
plugins = "plugins"
[defaults]
owner = "shop"
[target.out]
file = "out"
name = "{{message.id}}"
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}, {{ python = "look:look" }}, {{ write = "json" }}]
to = ["out"]
"""
PLUGIN = """
import asyncio, sys
import aiohttp
from esb import blocking

async def get(url):
    try:
        async with aiohttp.ClientSession() as session, session.get(url) as answer:
            return answer.status
    except aiohttp.ClientConnectorCertificateError:
        return "not trusted"

@blocking
def look(message):
    found = {"modules": sorted(sys.modules)}
    return message.with_body(found | {"answers": [asyncio.run(get(url)) for url in message.body]})
"""


@pytest.mark.quick
async def test_a_small_bus_loads_no_large_library_and_its_plugins_still_check_certificates(tmp_path: Path) -> None:
    trusted, unknown, port = Authority(tmp_path / "trusted"), Authority(tmp_path / "unknown"), free_port()
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port))
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "look.py").write_text(PLUGIN)
    runner = web.AppRunner(web.Application())
    await runner.setup()
    try:
        urls = []
        for authority in (trusted, unknown):
            site = web.TCPSite(runner, "127.0.0.1", free_port(), ssl_context=authority.issue("server").server())
            await site.start()
            urls.append(site.name)
        running_bus = BusProcess(tmp_path, env={"SSL_CERT_FILE": str(trusted.cert)}, fork=False)
        async with running_bus.running(port), aiohttp.ClientSession() as session:
            async with session.post(f"http://127.0.0.1:{port}/orders", json=urls) as answer:
                assert answer.status == 202, await answer.text()
            await until(lambda: list((tmp_path / "out").glob("[!.]*")))
    finally:
        await runner.cleanup()
    found = json.loads(next((tmp_path / "out").glob("[!.]*")).read_text())
    assert (LARGE_LIBRARIES | UNUSED_PARTS) & set(found["modules"]) == set()
    of_groups = [
        name for name in found["modules"] if name.startswith(("esb.features.cluster.", "esb.features.workers."))
    ]
    # The status reads the deposits, because a lost inbox stays a problem after the bus has left its group.
    needed = ("change_endpoints", "endpoints", "owner_targets", "readiness", "status", "store", "store.deposits")
    assert of_groups == [f"esb.features.cluster.{name}" for name in needed]
    assert found["answers"] == [404, "not trusted"]


def test_plugins_on_demand_are_valid_and_have_exactly_the_listed_components(monkeypatch: pytest.MonkeyPatch) -> None:
    listed, modules = load_plugins(), {f"esb_plugins.{name}" for name in esb_plugins.ON_DEMAND}
    monkeypatch.setattr(esb_plugins, "ON_DEMAND", {})
    imported = load_plugins()
    assert modules <= {plugin.name for plugin in imported.plugins}
    assert (listed.plugins, listed.yielding) == (imported.plugins, imported.yielding)
    assert [(key, item.options) for key, item in listed.components.items()] == [
        (key, item.options) for key, item in imported.components.items()
    ]


LIST_MODULES = """
import json, pathlib, signal, sys

def write_modules(*_):
    file = pathlib.Path(__file__).with_name("modules.tmp")
    file.write_text(json.dumps(sorted(sys.modules)))
    file.rename(file.with_suffix(".json"))

signal.signal(signal.SIGUSR2, write_modules)
"""


async def read_modules(bus: BusProcess) -> set[str]:
    file = bus.folder / "plugins" / "modules.json"
    assert bus.process is not None
    os.kill(bus.process.pid, signal.SIGUSR2)
    await until(file.exists)
    names = set(json.loads(file.read_text()))
    file.unlink()
    return names


@pytest.mark.slow
async def test_a_running_bus_imports_nothing_while_it_takes_messages_and_answers_the_status(tmp_path: Path) -> None:
    port = free_port()
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port).replace('{ python = "look:look" }, ', ""))
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "list_modules.py").write_text(LIST_MODULES)
    async with BusProcess(tmp_path, fork=False).running(port) as bus, aiohttp.ClientSession() as session:
        await until(lambda: "next: esb status" in bus.log.read_text())
        before = await read_modules(bus)
        for body in ('{"order": 1}', "no JSON"):
            async with session.post(f"http://127.0.0.1:{port}/orders", data=body) as answer:
                assert answer.status < 500
        await until(lambda: list((tmp_path / "out").glob("[!.]*")))
        for path in ("/status", "/ready", "/health", "/metrics"):
            assert (await bus.ask(path))[0] == 200
        assert await read_modules(bus) - before == set()
