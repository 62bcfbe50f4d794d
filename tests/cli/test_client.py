"""A command sends the same request to a running and to a stopped bus, and a query of a running one loads no engine."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from msgspec.structs import replace

from esb.admin.api.addresses import admin_addresses, short_socket_path
from esb.admin.endpoints import find_endpoint
from esb.cli import offline_store
from esb.cli.config_files import load_config
from esb.clock import SystemClock
from esb.config.model import Config
from esb.engine.store.opening import open_store

QUERY = """
import json, pathlib, sys
import esb.cli.dead_letters, esb.cli.messages, esb.cli.status, esb.cli.waiting
from esb.cli.client import call_api
print(json.dumps([call_api(pathlib.Path(sys.argv[1]), "GET", "/waiting", {"limit": 5}), list(sys.modules)]))
"""


@pytest.fixture
def config(tmp_path: Path) -> Config:
    (tmp_path / "routes.toml").write_text('esb = 1\n[bus]\nname = "shop"\n')
    loaded, _ = load_config(tmp_path / "routes.toml")
    loaded.data_folder.mkdir(exist_ok=True)
    return loaded


@pytest.mark.slow
async def test_a_query_of_a_running_bus_imports_neither_the_engine_nor_the_metrics(config: Config) -> None:
    async def echo(request: web.Request) -> web.Response:
        return web.json_response(dict(request.query))

    application = web.Application()
    application.router.add_get("/waiting", echo)
    runner = web.AppRunner(application)
    await runner.setup()
    try:
        with short_socket_path(Path(admin_addresses(config)[0])) as name:
            await web.UnixSite(runner, name).start()
        command = await asyncio.create_subprocess_exec(
            sys.executable, "-c", QUERY, str(config.file), stdout=asyncio.subprocess.PIPE
        )
        response, modules = json.loads((await command.communicate())[0])
    finally:
        await runner.cleanup()
    assert response == {"limit": "5"}
    assert {"esb.engine.bus", "prometheus_client"} & set(modules) == set()


@pytest.mark.parametrize(
    ("method", "path", "given", "parsed"),
    [
        ("GET", "/messages/{id}", {"id": "a", "body": True, "cut": 5, "key": None}, {"id": "a", "body": "1", "cut": 5}),
        (
            "POST",
            "/waive",
            {"ids": ("a",), "rule": "r", "reason": "x", "kind": "dead"},
            {"ids": ["a"], "rule": "r", "reason": "x"},
        ),
    ],
)
async def test_the_handler_of_a_stopped_bus_gets_a_request_of_its_type(
    config: Config, monkeypatch: pytest.MonkeyPatch, method: str, path: str, given: Any, parsed: Any
) -> None:
    async def echo(control: Any, request: Any) -> Any:
        return request

    monkeypatch.setattr(offline_store, "find_endpoint", lambda *key: replace(find_endpoint(*key), handler=echo))
    async with open_store(config.data_folder, clock=SystemClock()):
        pass
    assert await offline_store.call_stores(config, method, path, given) == parsed
