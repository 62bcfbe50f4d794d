"""The times of HL7, `YYYY[MM[DD[HH[MM[SS[.SSSS]]]]]][+ZZZZ]`, as functions of expressions."""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

from esb_plugins.formats.hl7.trees import MESSAGES, listed

from esb import ExpressionError, MissingField, note_changed_day, shown

_OFFSET: Final = r"(Z|[+-](?:[01][0-9]|2[0-3])(?::?[0-5][0-9])?)"
_HL7_TIME: Final = re.compile(rf"([0-9]{{4}}(?:[0-9]{{2}}){{0,5}})(?:(?<=[0-9]{{14}})\.([0-9]{{1,9}}))?{_OFFSET}?")
_ISO_TIME: Final = re.compile(
    rf"(\d{{4}}(?:-\d\d(?:-\d\d(?:[T ]\d\d(?::\d\d(?::\d\d)?)?)?)?)?)(?:(?<=:\d\d:\d\d)\.(\d{{1,9}}))?{_OFFSET}?",
    re.ASCII,
)
_DIGITS: Final = {"year": 4, "month": 6, "day": 8, "hour": 10, "minute": 12, "second": 14}
_DAY_DIGITS: Final = _DIGITS["day"]


class Time(NamedTuple):
    """A parsed HL7 timestamp, which keeps its written digits, from the year on, and so its precision."""

    digits: str
    fraction: str
    offset: timezone | None

    @property
    def clock(self) -> datetime:
        """The timestamp as a datetime without an offset.

        It is the beginning of the year, day or other period that the digits name. Raises ValueError.
        """
        digits = self.digits + "0101000000"[len(self.digits) - 4 :]
        month, day, hour, minute, second = (int(digits[at : at + 2]) for at in range(4, 14, 2))
        return datetime(int(digits[:4]), month, day, hour, minute, second, int(self.fraction[:6].ljust(6, "0")))


def _parse(value: Any, function: str, pattern: re.Pattern[str] = _HL7_TIME) -> Time:
    """Parses the time in a field.

    Raises MissingField for an empty field, and ExpressionError for any other value that is not a time.
    """
    text = _first_text(value)
    if text in (None, "", '""'):
        raise MissingField(f"{function}: the time is empty")
    if not isinstance(text, str):
        raise ExpressionError(f"{function} takes a time as a string", code="M254")
    if found := pattern.fullmatch(text.strip()):
        time = Time(re.sub("[^0-9]", "", found[1]), found[2] or "", _offset(found[3]) if found[3] else None)
        with suppress(ValueError):
            if time.clock:
                return time
    example = "202603010830-0600" if pattern is _HL7_TIME else "2026-03-01T08:30:00-06:00"
    raise ExpressionError(f"{function}: {shown(text)} is not a time such as {example}", code="M259")


def _first_text(value: Any) -> Any:
    """The first component of the first repetition. Before version 2.6 a time can have a second component."""
    while isinstance(value, (Mapping, list)):
        value = value.get("1") if isinstance(value, Mapping) else next(iter(value), None)
    return value


def _offset(text: str) -> timezone:
    digits = text[1:].replace(":", "").ljust(4, "0")
    size = timedelta(hours=int(digits[:2]), minutes=int(digits[2:]))
    return _fixed(-size if text[0] == "-" else size)


