"""The source `mllp`: frames that end wrongly, and acknowledgements that the route makes."""

import pytest
from support.mllp_peers import bus_at, frame, line_to, message, source_line
from support.plugin_context import FakeAccept
from support.ports import free_port
from support.small_configs import BEGIN, lint_messages
from support.waiting import until

OWN = ', reply = "from:route:adt"'


@pytest.mark.parametrize("end", [b"\x1c", b"\x1c\n", b"\x1c\r\n"])
async def test_a_frame_may_lack_its_carriage_return(end: bytes) -> None:
    accept, bodies = FakeAccept(), [message(number) for number in "1234"]
    async with source_line(accept) as line:
        line.writer.write(b"".join(b"\x0b" + body + end for body in bodies[:2]))
        assert [(await line.answer())["MSA.2"] for _ in range(2)] == ["1", "2"]
        line.writer.write(b"\x0b" + bodies[2] + end)
        assert (await line.answer())["MSA.2"] == "3"
        line.writer.write(b"\x0b" + bodies[3] + end)
        line.writer.write_eof()
        assert (await line.answer())["MSA.2"] == "4"
    assert [item.body for item in accept.taken] == bodies


async def test_a_1c_within_a_message_does_not_end_it() -> None:
    accept, body = FakeAccept(), message(name="D\x1cOE\x1c\nJANE")
    async with source_line(accept) as line:
        await line.ask(body)
    assert [item.body for item in accept.taken] == [body]


async def test_a_device_may_have_other_bytes_around_its_messages() -> None:
    async with source_line(FakeAccept(), frame={"start": "<STX>", "end": "<ETX>"}) as line:
        line.writer.write(b"\x02" + message() + b"\x03")
        answer = await line.reader.readuntil(b"\x03")
    assert answer.startswith(b"\x02MSH") and answer.endswith(b"MSA|AA|1\r\x03")


@pytest.mark.parametrize("end", [b"\x1c\r", b"\x1c\n"])
async def test_a_message_over_the_limit_is_refused_with_the_option(end: bytes) -> None:
    async with source_line(FakeAccept(), max_body="1kB") as line:
        line.writer.write(b"\x0b" + message(name="x" * 5000) + end)
        answer = await line.answer()
    assert (answer["MSA.1"], answer["MSA.3"]) == (
        "AE",
        "a frame is larger than the limit of 1000 bytes (option max_body)",
    )


async def answers_to(steps: str, asks: str = "|", source: str = OWN) -> list[bytes]:
    """The answers to one message, without their MSH."""
    port, answers = free_port(), []
    async with bus_at(port, source, steps) as bus, line_to(port) as line:
        line.writer.write(frame(message(asks=asks, name="DOE^JANE")) + frame(b"no HL7"))
        while b"MSA|AR||" not in (answer := await line.reader.readuntil(b"\x1c\r")):
            answers.append(answer[:-2].partition(b"\r")[2])
        await until(lambda: bus.targets["lab"].bodies)
    return answers


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "asks", "codes"),
    [("CA", "|", "CA"), ("CE", "|", "CE"), ("CR", "AL|NE", "CR"), ("AE", "AL|AL", "CA AE"), ("AA", "AL|NE", "CA")],
)
async def test_the_sender_gets_the_code_that_the_route_has_chosen(code: str, asks: str, codes: str) -> None:
    assert await answers_to(f'{{ hl7_ack = "{code}" }}', asks) == [f"MSA|{item}|1\r".encode() for item in codes.split()]


async def test_texts_of_an_acknowledgement_stay_texts_and_a_copied_field_keeps_its_components() -> None:
    fields = '{ "ERR.3.1" = "204", "ERR.3.3" = "HL70357", "ZAK.2" = "{body.PID.5}" }'
    steps = f'{{ read = "hl7" }}, {{ hl7_ack = "AE", text = "{{body.PID.5.1}}|^", fields = {fields} }}'
    assert await answers_to(steps) == [b"MSA|AE|1|DOE\\F\\\\S\\\rERR|||204^^HL70357\rZAK||DOE^JANE\r"]


async def test_a_message_for_which_the_step_is_skipped_gets_the_usual_answer() -> None:
    assert await answers_to("""{ hl7_ack = "AE", if = 'source.event == "A99"' }""") == [b"MSA|AA|1\r"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    ["""{ {'MSH': {'9': 'ACK'}, 'MSA': {'1': 'CA', '3': 'ok'}} }""", "MSH|^~\\\\&\\rMSA|CA|{source.control_id}|ok"],
)
async def test_a_reply_may_be_a_tree_of_segments_or_a_text(value: str) -> None:
    assert await answers_to(f'{{ reply = "{value}" }}') == [b"MSA|CA|1|ok\r"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "asks", "words"),
    [('{ reply = "{source.event}" }', "|", "is no acknowledgement"), ('{ hl7_ack = "AE" }', "AL|NE", "MSH-16")],
)
async def test_a_reply_that_is_not_sent_is_logged(
    steps: str, asks: str, words: str, caplog: pytest.LogCaptureFixture
) -> None:
    [answer] = await answers_to(steps, asks)
    assert answer[5:6] == b"A"
    assert "M781" in caplog.text and words in caplog.text


@pytest.mark.parametrize(
    ("source", "step", "words"),
    [
        ("", 'hl7_ack = "CA"', 'W782 route "adt": no sender waits for the reply of hl7_ack'),
        (OWN, 'hl7_ack = "OK"', '"OK" is no acknowledgement code'),
        (OWN, 'hl7_ack = "AA", fields = { "MSH.2" = "x" }', '"MSH.2" cannot be set'),
    ],
)
def test_an_acknowledgement_that_cannot_work_is_found_by_the_check(source: str, step: str, words: str) -> None:
    route = f'[route.adt]\nfrom = {{ mllp = "127.0.0.1:2575"{source} }}\ndo = [{{ {step} }}]\nto = ["erp"]\n'
    [line] = lint_messages(BEGIN + route)
    assert words in line
