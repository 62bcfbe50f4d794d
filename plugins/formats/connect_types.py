"""The semantic types of Kafka Connect and Debezium: numbers and bytes that mean a date, a time or a decimal.

Each has a function that reads the value as it is sent, and one that gives it back. Both raise ValueError or TypeError.
Types that are sent as readable texts or plain numbers, such as `ZonedTimestamp` and `Year`, need neither.
"""

import base64
import re
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final

import msgspec

from esb import read_moment, spell_moment

Parameters = Mapping[str, Any]
DECIMAL: Final = "org.apache.kafka.connect.data.Decimal"
VARIABLE_DECIMAL: Final = "io.debezium.data.VariableScaleDecimal"
JSON: Final = "io.debezium.data.Json"
_NONE: Final[Parameters] = {}
_NANOS_PER_S: Final = 10**9
_MAX_DECIMAL_BYTES: Final = 1000
_MAX_SCALE: Final = 20_000
_MAX_PADDED_BITS: Final = 10_000
"""A column without a limit has the largest whole number as its length."""
_EPOCH: Final = datetime(1970, 1, 1)
_INFINITE_DAYS: Final = {-2147472692: "infinity", -2147472691: "-infinity", -622191234: "infinity"}
_INFINITE_TICKS: Final = {
    9223372036825200000: "infinity",
    -9223372036832400000: "-infinity",
    2**63 - 1: "infinity",
    -(2**63): "-infinity",
}
"""The numbers for the infinities of PostgreSQL. They differ between versions, and between a snapshot and the log."""
_CLOCK: Final = re.compile(r"(-?)([0-9]{2,7}):([0-5][0-9]):([0-5][0-9])(?:\.([0-9]{1,9}))?")
_SECONDS: Final = re.compile(r"PT(-?[0-9]{1,15}(?:\.[0-9]{1,9})?)S")
_MOMENT: Final = re.compile(r"[0-9-]{10}[T ][0-9:]{8}(?:\.([0-9]{1,9}))?(Z|[-+][0-9:]{5})?")
_read_json_text: Final = msgspec.json.Decoder(float_hook=Decimal).decode
_write_json_text: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str).encode


def _whole(value: Any) -> int:
    if type(value) is not int:
        raise TypeError("it is not an integer")
    return value


def _as_bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else base64.b64decode(value, validate=True)


def _fraction(nanos: int) -> str:
    """Formats nanoseconds as the fraction of a second, with 6 or 9 digits behind the point; "" for 0."""
    return f".{nanos:09}".removesuffix("000") if nanos else ""


def _to_ticks(nanos: int, unit: int) -> int:
    """Converts nanoseconds to ticks of `unit` nanoseconds. Raises ValueError if there is a remainder."""
    if nanos % unit:
        raise ValueError("it is finer than its type")
    return nanos // unit


def _match(pattern: re.Pattern[str], value: Any) -> re.Match[str]:
    if (found := pattern.fullmatch(value)) is None:
        raise ValueError("it has another form")
    return found


def _after_epoch(**time: int) -> datetime:
    try:
        return _EPOCH + timedelta(**time)
    except OverflowError:
        raise ValueError("its year is not between 1 and 9999") from None


def _number_of(text: Any, infinities: Mapping[int, str]) -> int | None:
    """Returns the number that stands for the text "infinity" or "-infinity"; None for any other text."""
    return next((number for number, name in infinities.items() if name == text), None)


def _read_date(days: Any, _: Parameters) -> str:
    return _INFINITE_DAYS.get(_whole(days)) or _after_epoch(days=days).date().isoformat()


def _write_date(value: Any, _: Parameters) -> int:
    day = value.isoformat() if type(value) is date else value
    return _number_of(day, _INFINITE_DAYS) or (date.fromisoformat(day) - _EPOCH.date()).days


