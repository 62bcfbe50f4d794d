"""Where the host of a target comes from the message, nothing that one host does delays another."""

import asyncio

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.waiting import until

from esb import Delivery
from esb.engine.delivery.target_limits import UnlimitedSlots
from esb.plugin.sources import Incoming
from esb.testing.harness import Harness, open_harness

BY_HOST = 'http = "POST https://{string(raw)}.example.org/"\nhosts = ["*.example.org"]\n'
BY_VARIABLE = 'http = "POST https://{var.host}.example.org/{string(raw)}"\nhosts = ["*.example.org"]\n'
REPEATS = "safe_to_repeat = true\n"
CONCURRENCY = 3


def config_text(target: str) -> str:
    return f"""esb = 2
defaults.owner = "it"
var.host = "crm"
route.r = {{ from = {{ memory = "in" }}, to = ["crm"] }}
[target.crm]
concurrency = {CONCURRENCY}
{target}"""


async def send(bus: Harness, host: bytes, count: int = 1) -> None:
    await bus.bus.inbound.acceptor_for_bus("r", "r").many([Incoming(body=host)] * count)


def count_attempts(bus: Harness, host: bytes) -> int:
    return sum(item.body == host for item in bus.targets["crm"].received)


@pytest.mark.parametrize(
    ("answer", "keys", "failures", "is_kept"),
    [
        ("401", REPEATS, 3, True),
        ("400", REPEATS, 20, False),
        ("500", REPEATS + "open_after = 5", 5, True),
        ("timeout", '[retry.patient]\nunknown.as = "park"', 3, False),
    ],
    ids=["login", "rejections", "circuit", "unknown outcomes"],
)
@pytest.mark.soak(ci_step=4)
async def test_a_failing_host_is_held_back_alone(answer: str, keys: str, failures: int, is_kept: bool) -> None:
    async with open_harness(config_text(BY_HOST + keys)) as bus:
        crm = bus.targets["crm"]
        failing = {b"bad"}
        crm.answer(*[lambda delivery: answer if delivery.content in failing else "ok"] * 200)
        await send(bus, b"bad", 30)
        await bus.settled()
        tried = count_attempts(bus, b"bad")
        assert failures <= tried < failures + CONCURRENCY
        await send(bus, b"good", 5)
        await bus.settled()
        assert crm.bodies == [b"good"] * 5
        await bus.advance(301)
        assert tried < count_attempts(bus, b"bad") < tried + 12, "a success of another host ends no wait"
        failed = count_attempts(bus, b"bad")
        failing.clear()
        await bus.advance(900)
        assert crm.bodies.count(b"bad") == (30 if is_kept else 30 - failed)


async def test_one_refused_message_does_not_keep_its_host_held_back() -> None:
    async with open_harness(config_text(BY_HOST.replace("{string(raw)}", "{size(raw)}") + REPEATS)) as bus:
        crm = bus.targets["crm"]
        crm.answer(*[lambda delivery: "401" if delivery.content == b"bad" else "ok"] * 50)
        await send(bus, b"bad")
        await bus.advance(20)
        await send(bus, b"one")
        await bus.advance(400)
        await send(bus, b"two")
        await bus.settled()
        assert crm.bodies == [b"one", b"two"]


async def test_a_host_from_a_variable_pauses_its_target() -> None:
    async with open_harness(config_text(BY_VARIABLE + REPEATS)) as bus:
        bus.targets["crm"].answer(*["401"] * 10)
        await send(bus, b"a", 10)
        await bus.settled()
        assert bus.bus.outbound.lanes["crm"].flow.pause is not None


async def test_the_outage_of_one_host_puts_off_no_retry_for_another() -> None:
    async with open_harness(config_text(BY_HOST + REPEATS)) as bus:
        bus.targets["crm"].answer(*["500"] * 13)
        await send(bus, b"bad", 12)
        await bus.settled()
        await send(bus, b"good")
        await bus.settled()
        bus.targets["crm"].answer(*[lambda delivery: "500" if delivery.content == b"bad" else "ok"] * 50)
        await bus.advance(3)
        assert bus.targets["crm"].bodies == [b"good"]


@pytest.mark.parametrize(("processes", "places"), [(1, CONCURRENCY - 1), (2, 1)])
async def test_a_host_that_hangs_leaves_a_worker_for_the_others(
    processes: int, places: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(UnlimitedSlots, "processes", processes)
    answers_again = asyncio.Event()
    hanging: list[Delivery] = []

    async def answer(delivery: Delivery) -> str:
        if delivery.content == b"slow":
            hanging.append(delivery)
            await answers_again.wait()
        return "ok"

    async with open_harness(config_text(BY_HOST + REPEATS)) as bus:
        crm = bus.targets["crm"]
        crm.answer(*[answer] * 100)
        await send(bus, b"slow", 40)
        await send(bus, b"good")
        await until(lambda: len(hanging) >= places)
        bus.clock.advance(1.1)
        await until(lambda: crm.bodies == [b"good"])
        assert len(hanging) == places
        answers_again.set()
        await bus.advance(5)
        assert crm.bodies.count(b"slow") == 40


def open_peer(status: int, paths: list[str]) -> RawTestServer:
    async def answer(request: web.BaseRequest) -> web.Response:
        paths.append(request.path)
        return web.Response(status=status)

    return RawTestServer(answer)


def with_login(login: str) -> str:
    target = 'http = "POST http://127.0.0.1:{string(raw)}/"\nhosts = ["127.0.0.1"]\ncookies = true\nauth = "crm"\n'
    return config_text(f'{target}{REPEATS}[secrets]\ncrm = "file:password"\n[auth.crm]\n{login}')


@pytest.mark.parametrize("kind", ["basic", "ntlm"])
async def test_a_host_that_refuses_a_session_is_held_back_alone(kind: str) -> None:
    refused: list[str] = []
    taken: list[str] = []
    async with open_peer(401, refused) as bad, open_peer(200, taken) as good:
        text = with_login(f'{kind} = "mill"\npassword = "secret:crm"')
        async with open_harness(text, files={"password": "the-right-one"}, real=["crm"]) as bus:
            for server in [bad] * 6 + [good]:
                await send(bus, str(server.port).encode())
                await bus.settled()
            assert bus.bus.outbound.lanes["crm"].flow.pause is None
            assert (len(refused), len(taken)) == (3, 1)


async def test_a_refused_token_pauses_the_target_because_all_its_hosts_need_it() -> None:
    refused: list[str] = []
    async with open_peer(401, refused) as provider:
        text = with_login(f'oauth2 = "{provider.make_url("/token")}"\nid = "mill"\nsecret = "secret:crm"')
        async with open_harness(text, files={"password": "the-wrong-one"}, real=["crm"]) as bus:
            for _ in range(6):
                await send(bus, str(provider.port).encode())
                await bus.settled()
            assert bus.bus.outbound.lanes["crm"].flow.pause is not None
            assert set(refused) == {"/token"}