def _fixed(offset: timedelta) -> timezone:
    """Returns a time zone with this UTC offset, in whole minutes.

    It has a name, so that zero is not the object `UTC`, which stands for a time without an offset of its own.
    """
    return timezone(timedelta(minutes=offset // timedelta(minutes=1)), "")


def _named_zone(name: Any, function: str) -> tzinfo:
    try:
        return _offset(name) if re.fullmatch(_OFFSET, name) else ZoneInfo(name)
    except KeyError, ValueError, OSError, TypeError:
        message = f"{function}: {shown(name)} is not a time zone. Write for example Europe/Berlin or +02:00"
        raise ExpressionError(message, code="M259") from None


def _zone(scope: Mapping[str, Any], given: Any, function: str, *, is_day: bool = False) -> tzinfo:
    """The zone of a time without an offset: the given one, or the offset of a given time or of MSH-7, or the bus's. A
    day takes no offset of another time: in the zone of the bus its beginning could then lie in the day before."""
    sent = _first_text(_time_of_message(scope) if given is None else given)
    found = _HL7_TIME.fullmatch(str(sent).strip())
    if given is not None and sent and not found:
        return _named_zone(sent, function)
    return _offset(found[3]) if found and found[3] and not is_day else _bus_zone(scope)


def _bus_zone(scope: Mapping[str, Any]) -> tzinfo:
    return getattr(scope, "zone", UTC)


def _time_of_message(scope: Mapping[str, Any]) -> Any:
    """Returns MSH-7 of the message that the expression reads, or None. After a map it comes from the received bytes."""
    body = scope.get("body")
    raw = scope.get("raw")
    first = listed(body.get(MESSAGES))[:1] if isinstance(body, Mapping) else []
    for message in (scope.get("item"), body, *first):
        if isinstance(message, Mapping) and isinstance(message.get("MSH"), Mapping):
            return message["MSH"].get("7")
    if isinstance(raw, bytes) and raw.startswith(b"MSH|"):
        return b"".join(raw[:1000].splitlines()[0].split(b"|")[6:7]).partition(b"^")[0].decode("latin-1")
    return None


def _moment(time: Time, zone: tzinfo, function: str) -> datetime:
    """The time with a fixed offset. Raises ExpressionError for a time of day in the hour in which the clocks change."""
    local = time.clock.replace(tzinfo=zone)
    offset = local.utcoffset() or timedelta(0)
    if len(time.digits) > _DAY_DIGITS and local.replace(fold=1).utcoffset() != offset:
        reason = f"has no offset, and occurs twice or never in {zone}, because the clocks change"
        raise ExpressionError(
            f'{function}: {shown(time.digits)} {reason}. Give the function an offset such as "+01:00"', code="M259"
        )
    return local.replace(tzinfo=_fixed(offset))


def _wants_scope(function: Callable[..., Any]) -> Callable[..., Any]:
    function.wants_scope = True  # type: ignore[attr-defined]
    return function


@_wants_scope
def hl7_time(scope: Mapping[str, Any], value: Any, zone: Any = None) -> datetime:
    """`hl7Time(body.OBR.7)`: the timestamp at which a time of any precision begins."""
    time = _parse(value, "hl7Time")
    is_day = len(time.digits) <= _DAY_DIGITS
    return _moment(time, time.offset or _zone(scope, zone, "hl7Time", is_day=is_day), "hl7Time")


@_wants_scope
def hl7_iso_time(scope: Mapping[str, Any], value: Any, zone: Any = None) -> str:
    """`hl7IsoTime(body.PID.7)`: converts a time of HL7 to ISO 8601. A year, a month or a day keeps its precision. A
    time of day gets seconds and an offset.
    """
    time = _parse(value, "hl7IsoTime")
    if len(time.digits) <= _DAY_DIGITS:
        return "-".join(filter(None, (time.digits[:4], time.digits[4:6], time.digits[6:])))
    whole = _moment(time, time.offset or _zone(scope, zone, "hl7IsoTime"), "hl7IsoTime").isoformat(timespec="seconds")
    return f"{whole[:19]}{'.' if time.fraction else ''}{time.fraction}{whole[19:]}"


@_wants_scope
def format_hl7_time(scope: Mapping[str, Any], value: Any, precision: Any = None) -> str:
    """`formatHl7Time(t, "minute")`: a timestamp, or a text of ISO 8601, as HL7 writes it. A text keeps its offset,
    and a timestamp has that of the bus. Without `precision` it keeps its own."""
    if precision is not None and precision not in tuple(_DIGITS):
        raise ExpressionError(f"formatHl7Time: the precision must be one of {', '.join(_DIGITS)}", code="M259")
    if isinstance(value, datetime):
        value = value.astimezone(_bus_zone(scope)) if value.tzinfo is UTC else value
    time = _parse(value.isoformat() if isinstance(value, date) else value, "formatHl7Time", _ISO_TIME)
    digits = time.digits[: _DIGITS.get(precision)]
    fraction = time.fraction[:4].rstrip("0") if isinstance(value, date) else time.fraction[:4]
    has_offset = time.offset is not None and len(digits) > _DAY_DIGITS
    if isinstance(value, datetime) and not has_offset:
        note_changed_day(value, value.tzinfo)
    offset = f"{time.clock.replace(tzinfo=time.offset):%z}" if has_offset else ""
    return f"{digits}.{fraction}{offset}" if fraction and precision is None else f"{digits}{offset}"
