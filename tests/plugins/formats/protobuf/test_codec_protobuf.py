"""The codec `protobuf`: values, bytes that do not fit, and `.proto` files."""

from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats import protobuf
from esb_plugins.formats.binary_numbers import write_varint
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import opened
from support.registry_schemas import write_files

from esb import DecodeError, EncodeError, OptionError

ALL = """syntax = "proto3";
package shop;
import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message All {
  enum State { NEW = 0; SENT = 1; }
  int32 qty = 1; int64 order_no = 2; uint64 big = 3; sint32 delta = 4; bool paid = 5; string text = 6; bytes raw = 7;
  float weight = 8; double price = 9; State state = 10; optional int32 discount = 11; repeated int32 sizes = 12;
  map<int32, string> names = 13; map<string, All> parts = 14; All inner = 15;
  oneof pay { string card = 16; int32 cash = 17; }
  google.protobuf.Timestamp at = 18; google.protobuf.Duration took = 19; google.protobuf.Int64Value count = 20;
  google.protobuf.Struct extra = 21; repeated All items = 22;
}"""
OLD = """syntax = "proto2";
message Old {
  enum Kind { A = 1; }
  required int32 id = 1; optional int32 tries = 2 [default = 3]; optional string text = 3; optional Kind kind = 4;
  optional group Part = 5 { optional int32 n = 1; }
  extensions 100 to 110;
}
extend Old { optional int32 more = 100; }"""


def codec_of(folder: Path, text: str | bytes, **options: Any) -> Any:
    (folder / "a.proto").write_bytes(text.encode() if isinstance(text, str) else text)
    return opened(protobuf.esb_codecs()[0], folder, schema="a.proto", **options)


@pytest.fixture(scope="module")
def codec(tmp_path_factory: pytest.TempPathFactory) -> Any:
    return codec_of(tmp_path_factory.mktemp("proto"), ALL)


def test_a_field_that_was_not_sent_is_zero_or_null_under_its_own_name(codec: Any) -> None:
    assert codec.decode(b"").tree == {
        "qty": 0, "order_no": 0, "big": 0, "delta": 0, "paid": False, "text": "", "raw": "", "weight": 0, "price": 0,
        "state": "NEW", "discount": None, "sizes": [], "names": {}, "parts": {}, "inner": None, "card": None,
        "cash": None, "at": None, "took": None, "count": None, "extra": None, "items": [],
    }  # fmt: skip
    assert codec.encode(codec.decode(b"").tree) == b""


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("qty", -(2**31)), ("order_no", 2**63 - 1), ("big", 2**64 - 1), ("delta", -1), ("paid", True), ("text", "Ä\0😀"),
        ("raw", "/wA="), ("weight", Decimal("0.1")), ("price", Decimal("19.99")), ("state", "SENT"), ("discount", 0),
        ("sizes", [0, -1]), ("names", {"-2": "b", "1": "a"}), ("cash", 0), ("card", ""), ("count", 0),
        ("at", "1970-01-01T00:00:00Z"), ("at", "1969-12-31T23:59:59.000000001Z"), ("at", "0001-01-01T00:00:00.500000Z"),
        ("took", "-0.5s"), ("took", "0s"), ("extra", {}), ("extra", {"a": [1, None, Decimal("0.5"), {}, []], "b": True}),
    ],
)  # fmt: skip
def test_a_value_comes_back_as_it_was_written(codec: Any, field: str, value: Any) -> None:
    found = codec.decode(codec.encode({field: value})).tree[field]
    assert (found, type(found)) == (value, type(value))


def test_a_message_is_written_as_the_specification_says(codec: Any) -> None:
    tree = {"qty": 150, "delta": -2, "sizes": [1, 2], "inner": {}, "at": "1970-01-01T01:00:01+01:00"}
    assert codec.encode(tree).hex(" ") == "08 96 01 20 03 62 02 01 02 7a 00 92 01 02 08 01"


def test_other_spellings_of_the_same_values_are_read(codec: Any) -> None:
    tree = codec.decode(bytes.fromhex("6001 6002 62020304 1000 08ffffffffffffffffff01")).tree
    assert (tree["sizes"], tree["qty"]) == ([1, 2, 3, 4], -1)


