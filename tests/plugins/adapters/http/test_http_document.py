"""Each listener says at /openapi.json what it takes: valid, true, and to each caller only what that one may send."""

import asyncio
import json
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.ports import free_port
from support.waiting import until

from esb.auth.auths import new_key
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.reload import switch_config
from esb.plugin.registry import Registry, load_plugins

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "warehouse-team@example.org"
[secrets]
hook = "env:HOOK"
[auth.partners]
api-key = "file:partners.keys"
[target.warehouse]
memory = "out"
[route.public-orders]
about = "Goes to the warehouse in Linz"
from = {{ http = "POST /orders/{{plant}}" }}
do = [{{ read = "json" }}, {{ check = "order@1" }}]
to = ["warehouse"]
[route.invoices]
from = {{ http = "POST,PUT /invoices/{{id}}", auth = "partners" }}
do = [{{ read = "json" }}, {{ check = "invoice@1" }}]
to = ["warehouse"]
[route.raw]
from = {{ http = "GET /invoices/{{number}}", auth = "partners" }}
to = ["warehouse"]
[route.hook]
from = {{ http = "POST /hook", verify = {{ hmac = "secret:hook" }} }}
to = ["warehouse"]
"""
ORDER = """
[field]
number = { type = "text", required = true, pattern = '[A-Z][0-9]{1,3}', about = "Yours" }
kind = { enum = ["normal", "express"] }
customer = { type = "text", lookup = "customers" }
"lines.sku" = { type = "text", required = true, length = "1..20" }
"lines.qty" = { type = "int", range = "1..100" }
[codes]
customers = ["Secret & Sons"]
"""
LINE = {
    "$schema": "http://json-schema.org/draft-07/schema#",
    "type": "object",
    "properties": {"qty": {"type": "integer"}},
}
INVOICE = {
    "$id": "https://example.org/invoice",
    "type": "object",
    "required": ["lines"],
    "properties": {"lines": {"type": "array", "items": {"$ref": "line@1.json#"}}, "above": {"$ref": "#"}},
}


@pytest.fixture(scope="module")
def registry() -> Registry:
    return load_plugins()


class OpenSource:
    """A running bus, and what it says of itself."""

    def __init__(self, bus: Bus, port: int, key: str) -> None:
        self.bus = bus
        self.url = f"http://127.0.0.1:{port}"
        self.key = key

    async def ask(self, key: str = "") -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {key}"} if key else {}
        async with aiohttp.ClientSession() as client, client.get(f"{self.url}/openapi.json", headers=headers) as output:
            return output.status, json.loads(await output.read())


@asynccontextmanager
async def opened(folder: Path, registry: Registry, more: str = "") -> AsyncIterator[OpenSource]:
    port = free_port()
    contracts = folder / "contracts"
    contracts.mkdir()
    (contracts / "order@1.toml").write_text(ORDER)
    (contracts / "line@1.json").write_text(json.dumps(LINE))
    (contracts / "example.org").mkdir()
    (contracts / "example.org" / "line@1.json").write_text(json.dumps(LINE))
    (contracts / "invoice@1.json").write_text(json.dumps(INVOICE))
    key, line = new_key("acme")
    (folder / "partners.keys").write_text(line)
    file = folder / "routes.toml"
    file.write_text(CONFIG.format(port=port) + more)
    async with open_bus(load(file, registry), registry) as bus:
        routes = len(bus.inbound.sources)
        await until(lambda: sum(one.startswith("route.") for one in bus.services.healths) == routes)
        await until(lambda: _listens(port))
        yield OpenSource(bus, port, key)


def _listens(port: int) -> bool:
    with socket.socket() as tried:
        return tried.connect_ex(("127.0.0.1", port)) == 0


def validate(document: dict) -> None:
    import schemathesis  # takes two seconds, which each process would spend on the collection

    schemathesis.openapi.from_dict(document).validate()


@pytest.mark.slow
async def test_a_caller_without_a_key_sees_only_the_open_routes(tmp_path: Path, registry: Registry) -> None:
    async with opened(tmp_path, registry) as door:
        status, document = await door.ask()
        assert status == 200
        validate(document)
        assert list(document["paths"]) == ["/orders/{plant}"]
        for hidden in ("invoice", "warehouse", "public-orders", "Linz", "Secret & Sons", "hook"):
            assert hidden not in json.dumps(document)
        assert await door.ask("acme.wrong-wrong-wrong-wrong") == (status, document)


@pytest.mark.slow
async def test_a_key_opens_its_routes_with_their_contracts(tmp_path: Path, registry: Registry) -> None:
    async with opened(tmp_path, registry) as door:
        _, document = await door.ask(door.key)
        validate(document)
        assert {path: sorted(methods) for path, methods in document["paths"].items()} == {
            "/orders/{plant}": ["post"],
            "/invoices/{id}": ["get", "post", "put"],
        }
        body = document["paths"]["/invoices/{id}"]["put"]["requestBody"]["content"]["application/json"]["schema"]
        assert body == {"$ref": "#/components/schemas/invoice.1"}
        invoice = document["components"]["schemas"]["invoice.1"]
        assert invoice["properties"]["above"] == body
        line = invoice["properties"]["lines"]["items"]["$ref"].rpartition("/")[2]
        assert document["components"]["schemas"][line]["properties"] == LINE["properties"]


UNIQUE_KEYS = """
import itertools, schemathesis
numbers = itertools.count()
@schemathesis.hook
def before_call(context, case, kwargs):
    if case.headers and "Idempotency-Key" in case.headers:
        case.headers["Idempotency-Key"] = f"{next(numbers)}-{case.headers['Idempotency-Key']}"[:255]
