"""Where the host of a target comes from the message, nothing that one host does delays another."""

from __future__ import annotations

import asyncio

import pytest
from support.waiting import until

from esb import Delivery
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


async def test_a_host_that_hangs_leaves_a_worker_for_the_others() -> None:
    answers_again = asyncio.Event()

    async def answer(delivery: Delivery) -> str:
        if delivery.content == b"slow":
            await answers_again.wait()
        return "ok"

    async with open_harness(config_text(BY_HOST + REPEATS)) as bus:
        crm = bus.targets["crm"]
        crm.answer(*[answer] * 100)
        await send(bus, b"slow", 40)
        await send(bus, b"good")
        await until(lambda: bus.bus.outbound.lanes["crm"].load.in_flight == CONCURRENCY - 1)
        bus.clock.advance(1.1)
        await until(lambda: crm.bodies == [b"good"])
        answers_again.set()
        await bus.advance(5)
        assert crm.bodies.count(b"slow") == 40