@pytest.mark.parametrize(
    ("tree", "code", "place"),
    [
        ({"qty": 2**31}, "M389", "qty"), ({"big": -1}, "M389", "big"), ({"qty": Decimal("1.7")}, "M389", "qty"),
        ({"qty": True}, "M389", "qty"), ({"qty": "1"}, "M389", "qty"), ({"qty": None}, "M389", "qty"),
        ({"paid": 1}, "M389", "paid"), ({"text": 5}, "M389", "text"), ({"text": "\ud800"}, "M389", "text"),
        ({"raw": "x"}, "M389", "raw"), ({"weight": 16_777_217}, "M226", "weight"), ({"weight": 1e39}, "M226", "weight"),
        ({"price": Decimal("0.12345678901234567891")}, "M226", "price"), ({"price": 10**400}, "M226", "price"),
        ({"state": "LOST"}, "M389", "state"), ({"sizes": "12"}, "M389", "sizes"), ({"sizes": [1, None]}, "M389", "sizes[1]"),
        ({"names": {"01": "a"}}, "M389", "names.01"), ({"card": "x", "cash": 0}, "M389", "cash"),
        ({"at": "2026-03-01T10:00:00"}, "M389", "at"), ({"at": "2026-03-01T10:00:00.0000000001Z"}, "M389", "at"),
        ({"took": "1h"}, "M389", "took"), ({"extra": {"n": 2**53 + 1}}, "M226", "extra.n"),
        ({"items": [{"orderNo": 1}]}, "M228", "items[0]"),
    ],
)  # fmt: skip
def test_a_value_that_its_field_cannot_hold_is_refused(codec: Any, tree: Any, code: str, place: str) -> None:
    with pytest.raises(EncodeError) as refusal:
        codec.encode(tree)
    assert (refusal.value.code, refusal.value.place) == (code, f"body.{place}")


@pytest.mark.parametrize(
    ("record", "code", "place"),
    [
        ("f80101", "M923", "body"),  # field 31
        ("7a03f80101", "M923", "body.inner"),
        ("0a0141", "M923", "body.qty"),  # a text
        ("088580808010", "M923", "body.qty"),  # 2**32 + 5
        ("62058580808010", "M923", "body.sizes"),
        ("2802", "M923", "body.paid"),
        ("b20100b201025007", "M923", "body.items[1].state"),
        ("49000000000000f87f", "M210", "body.price"),  # NaN
        ("92010b10ffffffffffffffffff01", "M210", "body.at"),
        ("3201ff", "M210", "byte 0"),
        ("3205", "M210", "byte 0"),
    ],
)
def test_bytes_that_the_library_would_drop_or_cut_off_are_refused(
    codec: Any, record: str, code: str, place: str
) -> None:
    with pytest.raises(DecodeError) as refusal:
        codec.decode(bytes.fromhex(record))
    assert (refusal.value.code, refusal.value.place) == (code, place)


def test_the_fields_of_a_newer_schema_can_be_ignored_but_no_field_of_another_type(tmp_path: Path) -> None:
    lenient = codec_of(tmp_path, ALL, unknown="ignore")
    tree = lenient.decode(bytes.fromhex("0801 f80101 fb01 0801 fc01 5007")).tree
    assert (tree["qty"], tree["state"]) == (1, 7)
    with pytest.raises(DecodeError, match="another type"):
        lenient.decode(bytes.fromhex("0a0141"))


def test_proto2_has_defaults_groups_and_required_fields(tmp_path: Path) -> None:
    old = codec_of(tmp_path, OLD)
    assert old.decode(bytes.fromhex("0800 2b08072c")).tree == {
        "id": 0,
        "tries": 3,
        "text": None,
        "kind": None,
        "part": {"n": 7},
    }
    for record, text in (
        ("", "required"),
        ("08001a01ff", "UTF-8"),
        ("08002009", "no value 9"),
        ("0800a00601", "field 100"),
    ):
        with pytest.raises(DecodeError, match=text):
            old.decode(bytes.fromhex(record))
    with pytest.raises(EncodeError, match="requires"):
        old.encode({})


def test_a_file_of_an_edition_is_read(tmp_path: Path) -> None:
    assert codec_of(tmp_path, 'edition = "2023"; message A { int32 n = 1; }').decode(b"").tree == {"n": None}


def test_the_deepest_message_is_read_and_a_deeper_one_is_not_written(codec: Any) -> None:
    tree: Any = {}
    for _ in range(99):
        tree = {"items": [tree]}
    assert len(codec.decode(b"\x08\x00" + codec.encode(tree)).tree["items"]) == 1
    with pytest.raises(EncodeError, match="100 levels"):
        codec.encode({"items": [tree]})


