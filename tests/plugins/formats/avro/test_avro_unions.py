"""A value keeps its branch of a union from a read to a write; and the corners of single records."""

import io
import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import fastavro
import jsonschema_rs
import pytest
from esb_plugins.formats.avro import esb_codecs
from support.debezium import avro_record
from support.open_codecs import opened

from esb import DecodeError, EncodeError
from esb.config.contracts.avro import AvroSchema

[AVRO] = esb_codecs()
ACCOUNT = {"name": "account", "type": "string"}
NOTE = {"name": "note", "type": "string", "default": ""}
MOMENT = {"type": "long", "logicalType": "timestamp-millis"}


def record(name: str, *fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "namespace": "bank", "fields": list(fields)}


def holder(kind: Any, *more: Any) -> dict[str, Any]:
    return record("Change", {"name": "event", "type": kind}, *more)


EVENTS = [record("Activated", ACCOUNT, NOTE), record("Blocked", ACCOUNT)]
BLOCKED = ("bank.Blocked", {"account": "A-1"})


def codec_of(folder: Path, schema: Any, framing: str = "record", **options: Any) -> Any:
    (folder / "7.avsc").write_text(json.dumps(schema))
    return opened(AVRO, folder, schema="7.avsc", framing=framing, **options)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (EVENTS, BLOCKED),
        ({"type": "array", "items": ["null", *EVENTS]}, [BLOCKED, None, ("bank.Activated", {"account": "A-1"})]),
        ([{"type": "map", "values": "string"}, EVENTS[1]], BLOCKED),
        (["string", MOMENT], ("long", 1000)),
        ([MOMENT, "string"], ("string", "1970-01-01T00:00:01Z")),
        (["string", {"type": "enum", "name": "E", "symbols": ["A"]}], ("bank.E", "A")),
        (["null", "int", "long"], ("long", 1)),
        (["float", "double"], ("double", 0.5)),
        (["string", "bytes"], ("bytes", b"abc")),
    ],
)
def test_a_value_is_written_in_the_branch_in_which_it_was_read(tmp_path: Path, kind: Any, value: Any) -> None:
    decoded = codec_of(tmp_path, holder(kind)).decode(avro_record(holder(kind), {"event": value}))
    written = codec_of(tmp_path, holder(kind, NOTE)).encode(decoded.tree, decoded.memory)
    assert written == avro_record(holder(kind, NOTE), {"event": value})


def test_a_union_as_the_whole_schema_names_its_branch_also_in_a_file_and_its_parts(tmp_path: Path) -> None:
    assert codec_of(tmp_path, EVENTS).decode(avro_record(EVENTS, BLOCKED)).about == {"schema_type": BLOCKED[0]}
    rows, file = [BLOCKED, ("bank.Activated", {"account": "A-2", "note": ""})], io.BytesIO()
    fastavro.writer(file, EVENTS, rows)
    reader, writer = opened(AVRO), codec_of(tmp_path, EVENTS, "file")
    parts = list(reader.parts([file.getvalue()], "rows"))
    assert [part.about["schema_type"] for part in parts] == [name for name, _ in rows]
    for decoded, wanted in ((reader.decode(file.getvalue()), rows), (reader.decode_part(parts[0].raw), rows[:1])):
        written = io.BytesIO(writer.encode(decoded.tree, decoded.memory))
        assert list(fastavro.reader(written, return_record_name=True)) == wanted


def test_the_tree_names_the_record_also_where_the_union_only_refers_to_it(tmp_path: Path) -> None:
    schema = record(
        "Change", {"name": "old", "type": ["null", *EVENTS]}, {"name": "new", "type": ["Activated", "Blocked"]}
    )
    body, codec = avro_record(schema, {"old": None, "new": BLOCKED}), codec_of(tmp_path, schema)
    tree = codec.decode(body).tree
    assert tree == {"old": None, "new": {"@type": "bank.Blocked", "account": "A-1"}}
    assert codec.encode(tree) == codec.encode({**tree, "new": {"@type": "Blocked", "account": "A-1"}}) == body
    assert jsonschema_rs.is_valid(AvroSchema(schema).to_json_schema(), tree)


def test_an_object_that_several_records_fit_is_refused(tmp_path: Path) -> None:
    codec = codec_of(tmp_path, EVENTS)
    assert codec.encode({"account": "A-1", "note": "a"})[0] == 0
    for tree in ({"account": "A-1"}, {"@type": "Closed", "account": "A-1"}):
        with pytest.raises(EncodeError, match=r"bank\.Activated, bank\.Blocked") as caught:
            codec.encode(tree)
        assert caught.value.code == "M580"
    with pytest.raises(EncodeError, match="Blocked"):
        codec_of(tmp_path, ["null", EVENTS[0]]).encode({"@type": "bank.Blocked", "account": "A-1"})


