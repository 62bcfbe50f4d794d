"""Results from an analyser: each acknowledged frame is on disk, and only whole messages are delivered."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from esb_plugins.adapters.stream.astm import source
from esb_plugins.adapters.stream.astm.frames import Frame, Scanner
from esb_plugins.adapters.stream.astm.source import Assembler
from esb_plugins.adapters.stream.tcp import TCP_SOURCE
from support.analyser import ACK, ENQ, EOT, NAK, RECORDS, RESULT, Analyser, analyser_to, frame
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.waiting import until

from esb import Accepted, Reply

ETB = b"\x17"
ABORTED = b"L|1|T\r"


@asynccontextmanager
async def connected(
    accept: FakeAccept, services: FakeServices | None = None, reply: str | None = None, **options: Any
) -> AsyncIterator[Analyser]:
    given = options_of(TCP_SOURCE, address="127.0.0.1:0", frame="astm", **options)
    async with (
        TCP_SOURCE.open(given, make_context(services or FakeServices(), reply=reply)) as opened,
        running(opened, accept),
        analyser_to(await until(lambda: opened.transport.port)) as analyser,
    ):
        yield analyser


def taken(accept: FakeAccept) -> list[tuple[bytes, bool]]:
    """Each body, and whether it is whole."""
    return [(item.body, item.incoming.problem is None) for item in accept.taken]


LONG = b"".join([*RECORDS[:4], b"C|1|I|" + b"x" * 63_000 + b"\r", RECORDS[4]])
MANY = [*RECORDS[:3], *(b"R|%d|^^^T|1\r" % number for number in range(1, 20)), RECORDS[4]]
SESSIONS = {
    "a record in each frame, past the number 7": (
        [frame(at, text) for at, text in enumerate(MANY, 1)],
        [b"".join(MANY)],
    ),
    "all records in one frame": ([frame(1, RESULT)], [RESULT]),
    "a frame of 64,000 bytes": ([frame(1, LONG)], [LONG]),
    "ETB after each record": (
        [*(frame(at, text, ETB) for at, text in enumerate(RECORDS[:4], 1)), frame(5, RECORDS[4])],
        [RESULT],
    ),
    "ETB within a record": ([frame(1, RESULT[:-4], ETB), frame(2, RESULT[-4:])], [RESULT]),
    "no CR before ETX": ([frame(at, text[:-1]) for at, text in enumerate(RECORDS, 1)], [RESULT]),
    "CR LF after each record": ([frame(1, RESULT.replace(b"\r", b"\r\n"))], [RESULT.replace(b"\r", b"\r\n")]),
    "no LF after the checksum": ([frame(1, RESULT)[:-1]], [RESULT]),
    "a checksum in lower case": ([frame(1, RESULT)[:-4] + frame(1, RESULT)[-4:].lower()], [RESULT]),
    "a frame again": ([frame(1, RESULT[:9], ETB)] * 2 + [frame(2, RESULT[9:])] * 2, [RESULT]),
    "two messages": ([frame(1, RESULT + RECORDS[0]), frame(2, b"".join(MANY[1:]))], [RESULT, b"".join(MANY)]),
    "each message from 1": ([frame(1, RESULT), frame(1, LONG)], [RESULT, LONG]),
    "HL7 in the frames": ([frame(1, b"MSH|^~\\&\r"), frame(2, b"PID|1\r")], [b"MSH|^~\\&\rPID|1\r"]),
}


@pytest.mark.slow
@pytest.mark.parametrize(("frames", "messages"), SESSIONS.values(), ids=SESSIONS)
async def test_a_message_is_its_records_however_they_are_framed(frames: list[bytes], messages: list[bytes]) -> None:
    accept = FakeAccept()
    async with connected(accept) as analyser:
        assert [await analyser.ask(data) for data in (ENQ, *frames, EOT + ENQ)] == [ACK] * (len(frames) + 2)
    assert taken(accept) == [(body, True) for body in messages]


@pytest.mark.parametrize(
    "wrong",
    [
        frame(2, RESULT[9:]).replace(b"5.4", b"5.5"),
        frame(2, RESULT[9:]).replace(b"5.4", b"5\x044"),
        frame(3, RESULT[9:]),
        frame(1, RESULT[9:]),
        frame(2, b"x" * 70_000),
    ],
    ids=["checksum", "noise like EOT", "a number too high", "the old number", "too long"],
)
async def test_a_wrong_frame_gets_nak_and_its_repeat_counts(wrong: bytes) -> None:
    accept = FakeAccept()
    async with connected(accept) as analyser:
        steps = (ENQ, frame(1, RESULT[:9], ETB), wrong, frame(2, RESULT[9:]))
        assert [await analyser.ask(data) for data in steps] == [ACK, ACK, NAK, ACK]
    assert taken(accept) == [(RESULT, True)]


async def test_a_sender_that_ignores_nak_makes_no_message_with_a_gap() -> None:
    accept = FakeAccept()
    async with connected(accept) as analyser:
        await analyser.begin(MANY[:3])
        assert {await analyser.ask(frame(at, text)) for at, text in enumerate(MANY[4:], 5)} == {NAK}
    assert taken(accept) == [(b"".join(MANY[:3]) + ABORTED, False)]


async def test_the_last_frame_is_acknowledged_when_the_message_is_stored() -> None:
    accept = FakeAccept()
    accept.hold = asyncio.Event()
    async with connected(accept) as analyser:
        await analyser.begin(RECORDS[:4])
        last = asyncio.create_task(analyser.ask(frame(5, RECORDS[4])))
        await accept.arrived.wait()
        async with analyser_to(analyser.writer.get_extra_info("peername")[1]) as other:
            await other.begin(RECORDS[:1])  # an early ACK would arrive before these two
            assert not last.done()
            accept.hold.set()
            assert await last == ACK


@pytest.mark.parametrize(
    ("end", "cause"),
    [(EOT, "EOT came"), (ENQ, "ENQ came"), (b"\x025R|2" + EOT, "EOT came"), (b"", "no byte came"), (None, "closed")],
)
async def test_an_unfinished_message_is_stored_as_invalid(end: bytes | None, cause: str) -> None:
    accept = FakeAccept()
    async with connected(accept, frame_timeout="300ms" if end == b"" else "1m") as analyser:
        analyser.writer.write(ENQ + frame(1, b"".join(RECORDS[:4]) + b"R|2|^^^K|4", ETB))
        analyser.writer.write_eof() if end is None else analyser.writer.write(end)
        [item] = await until(lambda: accept.taken)
    assert (item.body, item.incoming.problem.code) == (b"".join(RECORDS[:4]) + ABORTED, "M780")
    assert cause in item.incoming.problem.message and '"R|2|^^^K|4"' in item.incoming.problem.message


async def test_a_new_header_ends_the_message_before_it() -> None:
    accept = FakeAccept()
    async with connected(accept) as analyser:
        await analyser.send([*RECORDS[:2], *RECORDS])
    assert taken(accept) == [(b"".join(RECORDS[:2]) + ABORTED, False), (RESULT, True)]


@pytest.mark.parametrize("count", [1, 4, 5])
async def test_a_crash_after_any_ack_loses_no_frame(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.adapters.stream.astm.source.PAGE_BYTES", 9)
    before, after, accept = FakeServices(), FakeServices(), FakeAccept()
    async with connected(FakeAccept(), before) as analyser:
        await analyser.send(MANY)
        await analyser.begin(RECORDS[:count])
        after.cursors = dict(before.cursors)
    for _ in range(2):
        async with connected(accept, after):
            pass
    assert taken(accept) == ([(b"".join(RECORDS[:count]) + ABORTED, False)] if count < 5 else [])
    assert b"GLU" not in b"".join(after.cursors.values())


async def test_a_busy_bus_acknowledges_nothing_and_stores_the_repeat_once(monkeypatch: pytest.MonkeyPatch) -> None:
    accept = FakeAccept()
    accept.hold = asyncio.Event()
    async with connected(accept) as analyser:
        await analyser.begin(RECORDS[:4])
        with monkeypatch.context() as short:
            short.setattr(source, "STORE_S", 0.01)
            short.setattr(source, "BEGIN_S", 0.01)
            assert await analyser.ask(frame(5, RECORDS[4]) + EOT + ENQ) == NAK
        accept.hold.set()
        await analyser.send()
    assert taken(accept) == [(RESULT, True)]


async def test_a_sender_that_waits_for_the_delivery_gets_no_ack_when_it_fails() -> None:
    accept = FakeAccept([Accepted(id="m", reply=Reply(status=502))])
    async with connected(accept, reply="200 after delivered") as analyser:
        analyser.writer.write(ENQ + frame(1, RESULT))
        analyser.writer.write_eof()
        assert await analyser.reader.read() == ACK


async def test_a_message_over_the_limit_is_refused_with_the_option() -> None:
    accept, services = FakeAccept(), FakeServices()
    async with connected(accept, services, max_body="20B") as analyser:
        await analyser.begin(RECORDS[:2])
        assert await analyser.ask(frame(3, RECORDS[2])) == NAK
        analyser.writer.write(EOT)
        [item] = await until(lambda: accept.taken)
    assert "(option max_body)" in item.incoming.problem.message and "(option max_body)" in services.healths[-1][2]


async def test_records_without_a_session_are_reported_and_a_line_test_is_no_message() -> None:
    accept, services = FakeAccept(), FakeServices()
    async with connected(accept, services) as analyser:
        assert await analyser.ask(RESULT + frame(1, RESULT) + ENQ) == ACK
        assert await analyser.ask(EOT + ENQ) == ACK
    assert accept.taken == [] and "sends without ENQ" in services.healths[-1][2]


def test_the_pieces_of_a_stream_and_of_a_message_do_not_matter() -> None:
    choose = random.Random(1)
    for _ in range(200):
        text = RESULT + b"".join(MANY)
        cuts = [0, *sorted(choose.sample(range(1, len(text)), 9)), len(text)]
        stream = b"".join(frame(at, text[cuts[at - 1] : cuts[at]], ETB) for at in range(1, len(cuts)))
        scanner, assembler, found, size = Scanner(), Assembler(), [], choose.randint(1, 40)
        for at in range(0, len(stream), size):
            scanner.feed(stream[at : at + size])
            while isinstance(token := scanner.next(), Frame):
                found += assembler.feed(token.text, is_last=token.is_last)
        assert found == [(RESULT, ""), (b"".join(MANY), "")]
