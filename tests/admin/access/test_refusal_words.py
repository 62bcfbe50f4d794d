"""The words of a target stay with the held item, under the right to payloads. The log has code, status and target."""

import asyncio
import logging
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
from support.http_peer import answer, peer
from support.page_bus import PageBus, open_page_bus
from support.users import SECTIONS, bearer
from support.waiting import until

from esb import DeliveryError, MaybeSent, Rejected, Unauthorized, Unavailable

pytestmark = pytest.mark.slow

WORDS = "Erika Huber is blocked"
CONFIG = """esb = 2
defaults.owner = "a"
retry.short = { transient = { attempts = 4 }, permanent = { pause_after = "2 in a row" }, unknown = { as = "park" } }
target.erp = { TARGET, retry = "short" }
route.send = { from = { memory = "send" }, to = ["erp"] }
route.ask = { from = { memory = "ask" }, do = [{ enrich = "erp", with = "{body}", into = "local.a" }], to = ["out"] }
target.out.memory = "out"
"""
LISTINGS = ("/status", "/held/dead", "/held/parked", "/held/quarantine", "/waiting", "/messages", "/metrics")


@asynccontextmanager
async def open_bus(folder: Path, target: str, **options: object) -> AsyncIterator[PageBus]:
    text = CONFIG.replace("TARGET", target) + SECTIONS["vera"] + SECTIONS["ada"]
    async with open_page_bus(folder, text, **options) as page:
        yield page


async def read(page: PageBus, user: str, *paths: str) -> str:
    responses = [await page.client.get(path, headers=bearer(user)) for path in paths]
    assert [response.status for response in responses] == [200] * len(paths)
    return " ".join([await response.text() for response in responses])


async def send_and_look(page: PageBus, caplog: pytest.LogCaptureFixture, logged: str) -> None:
    """Sends a delivery and a step's request, and checks where the target's words are shown."""
    caplog.set_level(logging.INFO, "esb")
    sent = [await page.harness.send(route, b'{"n": 1}') for route in ("send", "ask")]
    await page.harness.advance(60)
    await until(lambda: logged in caplog.text)
    messages = [f"/messages/{item.id}" for item in sent]
    assert "Huber" in await read(page, "ada", messages[0])
    assert "Huber" not in await read(page, "vera", *LISTINGS, *messages)
    assert "Huber" not in await read(page, "ada", "/metrics", "/audit")
    assert "Huber" not in caplog.text


async def test_the_body_of_a_response(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with (
        peer(*[answer(422, WORDS)] * 2) as erp,
        open_bus(tmp_path, f'http = "POST {erp.url("/")}"', real=["erp"]) as page,
    ):
        await send_and_look(page, caplog, "is dead: answered 422 (D440 at target erp")


async def test_the_error_of_a_database(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    trigger = f"CREATE TRIGGER no BEFORE INSERT ON t BEGIN SELECT RAISE(ABORT, '{WORDS}'); END"
    with closing(sqlite3.connect(tmp_path / "erp.db")) as db:
        db.executescript(f"CREATE TABLE t (n); {trigger}")
    target = 'sql = "sqlite:///erp.db", statement = "INSERT INTO t VALUES (:n) RETURNING n", rows = "one"'
    async with open_bus(tmp_path, target, real=["erp"]) as page:
        await send_and_look(page, caplog, "is dead: the database refuses the row (D440 at target erp")


@pytest.mark.parametrize("kind", [Rejected, Unavailable, Unauthorized, MaybeSent])
async def test_words_that_an_adapter_has_quoted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: Callable[[str], DeliveryError]
) -> None:
    async with open_bus(tmp_path, 'memory = "erp"') as page:
        page.harness.targets["erp"].answer(*(kind("answered AE").quoting(WORDS) for _ in range(20)))
        await send_and_look(page, caplog, "answered AE")


@pytest.mark.parametrize(("kind", "is_logged"), [(Rejected, False), (Unavailable, True)])
async def test_the_log_has_the_plain_text_of_an_outage_but_not_of_a_rejection(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: Callable[[str], DeliveryError], is_logged: bool
) -> None:
    async with open_bus(tmp_path, 'memory = "erp"') as page:
        page.harness.targets["erp"].answer(*(kind("any text") for _ in range(20)))
        for _ in range(2):
            await page.harness.send("send", b"{}")
        await page.harness.advance(60)
        assert "is dead" in caplog.text
        assert ("any text" in caplog.text) == is_logged


async def test_words_in_the_health_of_a_target(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with open_bus(tmp_path, 'memory = "erp"') as page:
        page.harness.bus.services.health("target.erp", "degraded", str(Rejected("a late AE").quoting(WORDS)))
        assert "Huber" in await read(page, "ada", "/status")
        assert "Huber" not in await read(page, "vera", *LISTINGS, "/ui/", "/ui/targets/erp")
        assert "Huber" not in await (await page.client.get("/ready")).text()
        assert "a late AE" in caplog.text and "Huber" not in caplog.text


async def test_the_body_of_a_server_error(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with (
        peer(*[answer(500, WORDS)] * 8) as erp,
        open_bus(tmp_path, f'http = "POST {erp.url("/")}"', real=["erp"]) as page,
    ):
        await page.harness.send("send", b"{}")
        async with asyncio.timeout(30):
            while "is dead" not in caplog.text:
                await page.harness.advance(60)
        assert "Huber" in await read(page, "ada", "/held/dead")
        assert "Huber" not in await read(page, "vera", *LISTINGS)
        assert "answered 500" in caplog.text and "Huber" not in caplog.text
