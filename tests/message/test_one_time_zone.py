"""A time without an offset is in the zone of the bus: in each format that spells times itself, in names and in `today`."""

import json
from datetime import datetime
from pathlib import Path

import pytest
from support.small_configs import registry
from support.written_bodies import route_config

from esb.clock import VirtualClock
from esb.testing.harness import open_harness

BERLIN = '[bus]\ntime_zone = "Europe/Berlin"\n'
LOCAL, IN_UTC = "2026-07-03T00:30:00", "2026-07-02T22:30:00Z"
AVRO = {
    "type": "record",
    "name": "r",
    "fields": [{"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}],
}
FILES = {
    "contracts/r.avsc": json.dumps(AVRO),
    "contracts/r.proto": """syntax = "proto3"; import "google/protobuf/timestamp.proto";
message R { google.protobuf.Timestamp at = 1; }""",
}
FORMATS = {
    **dict.fromkeys(("json", "yaml", "msgpack", "form"), ("", "", "body.at")),
    **dict.fromkeys(("jsonl", "csv", "xlsx"), ("", "", "body.rows[0].at")),
    "xml": ("", ', root = "r"', "body.r.at"),
    "avro": (', schema = "contracts/r.avsc"', "", "body.rows[0].at"),
    "protobuf": (', schema = "contracts/r.proto"', "", "body.at"),
}
"""The options of both steps, those of the write alone, and the field that is read again."""
OF_OTHER_SPELLING = {"text", "fixed", "copybook", "hl7", "astm", "edifact", "x12", "json_schema", "zip"}
"""A layout or an expression spells their times, or they are JSON."""


def test_each_format_is_tried() -> None:
    assert {*FORMATS, *OF_OTHER_SPELLING} == {one.name for one in registry().components.values() if one.kind == "codec"}


@pytest.mark.parametrize("name", FORMATS)
async def test_a_time_is_the_same_moment_after_each_format(name: str) -> None:
    both, of_write, field = FORMATS[name]
    steps = f"""{{ read = "json" }}, {{ set."body.at" = 'timestamp(body.at)' }}, {{ write = "{name}"{both}{of_write} }},
{{ read = "{name}"{both} }}, {{ set.body = '{{"is": timestamp({field}) == timestamp("{IN_UTC}")}}' }}, {{ write = "json" }}"""
    async with open_harness(route_config(steps, BERLIN), files=FILES) as bus:
        for time in (LOCAL, IN_UTC):
            await bus.send("r", json.dumps({"at": time}))
        await bus.settled()
        assert bus.targets["out"].bodies == [b'{"is":true}'] * 2


@pytest.mark.parametrize("day", ["today", "plainDate(now)", "plainDate(body.local)", "formatDate(body.utc, '%F')"])
async def test_a_file_is_named_by_the_day_of_the_bus(day: str, tmp_path: Path) -> None:
    config = f"""esb = 2\n{BERLIN}[defaults]\nowner = "o"\n[target.out]\nfile = "{tmp_path}"\nname = "{{{day}}}.json"
[route.r]\nfrom = {{ memory = "in" }}\ndo = [{{ read = "json" }}]\nto = ["out"]"""
    async with open_harness(
        config, clock=VirtualClock(datetime.fromisoformat(IN_UTC).timestamp()), real=["out"]
    ) as bus:
        await bus.send("r", json.dumps({"local": LOCAL, "utc": IN_UTC}))
        await bus.settled()
    assert [file.name for file in tmp_path.glob("*.json")] == ["2026-07-03.json"]
