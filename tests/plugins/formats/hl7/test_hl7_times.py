"""The times of HL7: six precisions, fractions and offsets, read and written."""

from datetime import UTC, date, datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options, esb_functions

from esb import ExpressionError, Headers, Message
from esb.expressions import Environment
from esb.message.message import MessageScope

CODEC = Hl7Codec(Options())
ZONE = ZoneInfo("America/Chicago")


def value(text: str, time: str = "", sent: str = "20260301", **fields: Any) -> Any:
    raw = f"MSH|^~\\&|||||{sent}\rOBR|{time}\r".encode()
    now = datetime(2026, 3, 1, 14, 30, 15, 250000, UTC).timestamp()
    message = Message(uid="1", route="r", accepted_at=now, body=CODEC.decode(raw).tree, raw=raw, headers=Headers())
    scope = MessageScope(message.with_(**fields), {}, ZONE)
    return Environment(esb_functions(), zone=ZONE).compile(text.replace("TIME", 'hl7(body, "OBR-1")')).evaluate(scope)


@pytest.mark.parametrize(
    ("time", "moment", "iso"),
    [
        ("2026", "2026-01-01T00:00:00-06:00", "2026"),
        ("202607", "2026-07-01T00:00:00-05:00", "2026-07"),
        ("20260301+0100", "2026-03-01T00:00:00+01:00", "2026-03-01"),
        ("2026030114", "2026-03-01T14:00:00-06:00", ""),
        ("202603010830", "2026-03-01T08:30:00-06:00", ""),
        ("20260301083015-0330", "2026-03-01T08:30:15-03:30", ""),
        ("20260301083015.8211+0217", "2026-03-01T08:30:15.821100+02:17", "2026-03-01T08:30:15.8211+02:17"),
        ("20260301083015+0000", "2026-03-01T08:30:15+00:00", ""),
        ("20190924143134^YYYYMMDDHHMMSS", "2019-09-24T14:31:34-05:00", ""),
    ],
)
def test_a_time_of_any_precision_is_read_with_its_offset(time: str, moment: str, iso: str) -> None:
    assert value('hl7Time(body.OBR[0]["1"])', time) == datetime.fromisoformat(moment)
    assert value('hl7IsoTime(body.OBR[0]["1"])', time) == (iso or moment)


@pytest.mark.parametrize(
    ("text", "sent", "offset"),
    [
        ("TIME", "202603010900+0300", "+03:00"),
        ("TIME", "202603010900", "-06:00"),
        ("TIME", "", "-06:00"),
        ("TIME, 'Europe/Berlin'", "202603010900+0300", "+01:00"),
        ("TIME, '+05:30'", "", "+05:30"),
        ("TIME, '2026+0200'", "", "+02:00"),
    ],
)
def test_a_time_without_an_offset_has_that_of_msh_7_or_else_of_the_bus(text: str, sent: str, offset: str) -> None:
    assert value(f"hl7IsoTime({text})", "202603010830", sent) == f"2026-03-01T08:30:00{offset}"


def test_the_offset_of_msh_7_applies_after_a_map_too() -> None:
    assert value("hl7IsoTime(body.t)", sent="2026+0300", body={"t": "2026030108"}) == "2026-03-01T08:00:00+03:00"


@pytest.mark.parametrize(
    "time", ["20260", "20260230", "202603012400", "201506301532.123", "2026-03-01", "2026+2500", "202611010130", "0000"]
)
def test_a_text_that_is_not_one_moment_is_refused(time: str) -> None:
    with pytest.raises(ExpressionError) as refused:
        value("hl7Time(TIME)", time)
    assert refused.value.code == "M259"


@pytest.mark.parametrize("time", ["", '""'])
def test_an_empty_time_is_a_missing_field(time: str) -> None:
    assert value("default(hl7IsoTime(TIME), 'none')", time) == "none"


@pytest.mark.parametrize(
    ("arguments", "written"),
    [
        ("now", "20260301083015.25-0600"),
        ("now, 'second'", "20260301083015-0600"),
        ("now, 'minute'", "202603010830-0600"),
        ("now, 'hour'", "2026030108-0600"),
        ("now, 'day'", "20260301"),
        ("now, 'month'", "202603"),
        ("now, 'year'", "2026"),
        ("'1980-02'", "198002"),
        ("'1980-02-29', 'second'", "19800229"),
        ("'2026-03-01T08:30Z'", "202603010830+0000"),
        ("'2026-03-01T08:30:15.123456+10:00'", "20260301083015.1234+1000"),
        ("'2026-03-01T08:30:15'", "20260301083015"),
        ("hl7Time('20280808092805+0000')", "20280808042805-0500"),
        ("hl7Time('20280808092805-0330')", "20280808075805-0500"),
        ("hl7IsoTime('20280808092805-0330')", "20280808092805-0330"),
    ],
)
def test_a_time_is_written_with_a_precision_and_with_the_offset_of_its_text_or_of_the_bus(
    arguments: str, written: str
) -> None:
    assert value(f"formatHl7Time({arguments})") == written


@pytest.mark.parametrize("sent", ["202607010900-0500", "202607010900+1300", "202607010900-1000"])
@pytest.mark.parametrize("more", ["", ", body.MSH['7']"])
def test_a_day_stays_that_day_with_any_offset_of_msh_7(sent: str, more: str) -> None:
    assert value(f"plainDate(hl7Time(TIME{more}))", "19800229", sent) == date(1980, 2, 29)