def test_a_value_of_a_union_is_still_promoted_to_the_schema_of_the_step(tmp_path: Path) -> None:
    fastavro.writer(file := io.BytesIO(), holder(["int", "bytes"]), [{"event": 5}, {"event": b"a"}])
    rows = codec_of(tmp_path, holder(["double", "string"]), framing="file").decode(file.getvalue()).tree["rows"]
    assert repr(rows) == repr([{"event": Decimal("5.0")}, {"event": "a"}])


def test_a_negative_zero_is_written_as_zero(tmp_path: Path) -> None:
    kind = {"type": "fixed", "name": "D", "size": 2, "logicalType": "decimal", "precision": 4, "scale": 2}
    assert codec_of(tmp_path, kind).encode(Decimal("-0.00")) == b"\0\0"


def test_the_schema_bytes_has_no_length_in_the_framing_of_a_registry(tmp_path: Path) -> None:
    codec = codec_of(tmp_path, "bytes", "registry", registry=".", binary="bytes")
    assert codec.encode(b"abc") == b"\0\0\0\0\7abc"
    assert codec.decode(b"\0\0\0\0\7abc").tree == b"abc"
    assert codec.decode(b"\0\0\0\0\7\6abc").tree == b"\6abc"


def test_defaults_and_packed_blocks_count_against_max_size(tmp_path: Path) -> None:
    defaults = [{"name": f"v{number}", "type": "int", "default": 0} for number in range(30)]
    small, wide = record("Line", ACCOUNT), record("Line", ACCOUNT, *defaults)
    lines = [{"account": ""}] * 1000
    for written, wanted, rows in (
        (small, wide, lines),
        (holder({"type": "array", "items": small}), holder({"type": "array", "items": wide}), [{"event": lines}]),
        (small, small, [{"account": "a" * 1000}] * 100),
    ):
        fastavro.writer(file := io.BytesIO(), written, rows, codec="deflate")
        with pytest.raises(DecodeError, match="option max_size"):
            codec_of(tmp_path, wanted, framing="file", max_size="80kB").decode(file.getvalue())
        assert codec_of(tmp_path, wanted, framing="file").decode(file.getvalue()).tree["rows"]


def read_as(folder: Path, old: Any, value: Any, new: Any) -> Any:
    fastavro.writer(file := io.BytesIO(), holder(old), [{"event": value}])
    return codec_of(folder, holder(new, NOTE), framing="file").decode(file.getvalue()).tree["rows"][0]["event"]


@pytest.mark.parametrize(
    ("first", "kind", "value", "read"),
    [
        ("double", "long", 2**60 + 1, 2**60 + 1),
        ("float", "int", 7, 7),
        ("bytes", "string", "abc", "abc"),
        ("string", "bytes", b"\xff", "/w=="),
    ],
)
def test_a_value_keeps_its_type_if_the_union_of_the_step_has_it(
    tmp_path: Path, first: str, kind: str, value: Any, read: Any
) -> None:
    union = ["null", first, kind]
    for old, written in ((union, (kind, value)), (["null", kind], value), (kind, value)):
        assert repr(read_as(tmp_path, old, written, union)) == repr(read)
    old, new = ({"type": "array", "items": items} for items in (kind, union))
    assert repr(read_as(tmp_path, old, [value], new)) == repr([read])


@pytest.mark.parametrize("old", ["long", ["null", "long"], ["string", "long"]])
def test_a_long_becomes_a_double_only_with_all_its_digits(tmp_path: Path, old: Any) -> None:
    assert str(read_as(tmp_path, old, 7, "double")) == "7.0"
    with pytest.raises(DecodeError, match="lose digits") as caught:
        read_as(tmp_path, old, 2**60, "double")
    assert caught.value.code == "M390"


def test_a_record_is_not_read_as_its_namesake_in_another_namespace(tmp_path: Path) -> None:
    union = [{**record("Blocked", NOTE), "namespace": "shop"}, EVENTS[1]]
    assert read_as(tmp_path, union, BLOCKED, union) == {"@type": "bank.Blocked", "account": "A-1"}


def test_a_namesake_with_the_same_fields_is_no_obstacle(tmp_path: Path) -> None:
    union = [{**EVENTS[1], "namespace": "shop"}, EVENTS[1]]
    assert read_as(tmp_path, union, BLOCKED, union) == {"@type": "bank.Blocked", "account": "A-1"}
