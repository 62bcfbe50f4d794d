"""Properties and headers of AMQP: what a foreign system may write is read, and what we write can be read."""

import struct
from datetime import UTC, datetime
from typing import Any

import pytest
from esb_plugins.adapters.amqp.incoming import parse_timestamp
from esb_plugins.adapters.amqp.properties import Properties, TooLong, encode_content_header
from esb_plugins.adapters.amqp.property_parser import parse_content_header
from hypothesis import given
from hypothesis import strategies as st
from support.amqp_bus import entry, long, short

HEADERS = 0x2000


def header(flags: int, properties: bytes) -> bytes:
    return struct.pack(">HHQH", 60, 0, 5, flags) + properties


@pytest.mark.slow
@given(st.integers(0, 0xFFFE), st.binary(max_size=300))
def test_any_bytes_as_properties_still_give_a_message(flags: int, properties: bytes) -> None:
    size, found = parse_content_header(header(flags, properties))
    assert size == 5
    assert isinstance(found, Properties)


VALUES: dict[str, tuple[bytes, bytes, Any]] = {
    "text": (b"S", long("é".encode()), "é"),
    "no text": (b"S", long(b"\xe9"), "\\xe9"),
    "bytes": (b"x", long(b"ab"), "ab"),
    "true": (b"t", b"\x01", True),
    "small number": (b"b", b"\xff", -1),
    "number": (b"I", struct.pack(">i", -70_000), -70_000),
    "large number": (b"l", struct.pack(">q", -(2**40)), -(2**40)),
    "float": (b"d", struct.pack(">d", 0.5), 0.5),
    "decimal": (b"D", struct.pack(">Bi", 2, 110), "1.10"),
    "time": (b"T", struct.pack(">Q", 1_700_000_000), 1_700_000_000),
    "nothing": (b"V", b"", None),
    "table": (b"F", long(entry(b"a", b"t", b"\0")), {"a": False}),
    "list": (b"A", long(b"t\x01" + b"S" + long(b"x")), [True, "x"]),
}


@pytest.mark.parametrize("case", VALUES)
def test_every_kind_of_header_is_read_and_the_next_one_too(case: str) -> None:
    kind, data, value = VALUES[case]
    _, found = parse_content_header(header(HEADERS, long(entry(b"n", kind, data) + entry(b"next", b"S", long(b"x")))))
    assert found.headers == {"n": value, "next": "x"}


def test_a_header_that_cannot_be_read_is_named_and_costs_no_other_where_its_length_is_known() -> None:
    odd = entry(b"odd", b"F", long(entry(b"a", b"?", b"")))
    fields = entry(b"first", b"S", long(b"1")) + odd + entry(b"last", b"S", long(b"2"))
    _, found = parse_content_header(header(HEADERS | 0x0080, long(fields) + short(b"id")))
    assert (dict(found.headers), found.unreadable, found.message_id) == ({"first": "1", "last": "2"}, ("odd",), "id")


@given(st.dictionaries(st.text(max_size=60), st.text(max_size=300)), st.text(max_size=60), st.integers(0, 255))
@pytest.mark.slow
def test_written_properties_are_read_back_unchanged(headers: dict[str, str], text: str, priority: int) -> None:
    sent = Properties(
        content_type="text/plain", headers=headers, delivery_mode=2, priority=priority, message_id=text, timestamp=7
    )
    assert parse_content_header(encode_content_header(9, sent)) == (9, sent)


def test_a_text_that_is_too_long_is_refused_by_name() -> None:
    with pytest.raises(TooLong, match="correlation_id"):
        encode_content_header(0, Properties(correlation_id="é" * 128))


@pytest.mark.parametrize("number", [1_700_000_000, 1_700_000_000_000, 1_700_000_000_000_000_000])
def test_a_timestamp_in_smaller_units_is_the_same_moment(number: int) -> None:
    assert parse_timestamp(number) == datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)
