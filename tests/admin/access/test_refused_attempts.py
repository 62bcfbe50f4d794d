"""Refused logins and refused requests are in the journal, and a flood of them is not."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.bus_process import is_open
from support.page_bus import PageBus, open_page_bus
from support.ports import free_port
from support.users import USERS, bearer, sign_in
from support.waiting import until

from esb.admin.access import logins
from esb.admin.access.refusal_journal import MAX_ACTORS, MAX_RECORDS, PERIOD_S, RefusalJournal
from esb.auth.auths import new_key
from esb.clock import VirtualClock
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import StoreFull

CONFIG = 'esb = 2\n[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = { memory = "orders" }\nto = ["erp"]\n'
CONFIG += 'owner = "Sales"\n'


@pytest.fixture
async def bus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[PageBus]:
    monkeypatch.setattr(logins, "REFUSAL_DELAY_S", 0.0)
    async with open_page_bus(tmp_path, CONFIG + USERS) as opened:
        yield opened


async def refusals(bus: PageBus) -> list[tuple[str, str, str]]:
    (store,) = (await (await bus.client.get("/audit?limit=1000", headers=bearer("ada"))).json())["stores"]
    records = [item for item in store["records"] if item["what"] != "sign in"]
    return [(item["what"], item["actor"], item["object"].removesuffix(" from 127.0.0.1")) for item in records]


@pytest.mark.slow
async def test_a_refused_login_is_recorded_without_its_secret_or_an_unknown_name(bus: PageBus) -> None:
    await bus.client.get("/status")
    await bus.client.get("/", headers={"Accept": "text/html"})
    await bus.client.get("/status?x=1", headers={"Authorization": "Bearer wrong"})
    await bus.client.post("/login", data={"user": "Vera", "key": "wrong"})
    await bus.client.post("/login", data={"user": "my password", "key": "wrong"})
    await sign_in(bus.client, "", "ada")
    assert await refusals(bus) == [
        ("refused login", "unknown", "GET /status"),
        ("refused login", "vera", "POST /login"),
        ("refused login", "unknown", "POST /login"),
    ]


@pytest.mark.slow
async def test_a_request_without_its_right_is_recorded_from_api_and_page(bus: PageBus) -> None:
    for path in ("/status", "/audit", "/audit/verify"):
        await bus.client.get(path, headers={**bearer("otto"), "Esb-Actor": "ada"})
    token = await sign_in(bus.client, "", "vera")
    await bus.client.get("/ui/system/log")
    await bus.client.post("/ui/config/apply", data={"csrf": token, "plan": "0" * 12})
    bus.client.session.cookie_jar.clear()
    assert await refusals(bus) == [
        ("refused request", "otto", "GET /audit"),
        ("refused request", "otto", "GET /audit/verify"),
        ("refused request", "vera", "GET /ui/system/log"),
        ("refused request", "vera", "POST /ui/config/apply"),
    ]


@pytest.mark.slow
async def test_a_flood_is_bounded_and_hides_nobody_else(bus: PageBus) -> None:
    for number in range(MAX_RECORDS + 10):
        await bus.client.get(f"/messages/{number}{'x' * 2000}", headers={"Authorization": "Bearer wrong"})
    await bus.client.post("/login", data={"user": "ada", "key": "wrong"})
    found = await refusals(bus)
    assert [actor for _, actor, _ in found] == ["unknown"] * MAX_RECORDS + ["ada"]
    assert max(len(object) for _, _, object in found) < 200


async def test_the_refusals_that_were_only_counted_are_recorded_when_each_period_ends() -> None:
    written: list[str] = []

    async def write(action: OperatorAction, object: str) -> None:
        written.append(object)

    clock = VirtualClock(0.0)
    journal = RefusalJournal(write, clock)
    async with journal.writing():
        for _ in range(MAX_RECORDS + 500):
            journal.add("refused login", "unknown", "x", "")
        await until(lambda: len(written) == MAX_RECORDS)
        await until(lambda: clock.advance(PERIOD_S) or written[MAX_RECORDS:] == ["500 more"])
        written.clear()
        clock.advance(MAX_RECORDS * PERIOD_S)
        for number in range(10_000):
            journal.add("refused request", f"user {number}", "x", "")
    assert len(written) == MAX_ACTORS + MAX_RECORDS + 1


async def test_a_flood_that_lasts_leaves_two_records_an_hour_and_its_whole_number() -> None:
    written: list[str] = []

    async def write(action: OperatorAction, object: str) -> None:
        written.append(object)

    journal = RefusalJournal(write, clock := VirtualClock(0.0))
    for _ in range(100):
        async with journal.writing():
            for _ in range(30):
                journal.add("refused login", "unknown", "1", "")
        clock.advance(PERIOD_S)
    assert (len(written), sum(int(text.split()[0]) for text in written)) == (MAX_RECORDS - 1 + 200, 3000)


async def test_a_refusal_that_cannot_be_written_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def write(action: OperatorAction, object: str) -> None:
        raise StoreFull("the disk is full")

    journal = RefusalJournal(write, VirtualClock(0.0))
    journal.add("refused login", "ann", "x", "")
    await journal.flush()
    assert "a refused login of 'ann' is not in the audit log: the disk is full" in caplog.text


async def test_a_refused_caller_of_a_route_is_recorded(tmp_path: Path) -> None:
    port = free_port()
    config = CONFIG.replace('memory = "orders"', 'http = "POST /orders", auth = "shops"')
    config += f'[bus]\nhttp = "127.0.0.1:{port}"\n[auth.shops]\napi-key = "file:keys"\n{USERS}'
    async with open_page_bus(tmp_path, config, {"keys": new_key("shop")[1]}, sources=True) as bus:
        await until(lambda: is_open(port))
        response = await bus.client.session.post(f"http://127.0.0.1:{port}/orders", data="x")
        assert response.status == 401
        await until(lambda: refusals(bus))
        assert await refusals(bus) == [("refused login", "caller of orders", "route orders")]
