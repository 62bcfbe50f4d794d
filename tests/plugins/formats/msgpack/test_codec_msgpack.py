"""MessagePack: exact values, names once, and every error with its byte and its field."""

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import msgspec
import pytest
from esb_plugins.formats.msgpack import esb_codecs
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import Feed, cut, opened

from esb import BadPart, DecodeError, EncodeError, OptionError, Part

[MSGPACK] = esb_codecs()
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=40)
doubles = st.floats(allow_nan=False, allow_infinity=False).map(lambda number: Decimal(repr(number)))
leaves = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | doubles | texts | st.binary(max_size=9)
trees = st.recursive(leaves, lambda inner: st.lists(inner, max_size=20) | st.dictionaries(texts, inner, max_size=4))
documents = trees.filter(lambda tree: not isinstance(tree, bytes))


@pytest.mark.slow
@given(documents)
def test_what_is_written_is_read_as_the_same_tree(tree: Any) -> None:
    codec = opened(MSGPACK)
    written = codec.encode(tree)
    assert codec.decode(written).tree == tree
    assert codec.encode(codec.decode(written).tree) == written


@pytest.mark.slow
@given(st.lists(documents, max_size=4), st.integers(1, 30))
def test_items_and_documents_are_streamed_as_they_are_read_whole(items: list[Any], size: int) -> None:
    codec, many = opened(MSGPACK), opened(MSGPACK, many=True)
    body = codec.encode({"head": {"id": 7}, "data": {"items": items}, "end": 1})
    parts = list(codec.parts(cut(body, size), "data.items"))
    assert [part.tree for part in parts] == items
    assert [codec.decode_part(part.raw).tree for part in parts] == items
    assert all(part.outer["head"] == {"id": 7} for part in parts)
    body = many.encode({"rows": items})
    assert many.decode(body).tree == {"rows": items}
    assert [part.tree for part in many.parts(cut(body, size), "rows")] == items


@settings(deadline=None)
@given(st.binary(max_size=30))
def test_any_bytes_are_a_tree_or_a_decode_error(body: bytes) -> None:
    codec = opened(MSGPACK)
    try:
        codec.decode(body)
        list(codec.parts([body], ""))
    except DecodeError as error:
        assert error.place


@pytest.mark.parametrize(
    ("body", "code", "place"),
    [
        (b"\x82\xa1a\x01\xa1a\x02", "M211", "byte 6"),
        (b"\x81\xa1a\x92\x01", "M210", "body.a[1]"),
        (b"\x81\x01\x02", "M224", "byte 2"),
        (b"\x81\xa1a\xa1\xff", "M213", "body.a"),
        (b"\xcb\x7f\xf8" + b"\0" * 6, "M212", "byte 9"),
        (b"\xc1", "M210", "byte 1"),
        (b"\x01\x02", "M210", "byte 1"),
        (b"\xd4\x05\x00", "M210", "byte 3"),
        (b"\x91" * 101 + b"\x01", "M214", "body" + "[0]" * 100),
        (b"\xdb\xff\xff\xff\xff", "M215", "byte 5"),
        (b"\xc4\x01a", "M210", "byte 0"),
    ],
)
def test_an_error_is_reported_with_its_place(body: bytes, code: str, place: str) -> None:
    with pytest.raises(DecodeError) as raised:
        opened(MSGPACK).decode(body)
    assert (raised.value.code, raised.value.place) == (code, place)


def test_moments_are_the_texts_that_json_has_to_the_nanosecond() -> None:
    at = datetime(2026, 3, 1, 10, 0, 0, 250_000, tzinfo=UTC)
    assert opened(MSGPACK).decode(msgspec.msgpack.encode(at)).tree == "2026-03-01T10:00:00.25Z"
    assert (
        opened(MSGPACK).decode(b"\xd7\xff" + (1 << 34 | 5).to_bytes(8, "big")).tree == "1970-01-01T00:00:05.000000001Z"
    )
    assert msgspec.msgpack.decode(opened(MSGPACK).encode({"at": at})) == {"at": at}


def test_a_decimal_that_no_double_holds_is_refused_or_written_as_its_digits() -> None:
    tree = {"total": Decimal("12345678901234567.89")}
    with pytest.raises(EncodeError) as raised:
        opened(MSGPACK).encode(tree)
    assert (raised.value.code, raised.value.place) == ("M226", "body.total")
    assert opened(MSGPACK, decimals="text").decode(opened(MSGPACK, decimals="text").encode(tree)).tree == {
        "total": "12345678901234567.89"
    }


def test_an_item_that_cannot_be_read_is_bad_alone() -> None:
    good, bad = b"\x81\xa1a\x01", b"\x82\xa1a\x01\xa1a\x02"
    parts = list(opened(MSGPACK).parts([b"\x93" + good + bad + good], ""))
    assert [type(part) for part in parts] == [Part, BadPart, Part]
    assert parts[1].raw == bad


@pytest.mark.slow
def test_a_large_list_is_read_in_constant_memory() -> None:
    codec = opened(MSGPACK)
    feed = Feed(codec.encode([{"text": "x" * 1000}] * 3000))
    for number, _ in enumerate(codec.parts(feed, ""), 1):
        assert feed.taken < number * 1010 + 200_000


def test_a_wrong_depth_and_a_path_to_nothing_are_reported() -> None:
    with pytest.raises(OptionError):
        opened(MSGPACK, depth=0)
    for path in ("a.b", "c.d", "a", ""):
        with pytest.raises(DecodeError) as raised:
            list(opened(MSGPACK).parts([b"\x81\xa1a\x01"], path))
        assert raised.value.code == "M219"