def _read_timestamp(unit: int, zone: str, ticks: Any, _: Parameters) -> str:
    if _whole(ticks) in _INFINITE_TICKS:
        return _INFINITE_TICKS[ticks]
    seconds, nanos = divmod(ticks * unit, _NANOS_PER_S)
    return f"{_after_epoch(seconds=seconds).isoformat()}{_fraction(nanos)}{zone}"


def _write_timestamp(unit: int, zone: str, value: Any, _: Parameters) -> int:
    text = spell_moment(value) if isinstance(value, datetime) else value
    if infinite := _number_of(text, _INFINITE_TICKS):
        return infinite
    digits, offset = _match(_MOMENT, text).groups("")
    if bool(offset) != bool(zone):
        raise ValueError("it has an offset" if offset else "it has no offset")
    moment = read_moment(text).replace(microsecond=0)
    seconds = (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH.replace(tzinfo=UTC)) // timedelta(seconds=1)
    return _to_ticks(seconds * _NANOS_PER_S + int(digits.ljust(9, "0")), unit)


def read_time(unit: int, ticks: Any, _: Parameters = _NONE) -> str:
    """Formats ticks of `unit` nanoseconds as a time, such as 12:30:00.

    PostgreSQL has 24:00:00, and MySQL -838:59:59.
    """
    seconds, nanos = divmod(abs(_whole(ticks)) * unit, _NANOS_PER_S)
    return f"{'-' if ticks < 0 else ''}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{_fraction(nanos)}"


def write_time(unit: int, value: Any, _: Parameters = _NONE) -> int:
    """Converts a time such as 12:30:00.5 to ticks of `unit` nanoseconds. Raises ValueError."""
    sign, hours, minutes, seconds, digits = _match(_CLOCK, value).groups("")
    nanos = (int(hours) * 3600 + int(minutes) * 60 + int(seconds)) * _NANOS_PER_S + int(digits.ljust(9, "0"))
    return _to_ticks(-nanos if sign else nanos, unit)


def _read_duration(unit: int, ticks: Any, _: Parameters) -> str:
    """Formats ticks of `unit` nanoseconds as an ISO duration, such as PT1.5S. Before version 0.10 Debezium sent the
    ticks as a double.
    """
    nanos = round(ticks * unit) if isinstance(ticks, (float, Decimal)) else _whole(ticks) * unit
    seconds, rest = divmod(abs(nanos), _NANOS_PER_S)
    return f"PT{'-' if nanos < 0 else ''}{seconds}{_fraction(rest).rstrip('0')}S"


def _write_duration(unit: int, value: Any, _: Parameters) -> int:
    return _to_ticks(int(Decimal(_match(_SECONDS, value)[1]) * _NANOS_PER_S), unit)


def read_decimal(value: Any, parameters: Parameters) -> Any:
    """A number from its digits in two's complement. With `decimal.format = NUMERIC` JSON has the number itself."""
    if type(value) in (int, Decimal):
        return value
    digits = _as_bytes(value)
    scale = int(parameters.get("scale", 0))
    if len(digits) > _MAX_DECIMAL_BYTES or abs(scale) > _MAX_SCALE:
        raise ValueError("it has too many digits")
    return Decimal(f"{int.from_bytes(digits, 'big', signed=True)}e{-scale}")


