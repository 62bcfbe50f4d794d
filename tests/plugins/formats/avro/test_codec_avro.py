"""Avro: files and single records, writer and reader schemas, and hostile files."""

import json
import zlib
from collections.abc import Callable
from compression import zstd
from decimal import Decimal
from io import BytesIO
from pathlib import Path
from typing import Any

import fastavro
import pytest
from esb_plugins.formats.avro import esb_codecs
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import Feed, cut, opened
from support.paths import CORPORA

from esb import DecodeError, EncodeError, OptionError

[AVRO] = esb_codecs()
CORPUS = CORPORA / "avro"
ORDER: dict[str, Any] = {
    "type": "record",
    "name": "Order",
    "namespace": "org.example",
    "fields": [
        {"name": "id", "type": "long"},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "day", "type": ["null", {"type": "int", "logicalType": "date"}], "default": None},
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "rate", "type": "double"},
        {
            "name": "first",
            "type": ["null", "string", {"type": "record", "name": "Item", "fields": [{"name": "qty", "type": "int"}]}],
        },
        {"name": "items", "type": {"type": "array", "items": "Item"}},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
        {"name": "tags", "type": {"type": "map", "values": "string"}, "default": {}},
    ],
}
item = st.fixed_dictionaries({"qty": st.integers(-(2**31), 2**31 - 1)})
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=9)
orders = st.fixed_dictionaries(
    {
        "id": st.integers(-(2**63), 2**63 - 1),
        "at": st.just("2026-03-01T10:00:00.250000Z") | st.just("1969-12-31T23:59:59Z"),
        "day": st.none() | st.dates().map(str),
        "total": st.integers(-999_999_999, 999_999_999).map(lambda digits: Decimal(digits).scaleb(-2)),
        "rate": st.floats(allow_nan=False, allow_infinity=False).map(lambda number: Decimal(repr(number))),
        "first": st.none() | texts | item,
        "items": st.lists(item, max_size=3),
        "state": st.sampled_from(["NEW", "PAID"]),
        "tags": st.dictionaries(texts, texts, max_size=2),
    }
)
ROW = {
    "id": 1, "at": "2026-03-01T10:00:00Z", "day": None, "total": Decimal("1.50"), "rate": 1, "first": None, "items": [],
    "state": "NEW", "tags": {},
}  # fmt: skip


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("schemas")
    (made / "order.avsc").write_text(json.dumps(ORDER))
    newer = {**ORDER, "fields": [ORDER["fields"][0], {"name": "note", "type": "string", "default": "none"}]}
    (made / "newer.avsc").write_text(json.dumps(newer))
    (made / "other.avsc").write_text(json.dumps({**ORDER, "fields": [{"name": "other", "type": "string"}]}))
    return made


@settings(deadline=None)
@given(
    rows=st.lists(orders, max_size=4), packing=st.sampled_from(["null", "deflate", "snappy"]), size=st.integers(1, 99)
)
@pytest.mark.slow
def test_what_is_written_is_read_as_the_same_rows(folder: Path, rows: list[Any], packing: str, size: int) -> None:
    codec = opened(AVRO, folder, schema="order.avsc", packing=packing)
    body = codec.encode({"rows": rows})
    assert codec.decode(body).tree == {"rows": rows}
    assert codec.encode(codec.decode(body).tree) == body
    parts = list(opened(AVRO).parts(cut(body, size), "rows"))
    assert [part.tree for part in parts] == rows
    assert [opened(AVRO).decode_part(part.raw).tree for part in parts] == rows


@settings(deadline=None)
@given(row=orders, framing=st.sampled_from(["record", "object"]))
@pytest.mark.slow
def test_a_single_record_is_read_by_the_schema_of_the_step(folder: Path, row: Any, framing: str) -> None:
    codec = opened(AVRO, folder, schema="order.avsc", framing=framing)
    assert codec.decode(codec.encode(row)).tree == row


def test_a_file_is_read_as_the_schema_of_the_step_wants_it(folder: Path) -> None:
    body = opened(AVRO, folder, schema="order.avsc").encode(ROW)
    assert opened(AVRO, folder, schema="newer.avsc").decode(body).tree == {"rows": [{"id": 1, "note": "none"}]}
    with pytest.raises(DecodeError) as raised:
        opened(AVRO, folder, schema="other.avsc").decode(body)
    assert raised.value.code == "M390"
    single = opened(AVRO, folder, schema="order.avsc", framing="object").encode(ROW)
    with pytest.raises(DecodeError) as raised:
        opened(AVRO, folder, schema="newer.avsc", framing="object").decode(single)
    assert raised.value.code == "M390"