@pytest.mark.slow
@settings(max_examples=150)
@given(at=st.integers(0, 60), noise=st.binary(min_size=1, max_size=4))
def test_a_damaged_message_is_read_or_refused(codec: Any, at: int, noise: bytes) -> None:
    record = codec.encode(
        {"qty": 1, "names": {"1": "a"}, "parts": {"a": {"sizes": [1]}}, "extra": {"a": [1]}, "took": "1s"}
    )
    with suppress(DecodeError):
        tree = codec.decode(record[:at] + noise + record[at + 1 :]).tree
        assert codec.decode(codec.encode(tree)).tree == tree


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\r\n", "\r"])
def test_a_file_as_editors_save_it_is_read(tmp_path: Path, encoding: str, newline: str) -> None:
    text = 'syntax = "proto3";\n// import "größe.proto";\nmessage A { int32 n = 1; }'.replace("\n", newline)
    assert codec_of(tmp_path, text.encode(encoding)).decode(b"\x08\x01").tree == {"n": 1}


def test_an_import_is_found_from_the_root_of_its_package(tmp_path: Path) -> None:
    order = 'syntax = "proto3"; import public "shop/b.proto"; message A { B b = 1; }'
    write_files(tmp_path, {"maps/shop/a.proto": order, "maps/shop/b.proto": 'syntax = "proto3"; message B {}'})
    assert opened(protobuf.esb_codecs()[0], tmp_path, schema="maps/shop/a.proto").encode({"b": {}}) == b"\x0a\0"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('syntax = "proto3";\nmessage A { strin a = 1; }', 'line 2, column 13: "strin" is not defined'),
        ('syntax = "proto3"; import "b.proto";', "b.proto, and there is no such file"),
        ('syntax = "proto3"; import "../b.proto";', "no file in or below its folder"),
        ('syntax = "proto3"; message A {} message B {}', "set message to one of A, B"),
        ("", "0 types of message"),
        (b"\n// \xe4", "line 2 of a.proto is not UTF-8"),
    ],
)
def test_a_wrong_file_is_reported_with_its_place_and_nothing_is_printed(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], text: str | bytes, said: str
) -> None:
    with pytest.raises(OptionError, match=f"E922.*{said}"):
        codec_of(tmp_path, text)
    assert capfd.readouterr().err == ""


def test_a_member_of_a_oneof_that_was_not_sent_is_null_although_it_has_a_default(tmp_path: Path) -> None:
    text = 'syntax = "proto2"; message M { oneof due { int32 days = 1 [default = 30]; string date = 2; } }'
    assert codec_of(tmp_path, text).decode(b"\x12\x012").tree == {"days": None, "date": "2"}


def test_bytes_are_base64_by_default_or_by_the_option(tmp_path: Path) -> None:
    for options in ({}, {"binary": "base64"}):
        codec = codec_of(tmp_path, ALL, **options)
        assert codec.decode(b"").tree["raw"] == ""
        assert codec.decode(codec.encode({"raw": b"\xff\0"})).tree["raw"] == "/wA="
        assert codec.encode({"raw": "/wA="}) == codec.encode({"raw": b"\xff\0"})
        with pytest.raises(EncodeError, match="Base64"):
            codec.encode({"raw": "no Base64"})
    assert codec_of(tmp_path, ALL, binary="bytes").decode(b"").tree["raw"] == b""


def test_a_message_of_many_fields_that_were_not_sent_is_refused_with_the_option(tmp_path: Path) -> None:
    fields = "".join(f"int32 v{number} = {number};" for number in range(1, 31))
    text = f"""syntax = "proto3"; message Line {{ {fields} }}
        message Batch {{ repeated Line lines = 1; Batch inner = 2; map<int32, Line> named = 3; }}"""
    codec = codec_of(tmp_path, text, message="Batch", max_size="80kB")
    assert len(codec.decode(b"\x0a\x02\x08\x01" * 300).tree["lines"]) == 300
    for tree in ({"lines": [{}] * 600}, {"inner": {"lines": [{}] * 600}}, {"named": {key: {} for key in range(600)}}):
        with pytest.raises(DecodeError, match=r"fields that were not sent.*option max_size"):
            codec.decode(codec.encode(tree))


def test_the_limit_of_levels_is_named(codec: Any) -> None:
    body = b""
    for level in range(1, 102):
        body = b"\x7a" + write_varint(len(body)) + body
        if level == 99:
            assert codec.decode(body).tree["inner"]
    with pytest.raises(DecodeError, match="over 100 levels"):
        codec.decode(body)


def test_a_schema_with_the_rules_and_variants_of_confluent_compiles(tmp_path: Path) -> None:
    text = """syntax = "proto3"; import "confluent/meta.proto"; import "confluent/type/variant.proto";
        message M { confluent.type.Variant v = 1 [(confluent.field_meta) = { rules: [{ name: "a", expr: "true" }] }]; }"""
    assert codec_of(tmp_path, text).decode(b"\x0a\x03\x12\x01a").tree == {"v": {"metadata": "", "value": "YQ=="}}
