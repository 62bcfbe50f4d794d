"""Every format writes a day as that day."""

import json
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from support.days import configure

from esb.clock import SystemClock
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices
from esb.plugin.registry import load_plugins

DAY, ISO, DIGITS = date(2026, 12, 24), "2026-12-24", "20261224"
MIDNIGHT = "2026-12-23T23:00:00Z"
AVRO_TYPES = {
    "a": ["null", {"type": "int", "logicalType": "date"}],
    "b": "string",
    "c": {"type": "long", "logicalType": "timestamp-millis"},
}
FILES = {
    "a.avsc": json.dumps(
        {"type": "record", "name": "R", "fields": [{"name": n, "type": t} for n, t in AVRO_TYPES.items()]}
    ),
    "a.proto": 'syntax = "proto3"; import "google/protobuf/timestamp.proto";'
    "message R { message Date { int32 year = 1; int32 month = 2; int32 day = 3; } "
    "Date a = 1; string b = 2; google.protobuf.Timestamp c = 3; }",
    "a.toml": 'field = [{ name = "a", width = 10 }, { name = "b", width = 8 }, { name = "c", width = 8, type = "int" }]',
    "a.cpy": "       01 R.\n           05 A PIC X(10).\n           05 B PIC X(8).\n           05 C PIC 9(8).\n",
}
THREE = dict.fromkeys("abc", DAY)
HEADS = {"sender": "A", "recipient": "B", "date": DAY, "time": "0000"}
CASES: dict[str, tuple[dict[str, Any], Any, list[str]]] = {
    **{name: ({}, {"a": DAY}, [ISO]) for name in ("json", "jsonl", "xml", "yaml", "msgpack", "form", "csv", "xlsx")},
    "text": ({}, {"text": DAY}, [ISO]),
    "avro": ({"schema": "maps/a.avsc"}, THREE, [f"'a': '{ISO}', 'b': '{ISO}', 'c': '{MIDNIGHT}'"]),
    "protobuf": ({"schema": "maps/a.proto"}, THREE, ["'year': 2026, 'month': 12, 'day': 24", f"'{ISO}'", MIDNIGHT]),
    "fixed": ({"layout": "maps/a.toml"}, {"rows": [THREE]}, [f"'a': '{ISO}', 'b': '{DIGITS}', 'c': {DIGITS}"]),
    "copybook": (
        {"layout": "maps/a.cpy"},
        {"rows": [dict.fromkeys("ABC", DAY)]},
        [f"'{ISO}'", f"'{DIGITS}'", f": {DIGITS}"],
    ),
    "hl7": ({}, {"MSH": {"7": DAY, "9": "ADT", "10": "1"}}, [f"'{DIGITS}'"]),
    "astm": ({}, {"H": {"14": DAY}}, [f"'{DIGITS}'"]),
    "edifact": (
        {},
        {"type": "ORDERS", "version": "D", "release": "96A", "interchange": HEADS, "segments": [["DTM", ["137", DAY]]]},
        [f"'{DIGITS}'", "'261224'"],
    ),
    "x12": (
        {},
        {"type": "810", "group": {"version": "004010"}, "interchange": HEADS, "segments": [["BIG", DAY]]},
        [f"'{DIGITS}'", "'261224'"],
    ),
}
"""For each format: its options, a tree with days, and parts of the tree that is read from the written bytes."""
WITHOUT_DAYS = {"json_schema", "zip"}
"""The first is only read, and the values of the second are whole files."""


@pytest.fixture(scope="module")
def services(tmp_path_factory: pytest.TempPathFactory) -> BusServices:
    folder: Path = tmp_path_factory.mktemp("days")
    (folder / "maps").mkdir()
    for name, text in FILES.items():
        (folder / "maps" / name).write_text(text)
    configure(folder, '{ write = "json" }')
    registry = load_plugins()
    return BusServices(load(folder / "routes.toml", registry), registry, SystemClock())


@pytest.mark.parametrize("name", sorted(set(load_plugins().names("codec")) - WITHOUT_DAYS))
async def test_a_format_writes_a_day(services: BusServices, name: str) -> None:
    options, tree, parts = CASES[name]
    codec = services.codec(name, options)
    read = repr(codec.decode(codec.encode(tree, None)).tree)
    assert [part for part in parts if part not in read] == [], read
    assert "T00:00" not in read
