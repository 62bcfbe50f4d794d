"""The target `mllp` against receivers that acknowledge wrongly."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import pytest
from esb_plugins.adapters.mllp.options import TargetOptions
from esb_plugins.formats.hl7.sender import MIN_RESULT_WAIT_S, ResultWait, Sender
from support.mllp_peers import NAK, TARGET, ack, bus_at, deliver, frame, line_to, message, raw_receiver
from support.plugin_context import FakeServices, make_context, options_of
from support.ports import free_port
from support.waiting import until, until_tasks_wait

from esb import Delivery, MaybeSent, Rejected, Unavailable, quoted
from esb.redaction import hide_quoted


class Lab:
    """A receiver that writes `answer(control id)`, and the target that sends to it."""

    def __init__(self, answer: Callable[[str], bytes]) -> None:
        self.answer = answer
        self.services = FakeServices()
        self.writers: list[asyncio.StreamWriter] = []
        self.target: Any = None

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
            while True:
                writer.write(self.answer((await reader.readuntil(b"\x1c\r")).split(b"|")[9].decode()))

    async def send(self, control_id: str, asks: str = "|") -> Any:
        body = message(control_id, asks)
        delivery = Delivery(id=f"d-{control_id}", message_id="m", route="r", target="lab", content=body, created=0)
        return await self.target.deliver(delivery)


@asynccontextmanager
async def lab_with(answer: Callable[[str], bytes], **options: Any) -> AsyncIterator[Lab]:
    lab = Lab(answer)
    async with await asyncio.start_server(lab.serve, "127.0.0.1", 0) as server:
        given = options_of(TARGET, address=f"127.0.0.1:{server.sockets[0].getsockname()[1]}", **options)
        async with TARGET.open(given, make_context(lab.services, timeout=600)) as lab.target:
            yield lab
        await until(lambda: all(writer.is_closing() for writer in lab.writers))


WRONG_FRAMES = {
    "no CR": lambda data: data[:-1],
    "LF for CR": lambda data: data[:-1] + b"\n",
    "no frame": lambda data: data[1:-2],
    "no start": lambda data: data[1:],
    "no end of the last segment": lambda data: data[:-3] + data[-2:],
    "noise around": lambda data: b"hello\n" + data + b"\n",
}


@pytest.mark.parametrize("spoil", WRONG_FRAMES.values(), ids=WRONG_FRAMES)
async def test_an_answer_in_a_wrong_frame_counts_with_its_code(spoil: Callable[[bytes], bytes]) -> None:
    async with lab_with(lambda sent: spoil(ack("AE" if sent == "2" else "AA", sent))) as lab:
        assert (await lab.send("1")).note == "AA"
        with pytest.raises(Rejected, match="AE"):
            await lab.send("2")
        assert (await lab.send("3")).note == "AA"
    assert len(lab.writers) == 1


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (ack("AA", ""), "skipped AA with an empty MSA-2. For such a receiver write match_id = false"),
        (ack("AA", "77"), 'skipped AA with another MSA-2, "77"'),
        (ack("AA")[:-2], 'an incomplete answer came: "MSH|'),
        (b"\x06", 'bytes outside of a frame came: "\\x06"'),
    ],
    ids=range(4),
)
async def test_the_error_of_a_timeout_says_what_came(answer: bytes, words: str) -> None:
    delivery = Delivery(id="d", message_id="m", route="r", target="lab", content=message())
    async with lab_with(lambda _: answer) as lab:
        sending = asyncio.create_task(lab.target.deliver(delivery))
        await until(lambda: lab.writers)
        [connection] = await until(lambda: list(lab.target._histories))
        await until(lambda: delivery.exchange.skipped or connection.outside or connection.unfinished)
        await until_tasks_wait()  # all bytes are `unfinished` until the target has read them
        sending.cancel()
        await asyncio.wait([sending])
    assert words in delivery.exchange.skipped


@pytest.mark.slow
async def test_the_bus_shows_a_skipped_answer_with_the_timeout() -> None:
    port, target = free_port(), 'timeout = "400ms"\nretry = "once"\n[retry.once]\nunknown = { as = "park" }'
    async with (
        raw_receiver(lambda _: ack("AA", ""), []) as lab,
        bus_at(port, lab=lab, target=target) as bus,
        line_to(port) as line,
    ):
        await line.ask(message())
        await bus.settled()
        [(reason,)] = await bus.bus.store.query(lambda db: db.execute("SELECT error || note FROM delivery").fetchall())
    assert "no response within 400ms; skipped AA with an empty MSA-2" in reason


@pytest.mark.parametrize("own_id", ["", "77"])
async def test_without_match_id_a_second_answer_cannot_reach_the_next_message(own_id: str) -> None:
    async with lab_with(lambda sent: ack("AA" if sent == "1" else "AE", own_id), match_id=False) as lab:
        assert (await lab.send("1")).note == "AA"
        lab.writers[0].write(ack("AA", own_id))
        with pytest.raises(Rejected):
            await lab.send("2")
    assert len(lab.writers) == 2


async def test_a_control_id_is_not_used_twice_on_one_connection() -> None:
    answers = [ack("AA"), ack("AE")]
    async with lab_with(lambda _: (ack("AA") if len(lab.writers) < 2 else b"") + answers.pop(0)) as lab:
        await lab.send("1")
        with pytest.raises(Rejected):
            await lab.send("1")


@pytest.mark.parametrize("first", ["CA", "AA"])
@pytest.mark.parametrize("spoil", [bytes, WRONG_FRAMES["no frame"]], ids=["frames", "no frames"])
async def test_of_two_answers_the_refusal_counts(first: str, spoil: Callable[[bytes], bytes]) -> None:
    with pytest.raises(Rejected, match="no such patient"):
        await deliver(message(), spoil(ack(first)) + spoil(ack("AE", "1", NAK)))


@pytest.mark.parametrize(("asks", "options"), [("AL|ER", {}), ("AL|AL", {"result_wait": "10ms"}), ("|", {})])
async def test_a_receiver_that_sends_only_ca_keeps_its_connection(asks: str, options: dict[str, str]) -> None:
    async with lab_with(lambda sent: ack("CA", sent), **options) as lab:
        assert [(await lab.send(number, asks)).note for number in "1234"] == ["CA"] * 4
    assert (len(lab.writers), lab.services.healths) == (1, [])


@pytest.mark.parametrize("control_id", ["1", ""])
async def test_a_late_refusal_is_reported_and_is_not_the_answer_to_the_next_message(control_id: str) -> None:
    answers = {"1": ack("CA"), "2": ack("AE", control_id, NAK) + ack("CA", "2") + ack("AA", "2")}
    async with lab_with(answers.__getitem__) as lab:
        await lab.send("1", "AL|ER")
        assert (await lab.send("2", "AL|AL")).note == "AA"
    [(_, state, reason)] = lab.services.healths
    assert state == "degraded"
    assert f"{'d-1' if control_id else 'an earlier delivery'} counts as delivered" in reason
    assert "no such patient" in reason and "patient" not in hide_quoted(reason)


async def test_a_late_refusal_on_an_idle_connection_is_reported() -> None:
    async with lab_with(lambda sent: ack("CA", sent), idle_timeout="400ms") as lab:
        await lab.send("1", "AL|ER")
        lab.writers[0].write(ack("AE", "1", NAK))
        await until(lambda: lab.services.healths)
    assert "D780 late refusal number 1: d-1" in lab.services.healths[0][2]


@pytest.mark.parametrize(
    ("asks", "sends_results", "age", "seconds"),
    [
        ("AL|ER", None, 0.5, 1.5),
        ("AL|ER", None, 9, MIN_RESULT_WAIT_S),
        ("AL|ER", True, 9, 2),
        ("AL|AL", None, 9, 2),
        ("AL|AL", False, 9, MIN_RESULT_WAIT_S),
        ("AL|NE", True, 0, 0),
        ("|", None, 0, 0),
        ("|", True, 9, 2),
    ],
)
def test_the_wait_for_a_result_builds_no_backlog(asks: str, sends_results: Any, age: float, seconds: float) -> None:
    options = TargetOptions(address="lab:1")
    wait = ResultWait(options, 30)
    wait.sends_results = sends_results
    assert wait.seconds(Sender(message(asks=asks), "d", options), age) == seconds


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (ack("AE", "1|DOE' ROE\" POE unknown"), Rejected),
        (ack("AR", "1|DOE ROE POE is locked"), Unavailable),
        (frame(b"DOE ROE POE?"), MaybeSent),
    ],
    ids=range(3),
)
async def test_a_viewer_does_not_read_the_text_of_an_answer_wherever_it_is_cut(answer: bytes, error: Any) -> None:
    with pytest.raises(error, match="POE") as raised:
        await deliver(message(), answer)
    reason = str(raised.value)
    assert not any("OE" in hide_quoted(reason[:end]) for end in range(len(reason) + 1))


def test_a_quoted_text_is_one_line() -> None:
    assert quoted('O\'Brien\r"x"', 50) == '"O\'Brien\\r`x`"'


@pytest.mark.slow
async def test_a_message_and_an_answer_of_30_mb_pass_by_default() -> None:
    large = b"OBX|1|ED|PDF||" + b"QUJD" * 7_500_000 + b"\r"
    port, seen = free_port(), []
    async with (
        raw_receiver(lambda _: ack("AA", "1", large), seen) as lab,
        bus_at(port, ', reply = "from:lab"', lab=lab),
        line_to(port) as line,
    ):
        line.writer.write(frame(message() + large))
        answer = await line.reader.readexactly(len(ack("AA", "1", large)))
    assert seen == [message() + large] and answer == ack("AA", "1", large)


async def test_an_answer_over_the_limit_names_the_option() -> None:
    with pytest.raises(MaybeSent, match=r"limit of 20 bytes \(option max_reply\)"):
        await deliver(message(), ack("AA"), max_reply="20B")
