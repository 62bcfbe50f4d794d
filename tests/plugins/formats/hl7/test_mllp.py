"""The source and the target `mllp`, against python-hl7 and against raw sockets that misbehave."""

import asyncio
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import hl7
import pytest
from esb_plugins.adapters import mllp
from hl7.client import MLLPClient
from hl7.mllp import start_hl7_server
from support.hl7_corpus import corpus_files
from support.mllp_peers import NAK, ack, bus_at, deliver, frame, line_to, message, raw_receiver, source_line
from support.plugin_context import FakeAccept
from support.ports import free_port
from support.waiting import until

from esb import Accepted, Busy, Invalid, MaybeSent, Rejected, Reply, StoreError, Unavailable


def test_the_source_and_the_declarations_have_under_80_lines() -> None:
    assert len(Path(mllp.__file__).read_text().splitlines()) < 80


def test_the_whole_adapter_has_under_270_lines() -> None:
    assert sum(len(path.read_text().splitlines()) for path in Path(mllp.__file__).parent.glob("*.py")) < 270


async def test_python_hl7_sends_a_query_through_the_bus_to_its_own_server() -> None:
    seen, port, ended = [], free_port(), asyncio.Event()

    async def serve(reader: Any, writer: Any) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError):
            while True:
                seen.append(await reader.readmessage())
                writer.writemessage(hl7.parse(f"{seen[-1].create_ack()}PID|1||7||FOUND\r"))
        ended.set()

    def send() -> Any:
        with MLLPClient("127.0.0.1", port) as client:
            return hl7.parse(client.send_message(message("41"))[1:-2])

    async with await start_hl7_server(serve, "127.0.0.1", 0) as server:
        lab = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with bus_at(port, ', reply = "from:lab"', lab=lab), line_to(port):
            answer = await asyncio.to_thread(send)
        await ended.wait()
    assert (answer["MSA.1"], answer["MSA.2"], answer["PID.5"]) == ("AA", "41", "FOUND")
    assert [str(item).encode() for item in seen] == [message("41")]


async def test_only_the_same_message_is_a_duplicate_not_the_same_control_id() -> None:
    port, bodies = free_port(), [message(), message(name="ROE"), message(), message(""), message("")]
    async with bus_at(port) as bus, line_to(port) as line:
        assert [(await line.ask(body))["MSA.1"] for body in bodies] == ["AA"] * 5
        await bus.settled()
        assert sorted(bus.targets["lab"].bodies) == sorted(bodies[1:])


async def test_a_refusal_of_the_route_names_the_field() -> None:
    port, steps = free_port(), """{ read = "hl7" }, { set = { "header.born" = 'body.PID.7' }, bad = "reply 422" }"""
    async with bus_at(port, steps=steps) as bus, line_to(port) as line:
        answer = await line.ask(message())
        assert str(answer.segment("MSA")) == "MSA|AE|1|body.PID.7 is missing"
        assert str(answer.segment("ERR")).startswith("ERR||PID^1^7|101^Required field missing^HL70357|E|M251|")
        assert (await line.ask(message(version="2.3")))["ERR.1.1.3"] == "7"
        assert bus.targets["lab"].received == []


@pytest.mark.parametrize(("reply", "asks"), [("from:lab", "|"), ("200 after delivered", "AL|AL")])
async def test_a_waiting_sender_gets_the_error_segments_of_the_target(reply: str, asks: str) -> None:
    port = free_port()
    async with (
        raw_receiver(lambda _: ack("AE", "1", NAK), []) as lab,
        bus_at(port, f', reply = "{reply}"', lab=lab) as bus,
        line_to(port) as line,
    ):
        answer = await line.ask(message(asks=asks))
        if asks == "AL|AL":
            assert answer["MSA.1"] == "CA"
            answer = await line.answer()
        assert str(answer).encode().endswith(b"MSA|AE|1\r" + NAK)
        await bus.settled()


