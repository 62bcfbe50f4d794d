"""The content of frames that the real brokers of the tests do not send, and the record of held messages."""

import zlib

import pytest
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.stomp.content import Unreadable, find_media_type, restore
from esb_plugins.adapters.stomp.frames import Frame, FrameParser
from esb_plugins.adapters.stomp.held import Checkpoint, Conversion, HeldMessages

ARTEMIS, CLASSIC = "ActiveMQ-Artemis/2.40.0", "ActiveMQ/5.17.2"
CONNECTED = f"CONNECTED\nserver:{CLASSIC}\n\n\0\n".encode()
PACKED = {"content-length": "1", "_AMQ_LARGE_COMPRESSED": "true"}


@pytest.mark.parametrize("limit", [3, 100])
@pytest.mark.parametrize("text", [b"ACME\0DE", b"\0\0a\0 b\0", b"a\0\nSECOND\0\n\nthird", b"a\0\nMESS"])
def test_a_text_of_classic_ends_at_nul_and_lf_wherever_else_the_stream_is_cut(text, limit):
    data = CONNECTED + b"MESSAGE\n\n" + text + b"\0\n\nMESSAGE\n\nb\0\n"
    inside = range(len(CONNECTED), data.index(b"\0\n\nMESSAGE") + 1)
    for cut in (place for place in range(len(data)) if place not in inside or data[place - 1] != ord("\n")):
        parser = FrameParser(limit)
        _, *frames = [*parser.feed(data[:cut]), *parser.feed(data[cut:])]
        assert [frame.body for frame in frames] == [text if len(text) <= limit else b"", b"b"], cut


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"plain", "cannot be unpacked"),
        (zlib.compress(b"abc")[:-2], "does not end"),
        (zlib.compress(b"abc") + b"more", "does not end"),
        (zlib.compress(b"x" * 101), "larger than max_body"),
    ],
)
def test_a_compressed_body_that_is_damaged_or_too_large_is_unreadable(body, text):
    with pytest.raises(Unreadable, match=text):
        restore(Frame("MESSAGE", PACKED, body), ARTEMIS, 100)


def test_a_body_that_an_older_artemis_has_unpacked_stays_as_it_is():
    assert restore(Frame("MESSAGE", PACKED, b"plain"), "ActiveMQ-Artemis/2.31.2", 100).body == b"plain"


def test_the_modified_utf_8_of_an_older_classic_becomes_utf_8():
    frame = Frame("MESSAGE", {}, b"a\xc0\x80\xed\xa0\xbd\xed\xb8\x80")
    assert restore(frame, CLASSIC, 100).body.decode() == "a\0\N{GRINNING FACE}"


def test_the_charset_of_a_text_is_utf_8_whatever_its_sender_has_declared():
    frame = Frame("MESSAGE", {"content-type": "text/csv; charset=latin1"}, "Müller".encode())
    assert find_media_type(frame, CLASSIC) == "text/csv; charset=utf-8"


def test_a_held_message_that_does_not_come_again_is_a_problem_for_a_day():
    held = HeldMessages({"7": 0.0, "8": 0.0}, now=1000)
    held.remove("8")
    held = HeldMessages(held.to_saved(), now=80_000)
    held.expire(now=87_000)
    assert "(7)" in held.problems()[0]
    held.expire(now=88_000)
    assert held.problems() == []


def test_the_checkpoint_of_an_earlier_release_is_read():
    assert read_checkpoint(b'["name","prices","a = 1"]', Checkpoint) == Checkpoint("name", "prices", "a = 1")


def test_a_conversion_is_tried_again_for_another_message_or_after_a_while():
    conversion = Conversion()
    tries = [conversion.try_for(name, now) for name, now in (("1", 0), ("1", 5), ("2", 6), ("2", 500))]
    assert tries == [True, False, True, True]


@pytest.mark.parametrize("piece", [1, 7, 100])
def test_a_long_head_is_skipped_wherever_the_stream_is_cut(piece, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.stomp.frames.MAX_HEAD_BYTES", 200)
    monkeypatch.setattr("esb_plugins.adapters.stomp.frames.MAX_NEEDED_LINE_BYTES", 30)
    many = b"".join(b"h%d:v\n" % number for number in range(100))
    head = b"MESSAGE\nmessage-id:7\ntrace:" + b"x" * 1000 + b"\ncontent-length:3\n" + many + b"subscription:1\n\n"
    stream = head + b"a\0b\0MESSAGE\n\nnext\0"
    parser = FrameParser(100)
    first, second = [frame for at in range(0, len(stream), piece) for frame in parser.feed(stream[at : at + piece])]
    assert (first.has_long_head, first.headers["message-id"], first.headers["subscription"]) == (True, "7", "1")
    assert (second.has_long_head, second.body, parser.has_unread_bytes) == (False, b"next", False)