@pytest.mark.parametrize(
    ("change", "code", "place"),
    [
        ({"first": {"qty": "x"}}, "M389", "first.qty"), ({"total": Decimal("1.001")}, "M389", "total"),
        ({"total": 10_000_000}, "M389", "total"), ({"at": "2026"}, "M389", "at"), ({"id": 2**63}, "M389", "id"),
        ({"at": "2026-03-01T10:00:00.0001Z"}, "M389", "at"), ({"at": "2026-03-01T10:00:00"}, "M389", "at"),
        ({"more": 1}, "M228", ""), ({"state": "OLD"}, "M389", "state"), ({"items": [{}]}, "M228", "items[0].qty"),
        ({"rate": Decimal("0.12345678901234567890")}, "M226", "rate"), ({"tags": {"a": 1}}, "M389", "tags.a"),
        ({"first": 5}, "M389", "first"), ({"items": None}, "M389", "items"), ({"id": True}, "M389", "id"),
    ],
)  # fmt: skip
def test_a_value_that_the_schema_refuses_is_reported_with_its_field(
    folder: Path, change: dict[str, Any], code: str, place: str
) -> None:
    with pytest.raises(EncodeError) as raised:
        opened(AVRO, folder, schema="order.avsc").encode({**ROW, **change})
    assert (raised.value.code, raised.value.place) == (code, f"body.rows[0].{place}".rstrip("."))


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(where=st.integers(0, 10_000), byte=st.integers(0, 255), framing=st.sampled_from(["file", "record"]))
def test_a_damaged_body_is_read_or_refused(folder: Path, where: int, byte: int, framing: str) -> None:
    codec = opened(AVRO, folder, schema="order.avsc", framing=framing, packing="null")
    body = bytearray(codec.encode({**ROW, "items": [{"qty": 1}], "first": "text"}))
    body[where % len(body)] = byte
    try:
        codec.decode(bytes(body))
    except DecodeError as error:
        assert error.offset is not None
    with pytest.raises(DecodeError):
        codec.decode(bytes(body[: where % len(body)]))


def test_the_field_that_breaks_off_is_named(folder: Path) -> None:
    codec = opened(AVRO, folder, schema="order.avsc", framing="record")
    with pytest.raises(DecodeError) as raised:
        codec.decode(codec.encode({**ROW, "first": "text"})[:-6])
    assert raised.value.place == "body.first"


def container(schema: Any, block: bytes, codec: str = "null", count: int = 1) -> bytes:
    file = BytesIO()
    fastavro.schemaless_writer(
        file,
        {"type": "map", "values": "bytes"},
        {"avro.schema": json.dumps(schema).encode(), "avro.codec": codec.encode()},
    )
    sizes = BytesIO()
    fastavro.schemaless_writer(sizes, "long", count)
    fastavro.schemaless_writer(sizes, "bytes", block)
    return b"Obj\x01" + file.getvalue() + b"s" * 16 + sizes.getvalue() + b"s" * 16


def test_a_file_that_another_program_packed_with_zstandard_is_read() -> None:
    rows = [{"n": number} for number in range(100)]
    schema = {"type": "record", "name": "Row", "fields": [{"name": "n", "type": "long"}]}
    file = BytesIO()
    fastavro.writer(file, schema, rows, codec="zstandard", sync_interval=50)
    assert opened(AVRO).decode(file.getvalue()).tree == {"rows": rows}


