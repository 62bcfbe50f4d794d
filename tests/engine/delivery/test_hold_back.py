"""A failure that all deliveries of a target would have holds back the target, and no other failure does."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from esb_plugins.adapters.aws.service import answered_error
from support.http_peer import answer, ask, peer
from support.logins import write_login
from support.ports import free_port
from support.smtp_server import smtp_server
from support.waiting import until

from esb import Busy, Delivery
from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

BACKLOG = 30
CONCURRENCY = 2
PAUSE = "429 Retry-After=120"
BY_HOST = 'http = "POST https://{string(raw)}.example.org/contacts"\nhosts = ["*.example.org"]'

MAIL = """smtp = "smtp://127.0.0.1:{port}"
from = "shop@example.org"
to = "ann@example.org"
subject = "Order"
"""


def config_text(target: str = 'memory = "crm"', more: str = "") -> str:
    return f"""
esb = 2
defaults.owner = "tests@example.org"
route.r = {{ from = {{ memory = "in" }}, to = ["crm"] }}
{more}
[target.crm]
concurrency = {CONCURRENCY}
{target}
"""


async def fill(bus: Harness, count: int = BACKLOG, body: bytes = b"{}") -> None:
    await bus.bus.inbound.acceptor_for_bus("r", "r").many([Incoming(body=body)] * count)
    await bus.settled()


async def count_attempts(bus: Harness) -> int:
    return await bus.bus.store.query(lambda db: db.execute("SELECT count(*) FROM attempt").fetchone()[0])


@asynccontextmanager
async def open_admin(folder: Path, text: str) -> AsyncIterator[tuple[Harness, Any]]:
    """Yields the bus, and a function that sends a GET to its admin API, or a POST if there are fields."""
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder) as bus, serve_api(bus.bus, Metrics()):
        connector = aiohttp.UnixConnector(path=str(bus.bus.config.data_folder / "admin.sock"))
        async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:

            async def request(path: str, **fields: str) -> Any:
                response = await session.request("POST" if fields else "GET", f"http://esb{path}", json=fields or None)
                return await response.json()

            yield bus, request


@pytest.mark.parametrize(
    ("target", "refusal", "seconds"),
    [
        ("", PAUSE, 120),
        ("", "503 Retry-After=120", 120),
        ("", "429 Retry-After=999999999", 600),
        ('limit = "1000/s"', PAUSE, 120),
        ('batch = { count = 3, wait = "1ms" }', PAUSE, 120),
    ],
    ids=["429", "503", "absurd time", "with a limit", "batches"],
)
@pytest.mark.soak(ci_step=3)
async def test_a_backlog_waits_for_the_time_that_the_target_asks_for(target: str, refusal: str, seconds: int) -> None:
    async with open_harness(config_text(f'memory = "crm"\n{target}')) as bus:
        crm = bus.targets["crm"]
        crm.answer(f"{refusal} for 1s")
        await fill(bus)
        await bus.advance(seconds - 1)
        await fill(bus, 3)
        assert len(crm.received) <= CONCURRENCY
        await bus.advance(2)
        assert not bus.bus.store.backlog.has_waiting("crm")


async def test_the_requests_of_enrich_wait_too() -> None:
    text = config_text('http = "GET https://crm.example.org/"').replace(
        'to = ["crm"] }', 'do = [{ read = "json" }, { enrich = "crm", with = {}, into = "local.crm" }], to = ["out"] }'
    )
    async with open_harness(f'{text}\n[target.out]\nmemory = "out"') as bus:
        bus.targets["crm"].answer(f"{PAUSE} for 1h")
        await fill(bus)
        await bus.advance(10)
        assert 0 < len(bus.targets["crm"].received) <= CONCURRENCY


async def test_the_pause_after_a_slow_down_of_s3_grows_while_it_refuses() -> None:
    def slow_down(delivery: Delivery) -> None:
        raise answered_error("the bucket", "SlowDown", "Please reduce your request rate", 503)

    async with open_harness(config_text()) as bus:
        bus.targets["crm"].answer(*[slow_down] * 1000)
        await fill(bus, 2 * BACKLOG)
        await bus.advance(20)
        assert CONCURRENCY < len(bus.targets["crm"].received) < BACKLOG


async def test_a_message_that_is_always_refused_holds_the_others_back_only_once() -> None:
    async with open_harness(config_text()) as bus:
        crm = bus.targets["crm"]
        crm.answer(*[lambda delivery: PAUSE if delivery.content == b"bad" else "ok"] * 100)
        await fill(bus, 1, b"bad")
        await bus.advance(121)
        await fill(bus, 5)
        assert (len(crm.received), len(crm.taken)) == (7, 5)


async def test_a_backlog_of_retries_is_held_back_too() -> None:
    async with open_harness(config_text(more='retry.patient.transient = { attempts = 9, jitter = "0%" }')) as bus:
        crm = bus.targets["crm"]
        crm.answer(*["500"] * BACKLOG, f"{PAUSE} for 1h")
        await fill(bus)
        await bus.advance(60)
        assert BACKLOG < len(crm.received) <= BACKLOG + 10 + CONCURRENCY


@pytest.mark.parametrize("refusal", ["429 Retry-After=0", "503 Retry-After=0"])
async def test_a_time_of_zero_delays_only_the_refused_delivery(refusal: str) -> None:
    async with open_harness(config_text()) as bus:
        crm = bus.targets["crm"]
        crm.answer(*[refusal, "ok"] * (BACKLOG // 2))
        await fill(bus)
        assert (len(crm.received), len(crm.taken)) == (BACKLOG, BACKLOG // 2)
        await bus.advance(1.1)
        assert len(crm.taken) == BACKLOG


async def test_a_date_in_the_past_delays_only_the_refused_delivery() -> None:
    async with peer(answer(429, retry_after="Sun, 06 Nov 1994 08:49:37 GMT")) as server:
        async with open_harness(config_text(f'http = "POST {server.url()}"'), real=["crm"]) as bus:
            await fill(bus, 1)
            await fill(bus, 3)
        assert len(server.seen) == 4


async def test_a_target_that_always_names_a_time_of_zero_is_held_back() -> None:
    async with open_harness(config_text()) as bus:
        crm = bus.targets["crm"]
        crm.answer("429 Retry-After=0 for 5s")
        await fill(bus)
        await bus.advance(4.5)
        assert len(crm.received) <= 10 + 5 * CONCURRENCY
        await bus.advance(2)
        assert not bus.bus.store.backlog.has_waiting("crm")


async def test_a_host_from_the_message_is_held_back_alone(tmp_path: Path) -> None:
    async with open_admin(tmp_path, config_text(BY_HOST)) as (bus, request):
        crm = bus.targets["crm"]
        limited = {b"north"}
        crm.answer(*[lambda delivery: PAUSE if delivery.content in limited else "ok"] * 100)
        await fill(bus, BACKLOG, b"north")
        await fill(bus, 3, b"south")
        assert len(crm.taken) == 3
        assert len(crm.received) <= 3 + CONCURRENCY
        assert "1 server held back until" in (await request("/status"))["targets"][0]["failing"]
        limited.clear()
        await bus.advance(121)
        assert len(crm.taken) == 3 + BACKLOG


async def test_a_group_passes_over_a_member_that_is_held_back() -> None:
    members = 'target.a.memory = "a"\ntarget.b.memory = "b"'
    async with open_harness(config_text('any_of = ["a", "b"]', members)) as bus:
        bus.targets["a"].answer(f"{PAUSE} for 1h")
        await fill(bus)
        assert 0 < len(bus.targets["a"].received) <= CONCURRENCY
        assert len(bus.targets["b"].taken) == BACKLOG


async def test_the_status_says_until_when_and_an_operator_can_end_the_wait(tmp_path: Path) -> None:
    async with open_admin(tmp_path, config_text()) as (bus, request):
        bus.targets["crm"].answer(PAUSE)
        await fill(bus, 1)
        await fill(bus, 1)
        [target] = (await request("/status"))["targets"]
        waits = (await request("/waiting"))["deliveries"][1]["waits"]
        assert waits["why"] == "the target is held back after D420"
        assert target["failing"].endswith(f"(held back after D420 until {waits['until']})")
        await request("/now", target="crm")
        await bus.settled()
        assert len(bus.targets["crm"].taken) == 2


async def test_a_caller_who_would_wait_in_vain_is_told_when_to_come_back() -> None:
    asking = 'route.asks = { from = { memory = "asks", reply = "from:crm" }, to = ["crm"] }'
    async with open_harness(config_text(more=asking)) as bus:
        bus.targets["crm"].answer(PAUSE)
        await fill(bus, 1)
        with pytest.raises(Busy) as refusal:
            await bus.send("asks", b"{}")
        assert refusal.value.retry_after == 120
        await bus.advance(110)
        waiting = asyncio.ensure_future(bus.send("asks", b"{}"))
        await bus.run_until_done(20, waiting)
        assert waiting.result().reply.status < 300


@pytest.mark.parametrize("keep", ["", ', keep = "undelivered"'], ids=["stored", "in memory"])
async def test_a_caller_who_only_reads_is_not_kept_waiting(keep: str) -> None:
    port = free_port()
    asking = f"""
