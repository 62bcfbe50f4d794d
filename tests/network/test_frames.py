"""Messages are found in a stream of bytes however it is cut, and a broken frame is never taken for a message."""

import random

import pytest

from esb import BrokenFrame, EncodeError, FrameBuffer, Frames, LengthPrefix

MLLP = Frames(start=b"\x0b", end=b"\x1c\r", limit=100)
FRAMINGS = {
    "mllp": MLLP,
    "stx": Frames(start=b"\x02", end=b"\x03"),
    "same marks": Frames(start=b"~", end=b"~"),
    "long marks": Frames(start=b"<<<", end=b"<<>"),
    "line": Frames(end=b"\r\n"),
    "length": Frames(length=2),
    "digits": Frames(length=LengthPrefix(4, "digits", inclusive=True)),
    "start, length, end": Frames(start=b"\x02", length=LengthPrefix(2, "little"), end=b"\x03"),
    "fixed": Frames(size=12),
}


def read(frames, *chunks):
    buffer, found = FrameBuffer(frames), []
    for chunk in chunks:
        buffer.feed(chunk)
        while True:
            try:
                message = buffer.next()
            except BrokenFrame as error:
                found.append(error)
                if error.is_fatal:
                    return found, buffer
                continue
            if message is None:
                break
            found.append(message)
    return found, buffer


@pytest.mark.slow
@pytest.mark.parametrize("name", FRAMINGS)
def test_messages_arrive_as_they_were_sent_wherever_the_stream_is_cut(name):
    frames, chance = FRAMINGS[name], random.Random(name)
    for _ in range(200):
        messages = [bytes(chance.choices(b"abc |", k=frames.size or chance.randrange(30))) for _ in range(5)]
        stream = b"".join(map(frames.wrap, messages))
        cuts = sorted(chance.sample(range(len(stream)), chance.randrange(min(len(stream), 40))))
        found, buffer = read(frames, *(stream[a:b] for a, b in zip([0, *cuts], [*cuts, len(stream)], strict=True)))
        assert (found, buffer.skipped, buffer.is_empty) == (messages, 0, True)


def test_bytes_outside_of_frames_are_skipped_and_counted_without_line_ends():
    found, buffer = read(MLLP, b"noise\x0bone\x1c\r\r\n", b"\x0btwo\x1c\r\n")
    assert (found, buffer.skipped, buffer.is_empty) == ([b"one", b"two"], 5, True)


def test_a_frame_that_breaks_off_is_an_error_and_the_next_one_is_read():
    (error, message), _ = read(MLLP, b"\x0bhal", b"f\x0bwhole\x1c\r")
    assert (error.head, error.awaits_answer, error.is_fatal, message) == (b"half", False, False, b"whole")


@pytest.mark.parametrize("piece", [7, 100_000])
def test_a_frame_over_the_limit_is_refused_at_its_end_and_not_kept(piece):
    stream = b"\x0bhead" + b"x" * 50_000
    found, buffer = read(MLLP, *(stream[at : at + piece] for at in range(0, len(stream), piece)))
    assert (found, len(buffer) < 10) == ([], True)
    buffer.feed(b"\x1c\r\x0bnext\x1c\r")
    with pytest.raises(BrokenFrame, match="limit of 100 bytes") as caught:
        buffer.next()
    assert (caught.value.head[:5], caught.value.awaits_answer, buffer.next()) == (b"headx", True, b"next")


def test_a_message_of_exactly_the_limit_is_taken():
    assert read(MLLP, b"\x0b" + b"x" * 100 + b"\x1c", b"\r")[0] == [b"x" * 100]


def test_a_wrong_length_ends_the_connection_unless_a_start_mark_leads_on():
    (error,), _ = read(Frames(length=LengthPrefix(4, "digits")), b"GET / HTTP/1.1")
    assert (str(error), error.is_fatal) == ("47 45 54 20 is not a length", True)
    (error, message), _ = read(FRAMINGS["start, length, end"], b"\x02\x01\x00long\x03\x02\x02\x00ok\x03")
    assert (error.is_fatal, message) == (False, b"ok")


def test_only_an_open_ended_frame_is_completed_by_the_end_of_the_stream():
    assert read(Frames(), b"page")[1].finish("closed") == b"page"
    assert read(Frames(end=b"\r"), b"one\r\n")[1].finish("closed") is None
    with pytest.raises(BrokenFrame, match="broke off after 3 bytes: closed"):
        read(Frames(end=b"\n"), b"12.")[1].finish("closed")


@pytest.mark.parametrize(
    ("frames", "message"),
    [
        (MLLP, b"a\x1c\rb"),
        (MLLP, b"a\x0bb"),
        (Frames(end=b"\n\n"), b"a\n"),
        (Frames(size=3), b"ab"),
        (Frames(length=1), b"x" * 256),
    ],
    ids=["end", "start", "half an end", "size", "length"],
)
def test_a_message_that_the_receiver_would_cut_is_not_framed(frames, message):
    with pytest.raises(EncodeError):
        frames.wrap(message)