async def test_nothing_is_acknowledged_before_it_is_stored_and_the_commit_comes_before_the_result() -> None:
    stored, delivered = asyncio.Event(), asyncio.Event()
    calls: list[Any] = []

    async def accept(incoming: Any) -> Accepted:
        calls.append(incoming)
        await stored.wait()
        incoming.on_stored()
        await delivered.wait()
        return Accepted(id="m", reply=Reply(status=202, body=b'{"id":"m","state":"open"}'))

    async with source_line(accept) as line:
        first = asyncio.create_task(line.ask(message(asks="AL|AL")))
        await until(lambda: calls)
        async with line_to(line.writer.get_extra_info("peername")[1]) as other:
            await other.ask(b"no HL7")  # an early acknowledgement would arrive before this refusal
        assert not first.done()
        stored.set()
        assert (await first)["MSA.1"] == "CA"
        delivered.set()
        assert (await line.answer())["MSA.1"] == "AR"
    assert (calls[0].about["type"], calls[0].about["event"], calls[0].about["control_id"]) == ("ADT", "A01", "1")


@pytest.mark.parametrize(
    ("asks", "error", "mode", "codes"),
    [
        ("AL|AL", None, "as asked", ["CA", "AA"]),
        ("AL|NE", None, "as asked", ["CA"]),
        ("ER|AL", None, "as asked", ["AA"]),
        ("NE|NE", None, "as asked", []),
        ("AL|AL", None, "original", ["AA"]),
        ("AL|AL", Invalid("no"), "as asked", ["CR"]),
        ("NE|ER", Invalid("no"), "as asked", ["AE"]),
        ("AL|AL", Busy("full"), "as asked", ["CE"]),
        ("|", Busy("full"), "as asked", ["AR"]),
    ],
)
async def test_msh_15_and_16_choose_the_acknowledgements(asks: str, error: Any, mode: str, codes: list[str]) -> None:
    accept, answers = FakeAccept([error]), []
    async with source_line(accept, mode=mode) as line:
        line.writer.write(frame(message(asks=asks)) + frame(message("last")))
        while (answer := await line.answer())["MSA.2"] != "last":
            answers.append(answer["MSA.1"])
    assert answers == codes
    assert accept.taken[0].incoming.can_reject == (asks != "NE|NE")


async def test_a_sender_that_misbehaves_gets_answers_and_goes_on() -> None:
    accept = FakeAccept()
    own = b"MSH#*!?+#\xc4#B#C#D#2026##ADT*A08#x?F?y#P#2.5######8859/1\r"
    async with source_line(accept, max_body="1kB") as line:
        for body in (b"hello", b"MSH||A|B", b""):
            assert (await line.ask(body))["MSA.1"] == "AR"
        assert str((await line.ask(message("big", name="x" * 5000))).segment("MSA")).startswith("MSA|AE|big|")
        line.writer.write(b"noise\x0bMSH|^~\\&|broken off" + frame(own)[:20])
        line.writer.write(frame(own)[20:])
        answer = str(await line.answer())
    assert answer.startswith("MSH#*!?+#C#D#Ä#B#")
    assert answer.endswith("#8859/1\rMSA#AA#x?F?y\r")
    assert [item.body for item in accept.taken] == [own]


async def test_an_unknown_outcome_of_the_store_gets_no_answer() -> None:
    async with source_line(FakeAccept([StoreError("disk")])) as line:
        line.writer.write(frame(message()))
        assert await line.reader.read() == b""


@pytest.mark.parametrize(
    ("answer", "error", "words"),
    [
        (ack("AE", "1", NAK), Rejected, 'AE; it said "no such patient"'),
        (ack("AE", ""), Rejected, "AE"),
        (ack("AR"), Unavailable, "AR"),
        (ack("AR", "1", NAK), Rejected, "AR"),
        (ack("AA", "2") + ack("AA", "") + ack("AE"), Rejected, "AE"),
        (ack("AA", "11") * 100, MaybeSent, "other messages"),
        (frame(b"OK"), MaybeSent, "no acknowledgement"),
        (frame(message()), MaybeSent, "no MSA"),
        (None, MaybeSent, "no answer"),
    ],
    ids=range(9),
)
async def test_only_an_acceptance_of_this_message_is_a_delivery(answer: Any, error: Any, words: str) -> None:
    with pytest.raises(error, match=words):
        await deliver(message(), answer)


