"""A value that one format has read keeps its meaning in every other format, or is refused."""

import json
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats import avro, copybook, fixed, msgpack, yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support.open_codecs import csv_codec, json_codec, opened, xml_codec

from esb import EncodeError
from esb.expressions.library.time_functions import read_duration, read_timestamp
from esb.expressions.values import duration_from_ns, timestamp_from_ns

pytestmark = pytest.mark.slow

WORDS = st.sampled_from([*"<&\"',;\t\r\n\\ #ä€\x85\xa0\u2028\x1a", "007", "1e5", "1E-7,", "no", "null", "a"])
OFFSETS = st.integers(-720, 840).map(lambda minutes: timezone(timedelta(minutes=minutes)))
VALUES: dict[str, tuple[Any, st.SearchStrategy[Any]]] = {
    "text": ("a b", st.lists(WORDS, max_size=4).map("".join)),
    "int": (-7, st.integers(-(10**20), 10**20) | st.sampled_from([2**53 + 1, 2**63, -(2**63), 2**64])),
    "decimal": (
        Decimal("-10.50"),
        st.builds("{}E{}".format, st.integers(-999, 999) | st.integers(), st.integers(-12, 4)).map(Decimal),
    ),
    "bool": (True, st.booleans()),
    "timestamp": (
        timestamp_from_ns(0),
        st.integers(-(10**19), 10**19).map(timestamp_from_ns)
        | st.datetimes(datetime.min.replace(year=2), datetime.max.replace(year=9998), timezones=OFFSETS),
    ),
    "duration": (timedelta(seconds=90), st.integers(-(10**18), 10**18).map(duration_from_ns)),
}
"""For each kind: a value that must get through, and all values."""
FROM_TEXT: dict[str, Any] = {"timestamp": read_timestamp, "duration": read_duration, "bool": json.loads}
AVRO_TYPES = {
    "int": "long",
    "decimal": {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 8},
    "bool": "boolean",
    "timestamp": {"type": "long", "logicalType": "timestamp-micros"},
}
PICTURES = {"int": "S9(18)", "decimal": "S9(10)V9(8) COMP-3"}
PADDED = {"fixed", "copybook"}
"""Formats in which spaces at the end of a text are padding."""
NO_FORM = {"bool": {"copybook"}, "timestamp": {"copybook"}, "duration": {"copybook", "avro"}}


def codecs_for(kind: str, folder: Path) -> dict[str, Any]:
    """Every codec, for rows with the field `V` of this kind."""
    fields = [{"name": "V", "type": AVRO_TYPES.get(kind, "string")}]
    (folder / "r.avsc").write_text(json.dumps({"type": "record", "name": "R", "fields": fields}))
    (folder / "r.toml").write_text(
        f'[[field]]\nname = "V"\nwidth = 40\ntype = "{kind if kind in PICTURES else "text"}"'
    )
    (folder / "r.cpy").write_text(f"       01 R.\n          05 V PIC {PICTURES.get(kind, 'X(40)')}.\n")
    types = {"V": kind} if kind in ("int", "decimal", "bool") else {}
    return {
        "json": json_codec(),
        "json lines": json_codec(many=True),
        "xml": xml_codec(root="d", arrays=["d.rows"], types={"d.rows.V": kind} if types else {}),
        "csv": csv_codec(types=types),
        "csv with commas": csv_codec(types=types, delimiter=";", decimal=","),
        "yaml": opened(yaml.esb_codecs()[0]),
        "msgpack": opened(msgpack.esb_codecs()[0]),
        "avro": opened(avro.esb_codecs()[0], folder, schema="r.avsc"),
        "fixed": opened(fixed.esb_codecs()[0], folder, layout="r.toml"),
        "copybook": opened(copybook.esb_codecs()[0], folder, layout="r.cpy"),
    }


def through(codecs: dict[str, Any], value: Any) -> dict[str, Any]:
    """The value after writing and reading, for each format that writes it."""
    found = {}
    for name, codec in codecs.items():
        try:
            body = codec.encode({"rows": [{"V": value}]})
        except EncodeError:
            continue
        tree = codec.decode(body).tree
        rows = tree.get("d", tree)["rows"]
        assert len(rows) == 1, name
        found[name] = rows[0]["V"]
    return found


def meaning(kind: str, value: Any, formats: set[str]) -> Any:
    if not isinstance(value, str):
        return value
    return FROM_TEXT.get(kind, str)(value.rstrip(" ") if formats & PADDED else value)


@pytest.mark.parametrize("examples", [15, pytest.param(60, marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", VALUES)
def test_a_value_keeps_its_meaning_in_every_pair_of_formats_or_is_refused(
    kind: str, examples: int, tmp_path: Path
) -> None:
    codecs, (usual, values) = codecs_for(kind, tmp_path), VALUES[kind]
    assert set(codecs) - set(through(codecs, usual)) <= NO_FORM.get(kind, set())

    @settings(max_examples=examples, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    @given(values)
    def check(value: Any) -> None:
        for first, read in through(codecs, value).items():
            for second, again in through(codecs, read).items():
                assert meaning(kind, again, {first, second}) == meaning(kind, value, {first, second}), (first, second)

    check()
