"""A value of Kafka Connect or Debezium is the same in Avro, in JSON and in Protobuf, and is written back as it came."""

import base64
import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest
from esb_plugins.formats import avro, protobuf
from esb_plugins.formats.connect_types import CONNECT_TYPES
from esb_plugins.steps.debezium import read_by_schema
from support.debezium import NUMBER, avro_record, connect, optional, record
from support.open_codecs import opened

from esb import DecodeError, EncodeError
from esb.config.contracts.avro import AvroSchema
from esb.config.contracts.proto import ProtoSchema

TIME, DATA, CONNECT = "io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."
VALUES = [
    (connect("int", TIME + "Date"), 20513, "2026-03-01"),
    (connect("int", TIME + "Date"), -1, "1969-12-31"),
    (connect("int", TIME + "Date"), -2147472692, "infinity"),
    (connect("int", TIME + "Time"), 36_000_500, "10:00:00.500000"),
    (connect("long", TIME + "MicroTime"), 86_400_000_000, "24:00:00"),
    (connect("long", TIME + "MicroTime"), -3_020_399_000_000, "-838:59:59"),
    (connect("long", TIME + "NanoTime"), 1, "00:00:00.000000001"),
    (connect("long", TIME + "Timestamp"), 1772359200000, "2026-03-01T10:00:00"),
    (connect("long", TIME + "MicroTimestamp"), -6795364578871000, "1754-08-30T22:43:41.129000"),
    (connect("long", TIME + "MicroTimestamp"), -9223372036832400000, "-infinity"),
    (connect("long", TIME + "NanoTimestamp"), 1772359200123456789, "2026-03-01T10:00:00.123456789"),
    (connect("long", TIME + "MicroDuration"), -90_500_000, "PT-90.5S"),
    (connect("long", TIME + "NanoDuration"), 10**10, "PT10S"),
    (connect("string", TIME + "ZonedTimestamp"), "2026-03-01T10:00:00.1Z", "2026-03-01T10:00:00.1Z"),
    (connect("string", TIME + "Interval"), "P1Y2M3DT4H5M6.78S", "P1Y2M3DT4H5M6.78S"),
    (connect("int", TIME + "Year"), 2026, 2026),
    (connect("int", CONNECT + "Date"), 0, "1970-01-01"),
    (connect("int", CONNECT + "Time"), 1000, "00:00:01"),
    (connect("long", CONNECT + "Timestamp"), 1500, "1970-01-01T00:00:01.500000Z"),
    (connect("bytes", CONNECT + "Decimal", scale="2"), b"\x03\x16", Decimal("7.90")),
    (connect("bytes", CONNECT + "Decimal", scale="-2"), b"\x80", Decimal("-1.28E+4")),
    (NUMBER, {"scale": 3, "value": b"\xff\x06"}, Decimal("-0.250")),
    (NUMBER, {"scale": 1, "value": (10**40 + 1).to_bytes(17, "big")}, Decimal(f"{10**39}.1")),
    (connect("bytes", DATA + "Bits", length="10"), b"\x02\x01", "0100000010"),
    (connect("string", DATA + "Json"), '{"a":[1.50]}', {"a": [Decimal("1.50")]}),
    (connect("string", DATA + "Json"), '"5"', '"5"'),
    ({"type": "bytes"}, b"\xff", "/w=="),
]


def avro_codec(folder: Path, kind: Any, **options: Any) -> tuple[Any, Any]:
    schema = record("Value", "a", optional("v", kind))
    (folder / "a.avsc").write_text(json.dumps(schema))
    return schema, opened(avro.esb_codecs()[0], folder, schema="a.avsc", framing="record", **options)


def test_each_type_has_an_example() -> None:
    assert CONNECT_TYPES.keys() <= {kind.get("connect.name") for kind, _, _ in VALUES}


@pytest.mark.parametrize(("kind", "sent", "meant"), VALUES)
def test_a_value_is_read_as_it_is_meant(tmp_path: Path, kind: Any, sent: Any, meant: Any) -> None:
    schema, codec = avro_codec(tmp_path, kind)
    body = avro_record(schema, {"v": sent})
    assert repr(codec.decode(body).tree) == repr({"v": meant})
    assert codec.encode({"v": meant}) == codec.encode({"v": sent}) == body
    assert codec.decode(codec.encode({"v": None})).tree == {"v": None}
    assert jsonschema_rs.is_valid(AvroSchema(schema).to_json_schema(), {"v": meant})
    in_json = json.loads(json.dumps(sent, default=lambda raw: base64.b64encode(raw).decode()))
    item = {"name": kind.get("connect.name"), "parameters": kind.get("connect.parameters")}
    assert repr(read_by_schema([in_json, None], {"type": "array", "items": item}, "body")) == repr([meant, None])


@pytest.mark.parametrize(("is_on", "value"), [(True, "1970-01-02"), (False, 1)])
def test_the_option_chooses_between_the_meaning_and_the_number(tmp_path: Path, is_on: bool, value: Any) -> None:
    _, codec = avro_codec(tmp_path, VALUES[0][0], connect_types=is_on)
    assert codec.decode(b"\2\2").tree == {"v": value}


def test_a_value_that_cannot_be_kept_is_refused_with_its_field(tmp_path: Path) -> None:
    schema, codec = avro_codec(tmp_path, connect("long", TIME + "Timestamp"))
    with pytest.raises(DecodeError, match=r"v: .* year is not between 1 and 9999"):
        codec.decode(avro_record(schema, {"v": 10**16}))
    for text in ("2026-03-01T10:00:00.0001", "2026-03-01T10:00:00Z", "soon"):
        with pytest.raises(EncodeError):
            codec.encode({"v": text})


def test_the_messages_of_the_protobuf_converter_are_single_values(tmp_path: Path) -> None:
    files = {
        "a.proto": """syntax = "proto3"; import "confluent/type/decimal.proto"; import "times.proto";
            message Value { confluent.type.Decimal price = 1; VariableScaleDecimal weight = 2; google.type.Date day = 3;
            google.type.TimeOfDay at = 4; message VariableScaleDecimal { int32 scale = 1; bytes value = 2; } }""",
        "times.proto": """syntax = "proto3"; package google.type;
            message Date { int32 year = 1; int32 month = 2; int32 day = 3; }
            message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }""",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    typed = opened(protobuf.esb_codecs()[0], tmp_path, schema="a.proto")
    plain = opened(protobuf.esb_codecs()[0], tmp_path, schema="a.proto", connect_types=False, binary="bytes")
    meant = {"price": Decimal("7.90"), "weight": Decimal("-0.25"), "day": "2026-03-01", "at": "10:00:01"}
    sent = {
        "price": {"value": b"\x03\x16", "precision": 3, "scale": 2},
        "weight": {"scale": 2, "value": b"\xe7"},
        "day": {"year": 2026, "month": 3, "day": 1},
        "at": {"hours": 10, "minutes": 0, "seconds": 1, "nanos": 0},
    }
    assert repr(typed.decode(plain.encode(sent)).tree) == repr(meant)
    assert plain.decode(typed.encode(meant)).tree == sent
    assert typed.decode(plain.encode({"day": {"month": 3}})).tree["day"] == {"year": 0, "month": 3, "day": 0}
    assert jsonschema_rs.is_valid(ProtoSchema(tmp_path / "a.proto").to_json_schema(), meant)
