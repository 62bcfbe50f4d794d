"""A sender over HTTP learns its limits and the end of its version from each response, and from the OpenAPI document.
`esb report` says who has called which version."""

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import aiohttp
import pytest
import schemathesis
from support.bus_process import ESB, BusProcess
from support.merging import merged
from support.ports import free_port
from support.soap_lab import UPLOAD, between, envelope
from support.waiting import until

from esb import Reply
from esb.admin.control_bus import ControlBus
from esb.admin.store_access import writable_access
from esb.auth.auths import new_key
from esb.clock import VirtualClock
from esb.config.lint.review_days import check_source_sunsets
from esb.features.caller_limits.counts import MAX_ROWS_A_DAY, CallerCounts, read_calls
from esb.features.report.commands import list_callers
from esb.features.report.endpoints import report_period
from esb.testing.harness import Harness, open_harness, write_config

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:PORT"
[defaults]
owner = "tests@example.org"
[auth.partners]
api-key = "file:partners.keys"
[target.out]
memory = "out"
[route.limited]
from = { http = "POST /limited", auth = "partners", limit = "2/m", quota = "100/d" }
do = [{ read = "json", bad = "reply 422" }]
to = ["out"]
[route.slow]
from = { http = "POST /slow", limit = "0.5/s", reply = "from:out" }
to = ["out"]
[route.orders]
from = [
  { http = "POST /v1/orders", auth = "partners", deprecated = 2030-01-01, sunset = 2030-03-31, successor = "/v2/orders" },
  { http = "POST /v2/orders", auth = "partners" },
]
to = ["out"]
[route.invoices]
from = { http = "POST /invoices", auth = "partners" }
do = [{ read = "json" }, { check = "invoice" }]
to = ["out"]
[route.free]
from = { http = "POST /free" }
to = ["out"]
"""
CONTRACTS = {
    "contracts/invoice@1.json": '{"required": ["nr"]}',
    "contracts/invoice@2.json": '{"required": ["id"]}',
    "contracts/invoice.toml": "[version.1]\nsunset = 2030-06-30",
}
USERS = """users = { ann = "secret:ann" }
scopes = { ann = ["orders.write"] }
[secrets]
ann = "file:password"
"""
NOW = datetime(2030, 3, 31, 12, tzinfo=UTC).timestamp()


class Client:
    def __init__(self, bus: Harness, session: aiohttp.ClientSession, keys: dict[str, str]) -> None:
        self.bus, self.session, self.keys = bus, session, keys

    async def post(self, path: str, caller: str = "ann", body: str = "{}", **headers: str) -> aiohttp.ClientResponse:
        async with self.session.post(path, data=body, headers={"X-API-Key": self.keys[caller], **headers}) as response:
            await response.read()
            return response

    async def report(self) -> Any:
        control = ControlBus(self.bus.bus.config, writable_access(self.bus.bus.store), self.bus.bus)
        return json.loads(json.dumps(await report_period(control, {"since": "7d"})))


@asynccontextmanager
async def running(folder: Path, text: str = CONFIG) -> AsyncIterator[Client]:
    port, keys = free_port(), {name: new_key(name) for name in ("ann", "bob")}
    files = {**CONTRACTS, "password": "correct-horse", "partners.keys": "\n".join(line for _, line in keys.values())}
    text = text.replace("PORT", str(port))
    async with (
        open_harness(text, files=files, folder=folder, sources=True, clock=VirtualClock(NOW)) as bus,
        aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session,
    ):
        client = Client(bus, session, {name: key for name, (key, _) in keys.items()})

        async def is_open() -> bool:
            try:
                return (await client.post("/free")).status == 202
            except aiohttp.ClientConnectionError:
                return False

        await until(is_open)
        yield client


def terms(response: aiohttp.ClientResponse) -> dict[str, str]:
    return {name: text for name, text in response.headers.items() if name.startswith(("Rate", "Retry", "Dep", "Sun"))}


@pytest.mark.slow
async def test_each_response_has_the_limits_and_after_retry_after_the_caller_gets_through(tmp_path: Path):
    async with running(tmp_path) as client:
        assert terms(await client.post("/limited")) == {
            "RateLimit-Policy": '"rate";q=2;w=60, "day";q=100;w=86400',
            "RateLimit": '"rate";r=1;t=30, "day";r=99;t=43200',
        }
        invalid = await client.post("/limited", body="garbage")
        assert (invalid.status, invalid.headers["RateLimit"]) == (422, '"rate";r=0;t=30, "day";r=99;t=43200')
        client.bus.clock.advance(0.6)
        refused = await client.post("/limited")
        assert (refused.status, (await refused.json(content_type=None))["code"]) == (429, "A630")
        assert (refused.headers["Retry-After"], refused.headers["RateLimit"][:15]) == ("30", '"rate";r=0;t=30')
        assert (await client.post("/limited", "bob", Connection="close")).headers["RateLimit"][:11] == '"rate";r=1;'
        client.bus.clock.advance(30)
        assert (await client.post("/limited")).status == 202
        assert terms(await client.post("/free")) == {}


async def test_a_sender_without_a_login_cannot_choose_its_address_and_a_target_cannot_name_the_limit(tmp_path: Path):
    async with running(tmp_path) as client:
        client.bus.targets["out"].answer(Reply(body=b"{}", headers={"ratelimit": "theirs"}))
        first = await client.post("/slow")
        assert first.headers.getall("RateLimit") == ['"rate";r=0;t=2']
        assert first.headers["RateLimit-Policy"] == '"rate";q=1;w=2'
        assert (await client.post("/slow", **{"X-Forwarded-For": "10.0.0.9"})).status == 429


async def test_an_old_path_announces_its_end_and_is_gone_after_its_last_day(tmp_path: Path):
    ending = {"Deprecation": "@1893456000", "Sunset": "Sun, 31 Mar 2030 23:59:59 GMT"}
    async with running(tmp_path) as client:
        client.bus.clock.advance(43_199)
        old = await client.post("/v1/orders")
        assert (old.status, terms(old)) == (202, ending)
        client.bus.clock.advance(1)
        old, new = await client.post("/v1/orders"), await client.post("/v2/orders")
        assert (old.status, terms(old), new.status, terms(new)) == (410, ending, 202, {})
        assert (old.headers["Link"], "Link" in new.headers) == ('</v2/orders>; rel="successor-version"', False)
        days = [date(2030, 1, 1), date(2030, 3, 31), date(2030, 4, 1)]
        warned = [[item.code for item in check_source_sunsets(client.bus.bus.config, day)] for day in days]
        assert warned == [[], ["W356"], ["W357"]]


async def test_only_a_body_of_an_old_version_gets_the_days_of_that_version(tmp_path: Path):
    async with running(tmp_path) as client:
        old = await client.post("/invoices", body='{"nr": 1}')
        assert terms(old) == {"Deprecation": "@1903824000", "Sunset": "Sun, 30 Jun 2030 23:59:59 GMT"}
        assert terms(await client.post("/invoices", body='{"id": 1}')) == {}
        assert terms(await client.post("/invoices", body="{}")) == {}


async def test_a_check_that_a_reload_adds_announces_its_versions(tmp_path: Path):
    async with running(tmp_path) as client:
        text = (tmp_path / "routes.toml").read_text() + 'do = [{ read = "json" }, { check = "invoice" }]'
        await client.bus.apply_config(text)
        await client.bus.settled()
        assert "Sunset" in (await client.post("/free", body='{"nr": 1}')).headers


async def test_the_report_names_who_calls_which_version_and_adds_up_over_workers(tmp_path: Path):
    async with running(tmp_path) as client:
        for path, caller, body in (
            ("/v1/orders", "ann", ""), ("/v2/orders", "bob", ""), ("/invoices", "bob", '{"nr": 1}'),
            ("/invoices", "ann", '{"id": 1}'),
        ):  # fmt: skip
            await client.post(path, caller, body)
        client.bus.clock.advance(86_400)
        await client.post("/v1/orders")
        report = await client.report()
    rows = list_callers(merged("/report", [report, report]))
    assert [[*row[:3], row[3].partition("-")[0], *row[4:6]] for row in rows] == [
        ["route.orders POST /v1/orders", "", "2030-03-31", "ann", 2, 2],
        ["route.invoices POST /invoices", "invoice@1", "2030-06-30", "bob", 2, 0],
        ["route.invoices POST /invoices", "invoice@2", "", "ann", 2, 0],
        ["route.orders.1 POST /v2/orders", "", "", "bob", 2, 0],
    ]


@pytest.mark.slow
async def test_the_counts_of_very_many_callers_stay_bounded_and_complete(tmp_path: Path):
    async with running(tmp_path) as client:
        bus, counts = client.bus.bus, client.bus.bus.parts[CallerCounts]
        for turn in range(2):
            for number in range(1500):
                counts.count("route.free", f"{turn} {number}", "", True)
            await counts.save()
        calls = await bus.store.query(read_calls, 0)
        assert (len(calls) <= MAX_ROWS_A_DAY + 1, sum(item.accepted for item in calls.values())) == (True, 3000)
        client.bus.clock.advance(101 * 86_400)
        await counts.save()
        assert await bus.store.query(read_calls, 0) == {}


async def test_the_document_has_the_limits_and_the_ends(tmp_path: Path):
    async with (
        running(tmp_path) as client,
        client.session.get("/openapi.json", headers={"X-API-Key": client.keys["ann"]}) as response,
    ):
        document = await response.json()
        paths = {path: item["post"] for path, item in document["paths"].items()}
        sent = terms(await client.post("/limited"))
    schemathesis.openapi.from_dict(document).validate()
    responses = paths["/limited"]["responses"]
    assert responses["2XX"]["headers"].keys() == sent.keys()
    assert responses["2XX"]["headers"]["RateLimit-Policy"]["schema"]["const"] == sent["RateLimit-Policy"]
    assert "Retry-After" in responses["429"]["headers"]
    assert [path for path, item in paths.items() if item.get("deprecated")] == ["/v1/orders"]
    assert [path for path, item in paths.items() if "410" in item["responses"]] == ["/v1/orders"]
    assert (
        "invoice@1 is deprecated from 2030-05-01 on, and accepted until 2030-06-30" in paths["/invoices"]["description"]
    )
    assert "429" not in paths["/free"]["responses"]


async def test_the_document_names_the_login_and_the_scopes_and_a_limit_belongs_to_the_user(tmp_path: Path):
    text = CONFIG.replace('api-key = "file:partners.keys"', USERS).replace('"2/m"', '"1/m", scopes = ["orders.write"]')
    async with running(tmp_path, text) as client:
        login = {"Authorization": f"Basic {b64encode(b'ann:correct-horse').decode()}"}
        async with client.session.get("/openapi.json", headers=login) as response:
            document = await response.json()
        assert [(await client.post("/limited", **login)).status for _ in range(2)] == [202, 429]
    schemathesis.openapi.from_dict(document).validate()
    limited, free = (document["paths"][path]["post"] for path in ("/limited", "/free"))
    assert document["components"]["securitySchemes"] == {"basic": {"type": "http", "scheme": "basic"}}
    assert limited["security"] == [{"basic": ["orders.write"]}]
    assert {"401", "403", "429"} <= limited["responses"].keys()
    assert ("security" in free, "401" in free["responses"]) == (False, False)


async def test_soap_has_the_same_headers_and_a_fault_with_429():
    async with between(source='reply = "from:lab", limit = "1/h", sunset = 2999-12-31') as bus:
        first, second = [await bus.post(envelope(UPLOAD)) for _ in range(2)]
    assert (first[0], first[1]["ratelimit"], "sunset" in first[1]) == (200, '"rate";r=0;t=3600', True)
    assert (second[0], second[1]["retry-after"], b"A630" in second[2]) == (429, "3600", True)


@pytest.mark.slow
async def test_workers_share_a_quota_that_has_survived_a_kill(tmp_path: Path):
    port, (key, line) = free_port(), new_key("ann")
    noon = f'time_zone = "Etc/GMT{datetime.now(UTC).hour - 12:+d}"'
    text = CONFIG.replace('PORT"', f'{port}"\n{noon}').replace('/invoices",', '/invoices", quota = "20/d",')
    file = write_config(tmp_path, text, {**CONTRACTS, "partners.keys": line})
    (tmp_path / "contracts/invoice.toml").write_text("[version.1]\nsunset = 2999-06-30")

    async def count_accepted(count: int) -> int:
        async def post() -> bool:
            headers = {"X-API-Key": key, "Idempotency-Key": uuid4().hex}
            url = f"http://127.0.0.1:{port}/invoices"
            async with aiohttp.request("POST", url, data='{"nr": 1}', headers=headers) as response:
                assert (response.status, "Sunset" in response.headers) in ((202, True), (429, False))
                return response.status == 202

        return sum(await asyncio.gather(*(post() for _ in range(count))))

    async def is_up(bus: BusProcess) -> bool:
        return (await bus.ask("/ready"))[0] == 200

    with_workers = [*ESB, "run", "-f", str(file), "--workers", "2"]
    async with BusProcess(tmp_path).running(port) as bus:
        assert await count_accepted(5) == 5
        bus.kill()
    async with BusProcess(tmp_path, with_workers).running(port) as bus:
        await until(partial(is_up, bus))
        assert await count_accepted(30) == 15
        assert sum(item["refused"] for item in (await bus.ask("/report"))[1]["callers"]) == 15
        assert bus.stop() == 0