def _write_decimal(value: Any, parameters: Parameters) -> bytes:
    if type(value) not in (int, Decimal) or not Decimal(value).is_finite():
        raise TypeError("it is no number")
    scale = int(parameters.get("scale", 0))
    if max(abs(Decimal(value).adjusted()), abs(scale)) > _MAX_SCALE:
        raise ValueError("it has too many digits")
    numerator, denominator = value.as_integer_ratio()
    digits, rest = divmod(numerator * 10 ** max(scale, 0), denominator * 10 ** max(-scale, 0))
    if rest:
        raise ValueError(f"it has more than {scale} decimal places")
    return int(digits).to_bytes(max(digits, ~digits).bit_length() // 8 + 1, "big", signed=True)


def _read_variable_decimal(value: Any, _: Parameters) -> Any:
    if not isinstance(value, Mapping) or set(value) != {"scale", "value"}:
        raise TypeError("it is no object of scale and value")
    return read_decimal(_as_bytes(value["value"]), value)


def write_variable_decimal(value: Any, _: Parameters = _NONE) -> dict[str, Any]:
    """Converts a number to the fields `scale` and `value` of Debezium's `VariableScaleDecimal`."""
    exponent = value.as_tuple().exponent if type(value) is Decimal and value.is_finite() else 0
    scale = max(-int(exponent), 0)
    return {"scale": scale, "value": _write_decimal(value, {"scale": scale})}


def _read_bits(value: Any, parameters: Parameters) -> str:
    length = int(parameters.get("length", 0))
    return f"{int.from_bytes(_as_bytes(value), 'little'):b}".zfill(length if length <= _MAX_PADDED_BITS else 0)


def _write_bits(value: Any, _: Parameters) -> bytes:
    if not isinstance(value, str) or value.strip("01"):
        raise ValueError("it is not a string of 0 and 1")
    return int(value, 2).to_bytes((len(value) + 7) // 8, "little")


def _read_json(text: Any, _: Parameters) -> Any:
    """Parses the text of a JSON column. Invalid JSON stays as it was sent. So does a JSON string or null: unwrapped, it
    could not be told from a document or from NULL.
    """
    try:
        value = _read_json_text(text)
    except msgspec.DecodeError, RecursionError:  # the placeholder of a value that was not sent
        return text
    return text if value is None or isinstance(value, str) else value


def _write_json(value: Any, _: Parameters) -> Any:
    return value if value is None or isinstance(value, str) else _write_json_text(value).decode()


class ConnectType(msgspec.Struct, frozen=True):
    """The functions that convert one type of Kafka Connect between its sent form and its form in a tree.

    `write` is not needed for a value whose class is one of `sent_as`.
    """

    read: Callable[[Any, Parameters], Any]
    write: Callable[[Any, Parameters], Any]
    sent_as: tuple[type, ...] = (int,)

    @classmethod
    def of_ticks(cls, read: Callable[..., Any], write: Callable[..., Any], *settings: Any) -> ConnectType:
        """Makes the converters for a time type of Kafka Connect that is sent as a count of units (ticks).

        Both functions get `settings`, such as the unit of a tick, as their first arguments.
        """
        return cls(partial(read, *settings), partial(write, *settings))


_UNITS: Final = frozendict({"": 1_000_000, "Micro": 1000, "Nano": 1})
CONNECT_TYPES: Final[Mapping[str, ConnectType]] = {
    "org.apache.kafka.connect.data.Date": ConnectType(_read_date, _write_date),
    "org.apache.kafka.connect.data.Time": ConnectType.of_ticks(read_time, write_time, _UNITS[""]),
    "org.apache.kafka.connect.data.Timestamp": ConnectType.of_ticks(_read_timestamp, _write_timestamp, _UNITS[""], "Z"),
    DECIMAL: ConnectType(read_decimal, _write_decimal, (bytes,)),
    "io.debezium.time.Date": ConnectType(_read_date, _write_date),
    **{
        f"io.debezium.time.{prefix}{name}": ConnectType.of_ticks(read, write, unit, *more)
        for prefix, unit in _UNITS.items()
        for name, read, write, *more in (
            ("Time", read_time, write_time),
            ("Timestamp", _read_timestamp, _write_timestamp, ""),
            ("Duration", _read_duration, _write_duration),
        )
        if prefix or name != "Duration"
    },
    VARIABLE_DECIMAL: ConnectType(_read_variable_decimal, write_variable_decimal, (dict,)),
    "io.debezium.data.Bits": ConnectType(_read_bits, _write_bits, (bytes,)),
    JSON: ConnectType(_read_json, _write_json, (str,)),
}
"""The types by their names in schemas."""
