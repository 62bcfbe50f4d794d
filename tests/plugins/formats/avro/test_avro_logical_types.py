"""A logical type of Avro is read as it was written, or refused."""

import json
import struct
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.avro import esb_codecs
from support.open_codecs import opened

from esb import EncodeError
from esb.expressions import Environment

[AVRO] = esb_codecs()
DURATION = {"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"}
UUID = {"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"}
DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 2, "scale": 1}


def long(logical: str) -> dict[str, str]:
    return {"type": "long", "logicalType": logical}


def codec_of(folder: Path, kind: Any, *more: Any, **options: Any) -> Any:
    schema = {"type": "record", "name": "R", "fields": [{"name": "a", "type": kind}, *more]}
    (folder / "a.avsc").write_text(json.dumps(schema))
    return opened(AVRO, folder, schema="a.avsc", **options)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (long("timestamp-nanos"), "2026-03-01T10:00:00.123456789Z"),
        (long("timestamp-nanos"), "1969-12-31T23:59:59.000000001Z"),
        (long("timestamp-nanos"), "2026-03-01T10:00:00Z"),
        (long("local-timestamp-nanos"), "2026-03-01T10:00:00.123456789"),
        (DURATION, {"months": 1, "days": 2, "milliseconds": 3}),
        (UUID, "123e4567-e89b-12d3-a456-426614174000"),
        ("float", Decimal("0.1")),
        ("float", Decimal("12345.67")),
    ],
)
def test_a_value_comes_back_as_it_was_written(tmp_path: Path, kind: Any, value: Any) -> None:
    for outer, row in ((kind, {"a": value}), ({"type": "array", "items": ["null", kind]}, {"a": [value, None]})):
        codec = codec_of(tmp_path, outer)
        for reader in (codec, opened(AVRO)):
            [part] = reader.parts([codec.encode([row])], "rows")
            assert part.tree == reader.decode_part(part.raw).tree == row
        single = codec_of(tmp_path, outer, framing="record")
        assert single.decode(single.encode(row)).tree == row


def test_the_bytes_are_those_of_the_specification(tmp_path: Path) -> None:
    codec = codec_of(tmp_path, DURATION, framing="record")
    assert codec.encode({"a": {"months": 1, "days": 2, "milliseconds": 3}}) == struct.pack("<III", 1, 2, 3)
    assert codec.encode({"a": timedelta(days=32, seconds=1)}) == struct.pack("<III", 0, 32, 1000)
    moment = Environment().compile('timestamp("1970-01-01T00:00:00.000000001Z")').evaluate({})
    assert codec_of(tmp_path, long("timestamp-nanos"), framing="record").encode({"a": moment}) == b"\x02"


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (long("timestamp-micros"), "2026-03-01T10:00:00.123456789Z"),
        (long("timestamp-nanos"), "2026-03-01T10:00:00.1234567891Z"),
        (long("local-timestamp-millis"), "2026-03-01 19.30"),
        (long("time-micros"), "10:00:00+02:00"),
        (long("time-micros"), "19.30"),
        (DURATION, {"months": 1, "years": 1}),
        (DURATION, timedelta(seconds=-1)),
        (UUID, "4711"),
        ({"type": "string", "logicalType": "uuid"}, "4711"),
        ("float", Decimal("1e39")),
    ],
)
def test_a_value_that_would_change_is_refused(tmp_path: Path, kind: Any, value: Any) -> None:
    with pytest.raises(EncodeError) as caught:
        codec_of(tmp_path, kind, framing="record").encode({"a": value})
    assert caught.value.place == "body.a"


def test_a_decimal_with_more_digits_than_declared_is_not_rounded(tmp_path: Path) -> None:
    assert codec_of(tmp_path, DECIMAL, framing="record").decode(b"\x02\x7b").tree == {"a": Decimal("12.3")}


def test_a_default_has_the_form_of_its_type(tmp_path: Path) -> None:
    old = codec_of(tmp_path, "float").encode([{"a": 1}])
    day = {"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1}
    codec = codec_of(tmp_path, "double", day, {"name": "sum", "type": DECIMAL, "default": "\u0005"})
    for body in (old, codec.encode([{"a": 1}])):
        assert codec.decode(body).tree == {"rows": [{"a": 1, "day": "1970-01-02", "sum": Decimal("0.5")}]}