def doubled(depth: int) -> Any:
    """A record of 2 ** depth values that take no bytes."""
    if not depth:
        return {"type": "record", "name": "R0", "fields": [{"name": "n", "type": "null"}]}
    inner = doubled(depth - 1)
    fields = [{"name": "a", "type": inner}, {"name": "b", "type": f"R{depth - 1}"}]
    return {"type": "record", "name": f"R{depth}", "fields": fields}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "code"),
    [
        (lambda: container({"type": "record", "name": "N", "fields": [{"name": "n", "type": ["null", "N"]}]}, b"\2" * 10**6), "M390"),
        (lambda: container({"type": "array", "items": "null"}, b"\xfe\xff\xff\xff\xff\xff\x01\0"), "M390"),
        (lambda: container(doubled(40), b""), "M390"),
        (lambda: container("bytes", zlib.compress(bytes(70_000_000), 1)[2:-4], "deflate"), "M215"),
        (lambda: container("long", b"\2", "lz4"), "M210"),
        (lambda: container("bytes", zstd.compress(bytes(70_000_000)), "zstandard"), "M215"),
        (lambda: container("long", b"no frame", "zstandard"), "M210"),
        (lambda: container("long", zstd.compress(b"\2\4")[:-1], "zstandard", count=2), "M210"),
        (lambda: container("long", b"\2\2", "null"), "M210"),
        (lambda: container("long", b"", "null"), "M210"),
        (lambda: container("double", b"\0\0\0\0\0\0\xf8\x7f", "null"), "M210"),
        (lambda: b"PK\3\4", "M210"),
    ],
    ids=["holds itself", "takes no bytes", "doubles", "unpacks to much", "unknown packing", "zstandard unpacks to much", "no zstandard", "cut zstandard", "bytes behind", "too short", "nan", "a zip"],
)  # fmt: skip
def test_a_hostile_file_is_refused_before_it_costs_anything(make: Callable[[], bytes], code: str) -> None:
    with pytest.raises(DecodeError) as raised:
        opened(AVRO).decode(make())
    assert raised.value.code == code


def test_a_schema_is_needed_to_write_and_for_a_single_record(tmp_path: Path) -> None:
    with pytest.raises(EncodeError) as raised:
        opened(AVRO).encode({})
    assert raised.value.code == "M390"
    (tmp_path / "x.avsc").write_text('{"type": "number"}')
    for options in ({"framing": "record"}, {"schema": "x.avsc"}):
        with pytest.raises(OptionError) as refused:
            opened(AVRO, tmp_path, **options)
        assert refused.value.problems[0].code == "E386"


@pytest.mark.slow
def test_a_large_file_is_read_in_constant_memory(folder: Path) -> None:
    codec = opened(AVRO, folder, schema="order.avsc", packing="null")
    body = codec.encode([{**ROW, "first": "x" * 1000}] * 2000)
    feed = Feed(body)
    for number, _ in enumerate(codec.parts(feed, "rows"), 1):
        assert feed.taken < number * 1100 + 200_000


def test_a_record_of_a_registry_is_read_by_the_schema_of_its_number(folder: Path) -> None:
    (folder / "kept").mkdir()
    (folder / "kept" / "17.avsc").write_text(json.dumps(ORDER))
    codec = opened(AVRO, folder, framing="registry", registry="kept", schema="kept/17.avsc")
    body = codec.encode(ROW)
    assert body.startswith(b"\0\0\0\0\x11")
    assert opened(AVRO, folder, framing="registry", registry="kept").decode(body).tree == ROW
    newer = opened(AVRO, folder, framing="registry", registry="kept", schema="newer.avsc")
    assert newer.decode(body).tree == {"id": 1, "note": "none"}
    for wrong in (b"\0\0\0\0\x12" + body[5:], b"\1" + body[1:], b"\0"):
        with pytest.raises(DecodeError):
            codec.decode(wrong)
    with pytest.raises(EncodeError):
        newer.encode({"id": 1, "note": ""})


@pytest.mark.corpus
@pytest.mark.skipif(not CORPUS.is_dir(), reason="the test corpora are not here")
def test_the_files_and_schemas_of_the_avro_project_are_read() -> None:
    weather = CORPUS / "share" / "test" / "data"
    rows = [opened(AVRO).decode(path.read_bytes()).tree["rows"] for path in sorted(weather.glob("weather-[ds]*.avro"))]
    assert [len(found) for found in rows] == [5, 5, 5]
    assert rows[0] == rows[1]
    folder, refused = CORPUS / "lang" / "c" / "tests" / "schema_tests" / "pass", []
    for path in sorted(folder.iterdir()):
        try:
            opened(AVRO, folder, schema=path.name)
        except OptionError as error:
            assert "holds itself" in str(error)
            refused.append(path.name)
    assert refused == ["interop.avsc", "namespace_fullname", "namespace_recursive"]