bus.http = "127.0.0.1:{port}"
route.asks = {{ from = {{ http = "GET /contacts", reply = "from:crm"{keep} }}, to = ["crm"] }}
"""
    async with open_harness(config_text('http = "GET https://crm.example.org/"', asking), sources=True) as bus:
        bus.targets["crm"].answer("429 Retry-After=20")
        await fill(bus, 1)
        began = bus.clock.now()
        waiting = asyncio.ensure_future(ask(port, "GET /contacts"))

        async def has_response() -> bool:
            await bus.advance(0.05)
            return waiting.done()

        await until(has_response)
        assert (waiting.result()[0], len(bus.targets["crm"].received)) == (503, 1)
        assert bus.clock.now() < began + 20


async def test_a_locked_record_holds_no_other_back() -> None:
    async with peer(answer(409, retry_after="120")) as server:
        async with open_harness(config_text(f'http = "POST {server.url()}"'), real=["crm"]) as bus:
            await fill(bus, 1)
            await fill(bus, 3)
        assert len(server.seen) == 4


@pytest.mark.parametrize(
    ("failure", "seconds"), [(answer(500), 1), (answer(429, retry_after="60"), 60)], ids=["500", "Retry-After"]
)
@pytest.mark.parametrize(
    "login",
    ['oauth2 = "URL"\nid = "esb"\nsecret = "secret:pw"', 'login = "POST URL"\njson = { password = "{secret:pw}" }'],
    ids=["token endpoint", "login call"],
)
@pytest.mark.soak(ci_step=3)
async def test_the_failure_of_a_login_provider_is_remembered_for_all_deliveries(
    login: str, failure: bytes, seconds: int, tmp_path: Path
) -> None:
    success = answer(200, '{"access_token": "token"}', set_cookie="session=1")
    async with peer(failure, success) as provider, peer() as erp:
        file = write_login(tmp_path, login.replace("URL", provider.url()), erp.url(), f"concurrency = {CONCURRENCY}")
        registry = load_plugins()
        async with open_config_harness(load(file, registry), registry, tmp_path, real=["erp"]) as bus:
            await fill(bus)
            await bus.advance(seconds - 0.1)
            assert (len(provider.seen), erp.seen) == (1, [])
            assert await count_attempts(bus) <= CONCURRENCY
            await bus.advance(5)
            assert (len(provider.seen), len(erp.seen)) == (2, BACKLOG)


@pytest.mark.parametrize(
    ("refusal", "most_attempts"),
    [("550 5.4.5 Daily user sending limit exceeded", CONCURRENCY), ("421 4.7.0 Try again later", BACKLOG // 2)],
    ids=["quota", "service not available"],
)
@pytest.mark.soak(ci_step=2)
async def test_a_mail_server_that_takes_no_mail_holds_the_backlog_back(refusal: str, most_attempts: int) -> None:
    async with smtp_server() as box:
        box.refusals = {"ann@example.org": refusal}
        async with open_harness(config_text(MAIL.format(port=box.port)), real=["crm"]) as bus:
            await fill(bus)
            await bus.advance(2)
            assert 0 < await count_attempts(bus) <= most_attempts
            box.refusals = {}
            await bus.advance(600)
    assert len(box.envelopes) == BACKLOG


async def test_a_mail_that_is_put_off_for_its_recipient_holds_no_other_back() -> None:
    async with smtp_server() as box:
        box.answers = ["451 4.7.1 Greylisted"]
        async with open_harness(config_text(MAIL.format(port=box.port)), real=["crm"]) as bus:
            await fill(bus, 5)
            assert len(box.envelopes) == 4


@pytest.mark.parametrize("status", [429, 503])
async def test_the_token_endpoint_of_a_mail_target_is_not_asked_before_its_retry_after(
    status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CLIENT_SECRET", "a secret of the client")
    async with smtp_server() as box, peer(*[answer(status, retry_after="60")] * 10) as provider:
        login = f"""
secrets.client = "env:CLIENT_SECRET"
auth.mail = {{ oauth2 = "{provider.url()}", id = "esb", secret = "secret:client" }}
"""
        target = MAIL.format(port=box.port) + 'user = "esb@example.org"\nauth = "mail"'
        async with open_harness(config_text(target, login), real=["crm"]) as bus:
            await fill(bus)
            await bus.advance(59)
            assert len(provider.seen) == 1
            await bus.advance(2)
            assert len(provider.seen) == 2