"""
"""A schema cannot say that a key is used for one body only."""


@pytest.mark.slow
async def test_a_request_that_the_document_allows_is_accepted_and_answered_as_documented(
    tmp_path: Path, registry: Registry
) -> None:
    (tmp_path / "unique_keys.py").write_text(UNIQUE_KEYS)
    async with opened(tmp_path, registry) as door:
        asking = await asyncio.create_subprocess_exec(
            str(Path(sys.executable).parent / "schemathesis"), "run", f"{door.url}/openapi.json",
            "-H", f"Authorization: Bearer {door.key}", "--checks", "not_a_server_error,status_code_conformance,"
            "content_type_conformance,response_schema_conformance,positive_data_acceptance", "--max-examples", "15",
            "--phases", "fuzzing", "--mode", "positive", "--seed", "1", "--no-color",
            env={**os.environ, "SCHEMATHESIS_HOOKS": "unique_keys"},
            cwd=tmp_path, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
        )  # fmt: skip
        output, _ = await asyncio.wait_for(asking.communicate(), 200)
    assert asking.returncode == 0, output.decode()[-4000:]


async def test_another_configuration_has_another_document_at_once(tmp_path: Path, registry: Registry) -> None:
    async with opened(tmp_path, registry) as door:
        (tmp_path / "contracts" / "order@1.toml").write_text('[field]\nref = { type = "text", required = true }\n')
        _, between = await door.ask()
        assert (
            between["paths"]["/orders/{plant}"]["post"]["requestBody"]["description"]
            == "Must conform to the contract order@1"
        )
        text = door.bus.config.file_texts["routes.toml"]
        (tmp_path / "routes.toml").write_text(text.replace("POST /hook", "POST /hooks").replace("GET /inv", "GET /old"))
        await (await switch_config(door.bus, load(tmp_path / "routes.toml", registry), registry))
        await until(lambda: all(one.state == "up" for one in door.bus.services.healths.values()))
        _, document = await door.ask(door.key)
        order = document["components"]["schemas"]["order.1"]
        assert (list(order["properties"]), order["required"]) == (["ref"], ["ref"])
        assert sorted(document["paths"]["/invoices/{id}"]) == ["post", "put"]


async def test_the_configuration_can_turn_the_document_off(tmp_path: Path, registry: Registry) -> None:
    async with opened(tmp_path, registry, "[listener.default]\nopenapi = false\n") as door:
        assert (await door.ask(door.key))[0] == 404