async def test_the_target_waits_for_the_result_after_a_commit() -> None:
    assert (await deliver(message(asks="AL|NE"), ack("AE", "0") + ack("CA"))).note == "CA"
    assert (await deliver(message(asks="AL|AL"), ack("CA") + ack("AA"), result_wait="1m")).note == "AA"
    assert (await deliver(message(asks="AL|AL"), ack("CA"), result_wait="10ms")).note == "CA"
    with pytest.raises(Rejected, match="no such patient"):
        await deliver(message(asks="AL|ER"), ack("CA") + ack("AE", "1", NAK), result_wait="1m")


async def test_the_target_sends_what_a_receiver_can_read_and_answer() -> None:
    seen: list[bytes] = []
    await deliver(b"\xef\xbb\xbf" + message(asks="NE|NE").replace(b"\r", b"\n"), ack("CA"), seen)
    for body, options in [(message(""), {}), (message(), {"control_id": "delivery"})]:
        with pytest.raises(MaybeSent):
            await deliver(body, None, seen, **options)
    for body in (b"{}", message() * 2):
        with pytest.raises(Rejected, match="cannot be sent"):
            await deliver(body, None, seen)
    control_id = hl7.parse(seen[1])["MSH.10"]
    assert len(control_id) == 20
    assert seen == [message(asks="AL|NE"), message(control_id), message(control_id)]


@pytest.mark.corpus
async def test_the_messages_of_the_corpus_are_acknowledged() -> None:
    bodies = corpus_files()
    async with source_line(FakeAccept(), mode="original") as line:
        for body in bodies:
            line.writer.write(frame(body))
            answer = await line.reader.readuntil(b"\x1c\r")
            assert answer.split(b"\r")[1][4:6] == (b"AA" if body.startswith(b"MSH") else b"AR")


@pytest.mark.parametrize("asks", ["NE|NE", "SU|NE"])
async def test_a_message_whose_sender_gets_no_refusal_is_held_while_the_bus_is_busy(asks: str) -> None:
    accept = FakeAccept([Busy("full"), StoreError("disk")])
    async with source_line(accept) as line:
        line.writer.write(frame(message(asks=asks)) + frame(message("last")))
        while (await line.answer())["MSA.2"] != "last":
            pass
    assert [item.body for item in accept.taken] == [message(asks=asks), message("last")]


async def test_a_sender_that_takes_silence_for_success_gets_an_error_for_a_fault_of_the_store() -> None:
    async with source_line(FakeAccept([StoreError("disk")])) as line:
        assert (await line.ask(message(asks="ER|NE")))["MSA.1"] == "CE"


@pytest.mark.slow
@pytest.mark.parametrize("asks", ["|", "AL|AL"])
async def test_the_repeat_of_a_message_that_has_expired_is_delivered(asks: str) -> None:
    port = free_port()
    async with bus_at(port, ', reply = { from = "lab", timeout = "5s" }') as bus, line_to(port) as line:

        async def result() -> Any:
            answer = await line.ask(message(asks=asks))
            return (await line.answer() if answer["MSA.1"] == "CA" else answer)["MSA.1"]

        bus.targets["lab"].answer("down for 1m")
        first = asyncio.create_task(result())
        await until(lambda: bus.targets["lab"].received)
        await bus.advance(600)
        assert await first == "AR"
        await bus.settled()
        assert bus.targets["lab"].bodies == []
        assert await result() == "AA"
        assert bus.targets["lab"].bodies == [message(asks=asks)]


@pytest.mark.parametrize("rest", [frame(b"OK"), b"\x0bMSH|\x0b"], ids=["no HL7", "broken frame"])
async def test_a_committed_message_is_delivered_although_its_result_cannot_be_read(rest: bytes) -> None:
    assert (await deliver(message(asks="AL|AL"), ack("CA") + rest, result_wait="1m")).note == "CA"


@pytest.mark.parametrize(
    ("answer", "is_answered"),
    [(b"MSA|AA|1\r", True), (b"\xff\xfeMSH\nMSA|CA", True), (b"MSA|AE|1\r", False), (b"MSA|AA|7\r", False),
     (b"MSA|AA|1\rMSA|AE|1\r", False), (b"OK", False)],
)  # fmt: skip
async def test_a_success_that_cannot_be_read_is_not_sent_again(answer: bytes, is_answered: bool) -> None:
    with pytest.raises(MaybeSent, match="no acknowledgement") as raised:
        await deliver(message(), frame(answer))
    assert raised.value.is_answered is is_answered
