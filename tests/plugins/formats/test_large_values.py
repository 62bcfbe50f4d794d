"""A large value of a form or of an HL7 message is read like a small one, in a few times its size."""

import json
import tracemalloc
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qsl

import pytest
from esb_plugins.formats.form import reader
from esb_plugins.formats.hl7 import Hl7Codec, Options, blocks, separators
from esb_plugins.formats.json import nesting
from hypothesis import given, settings
from hypothesis import strategies as st

from esb import DecodeError

HEAD = "MSH|^~\\&|LAB|A|HIS|B|20260301083000||ORU^R01|1|P|2.5\rPID|1||7||Dvořák^Jiří\r".encode()
SIZE = 1_000_000


def peak_bytes(call: Callable[[], Any]) -> int:
    tracemalloc.start()
    try:
        call()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_a_form_of_escapes_is_read_in_a_few_times_its_size() -> None:
    body = b"text=" + b"%D0%AF" * 20_000
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reader, "_PIECE_BYTES", 1000)
        assert peak_bytes(lambda: reader.read_untyped(body, "utf-8")) < 5 * len(body)


@given(st.text("%+&=a4F1", max_size=30), st.integers(3, 7))
@settings(derandomize=True, max_examples=60, deadline=None)
def test_a_form_in_pieces_has_the_fields_that_the_standard_library_finds(text: str, piece: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reader, "_PIECE_BYTES", piece)
        found = [(item.name, item.content.decode("latin-1")) for item in reader._read_pairs(text.encode(), "latin-1")]
    assert found == parse_qsl(text, keep_blank_values=True, encoding="latin-1")


def test_an_hl7_message_with_a_document_is_read_and_written_in_a_few_times_its_size() -> None:
    body, codec = (
        HEAD + b"OBX|1|ED|PDF||^application^pdf^Base64^%b||||||F\r" % (b"QUJD" * (SIZE // 4)),
        Hl7Codec(Options()),
    )

    def read_and_write() -> None:
        decoded = codec.decode(body)
        assert codec.encode(decoded.tree, decoded.memory) == body

    assert peak_bytes(read_and_write) < 4.5 * len(body)


def test_a_large_hl7_message_has_the_tree_and_the_faults_of_a_small_one(monkeypatch: pytest.MonkeyPatch) -> None:
    body = HEAD + "OBX|1|FT|T||Å\x85\\.br\\ř\\F\\\\XC3A4\\\\H\\😀\nmore\\\r".encode()
    small = Hl7Codec(Options()).decode(body).tree
    monkeypatch.setattr(blocks, "_NARROW_BYTES", 3)
    monkeypatch.setattr(separators, "_PIECE_CHARS", 3)
    assert Hl7Codec(Options()).decode(body).tree == small
    with pytest.raises(DecodeError, match="line 3 is not utf-8"):
        Hl7Codec(Options()).decode(HEAD + b"OBX|1|\xc5")


@pytest.mark.slow
def test_an_hl7_message_of_many_segments_is_read_and_written_in_a_few_times_its_size() -> None:
    line = b"OBX|%d|ST|2345-7^Glucose^LN||%0200d|mg/dL|70-99|N|||F\r"
    body, codec = HEAD + b"".join(line % (number, number) for number in range(2000)), Hl7Codec(Options())

    def read_and_write() -> None:
        decoded = codec.decode(body)
        assert codec.encode(decoded.tree, decoded.memory) == body

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(blocks, "_NARROW_BYTES", 10_000)
        assert peak_bytes(read_and_write) < 5 * len(body)


ENDS = st.sampled_from(["\r", "\r", "\n", "\r\n", "\r\r", "\n\r", "\r ", "\x1c\r", "\x1a", ""])


@pytest.mark.slow
@given(
    ENDS,
    st.lists(st.tuples(st.sampled_from(["OBX|1|é", "NTE|a^b~c", "NTE|\\H\\a", "ZZZ|", "text"]), st.none() | ENDS)),
    st.sampled_from([None, "\r"]),
    st.sampled_from(["utf-8", "cp1252"]),
)
@settings(derandomize=True, max_examples=150, deadline=None)
def test_an_hl7_message_in_pieces_is_read_and_written_like_a_whole_one(
    usual: str, lines: list[tuple[str, str | None]], newline: Any, encoding: Any
) -> None:
    body = f"MSH|^~\\&|A{usual}{''.join(text + (end or usual) for text, end in lines)}"
    codec = Hl7Codec(Options(newline=newline, encoding=encoding))

    def outcome() -> Any:
        try:
            decoded = codec.decode(body.encode(encoding))
        except DecodeError as error:
            return str(error)
        return decoded.tree, codec.encode(decoded.tree, decoded.memory)

    whole = outcome()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(blocks, "_NARROW_BYTES", 3)
        patch.setattr("esb_plugins.formats.hl7.reader._MANY_SEGMENTS", 0)
        assert outcome() == whole


@pytest.mark.parametrize("piece", range(1, 8))
def test_the_depth_of_json_is_found_in_pieces(piece: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nesting, "_PIECE_BYTES", piece)
    body = json.dumps([{'"[[': ["\\", "[{[", '\\"[[', "\n", ""]}] * 3).encode()
    assert (nesting.is_deeper(body, 2), nesting.is_deeper(body, 3)) == (True, False)
