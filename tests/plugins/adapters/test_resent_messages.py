"""A message that is resent with a new time in its header is acknowledged, and held as a possible duplicate."""

import asyncio

import pytest
from support.analyser import ACK, ENQ, EOT, RECORDS, analyser_to, frame
from support.held_items import found, release
from support.mllp_peers import bus_at, line_to, message
from support.ports import free_port
from support.small_configs import registry
from support.waiting import until

from esb import Rejected
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

STAMPING = {"mllp", "serial", "tcp"}
"""The sources whose protocol resends after a lost acknowledgement, with a time in the message: HL7 and ASTM."""
OTHERS = {
    "amqp",
    "as2",
    "eventbridge",
    "file",
    "ftp",
    "http",
    "imap",
    "kafka",
    "memory",
    "mqtt",
    "poll",
    "s3",
    "sftp",
    "smb",
    "smtp",
    "soap",
    "sql",
    "sqs",
    "stomp",
    "timer",
    "topic",
}
"""These sources know a repeat by an ID beside the body, or only by the route's `once`."""


def at(second: int, body: bytes = message()) -> bytes:
    return body.replace(b"|20260301|", b"|202603010830%02d|" % second)


async def list_held(bus: Harness) -> list[str]:
    await bus.settled()
    return [item.reason.partition(":")[0] for item in await found(bus.bus.store, "quarantine")]


@pytest.mark.quick
def test_each_shipped_source_has_its_row():
    assert set(registry().names("source")) == STAMPING | OTHERS


async def test_hl7_with_another_time_is_held_once_and_can_be_released():
    port = free_port()
    other = at(3, message(name="ROE"))
    async with bus_at(port) as bus, line_to(port) as line:
        for body in (at(1), at(2), at(2), at(1), other):
            assert (await line.ask(body))["MSA.1"] == "AA"
        assert await list_held(bus) == ["possible duplicate"]
        assert bus.targets["lab"].bodies == [at(1), other]
        await release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release", actor="ann"))
        await bus.advance(60)
        await until(lambda: at(2) in bus.targets["lab"].bodies)


async def test_the_times_of_a_batch_do_not_count():
    port = free_port()
    batch = b"BHS|^~\\&|A|B|C|D|20260301||B1\r" + message("1") + message("2") + b"BTS|2\r"
    async with bus_at(port) as bus, line_to(port) as line:
        for second in (1, 2):
            await line.ask(at(second, batch))
        assert await list_held(bus) == ["possible duplicate"]


@pytest.mark.parametrize(
    ("source", "body"),
    [
        (', once = "{sha256(raw)}"', message()),
        (', repeats = "accept"', message()),
        ("", message("")),
        ("", message().replace(b"ADT^A01", b"QBP^Q22")),
    ],
    ids=["once decides", "accepted", "no control id", "query"],
)
@pytest.mark.soak(ci_step=1)
async def test_equal_readings_and_queries_pass(source, body):
    port = free_port()
    async with bus_at(port, source) as bus, line_to(port) as line:
        for second in (1, 2):
            assert (await line.ask(at(second, body)))["MSA.1"] == "AA"
        assert await list_held(bus) == []
        assert len(bus.targets["lab"].bodies) == 2


@pytest.mark.parametrize(
    ("answer", "code"), [(Rejected("unknown patient"), "AE"), ("ok", "AA")], ids=["refused", "delivered"]
)
async def test_a_waiting_sender_gets_the_result_of_the_first_message(answer, code):
    port = free_port()
    async with bus_at(port, ', reply = "200 after delivered"') as bus, line_to(port) as line:
        bus.targets["lab"].answer(answer)
        assert [(await line.ask(at(second)))["MSA.1"] for second in (1, 2)] == [code, code]
        assert await list_held(bus) == ["possible duplicate"]


async def test_a_message_takes_the_place_of_an_expired_one():
    port = free_port()
    async with bus_at(port, ', reply = { from = "lab", timeout = "5s" }') as bus, line_to(port) as line:
        bus.targets["lab"].answer("down for 1m")
        first = asyncio.create_task(line.ask(at(1)))
        await until(lambda: bus.targets["lab"].received)
        await bus.advance(600)
        assert (await first)["MSA.1"] == "AR"
        await bus.settled()
        assert [(await line.ask(at(second)))["MSA.1"] for second in (2, 3)] == ["AA", "AA"]
        assert bus.targets["lab"].bodies == [at(2)]
        assert await list_held(bus) == ["possible duplicate"]


async def test_a_result_of_an_analyser_with_another_time_is_held():
    port = free_port()
    config = f"""esb = 2
defaults.owner = "a"
route.r = {{ from = {{ tcp = "127.0.0.1:{port}", frame = "astm" }}, to = ["out"] }}
target.out.memory = "out"
"""
    head = b"H|\\^&|||A1|||||||P|1|20260301|\r"
    result = b"".join([head, *RECORDS[1:]])
    without_result = head + RECORDS[-1]
    without_time = b"".join(RECORDS)
    passing = [at(1, result), at(1, without_result), at(2, without_result), without_time, without_time]
    async with open_harness(config, sources=True) as bus, analyser_to(port) as analyser:
        for body in (*passing, at(1, result), at(2, result)):
            assert [await analyser.ask(data) for data in (ENQ, frame(1, body))] == [ACK, ACK]
            analyser.writer.write(EOT)
        assert await list_held(bus) == ["possible duplicate"]
        assert sorted(bus.targets["out"].bodies) == sorted(passing)


async def test_a_once_on_the_control_id_holds_a_resent_message_and_refuses_other_content():
    port = free_port()
    async with bus_at(port, ', once = "{source.control_id}"') as bus, line_to(port) as line:
        bodies = (at(1), at(2), at(2), at(1), at(3, message(name="ROE")))
        assert [(await line.ask(body))["MSA.1"] for body in bodies] == ["AA", "AA", "AA", "AA", "AE"]
        assert (await list_held(bus)).count("possible duplicate") == 1
        assert bus.targets["lab"].bodies == [at(1)]
