"""The messages in which Confluent's converter for Kafka Connect sends decimals, dates and times."""

from collections.abc import Callable, Mapping
from datetime import date
from decimal import Decimal
from typing import Any, Final

from esb_plugins.formats.connect_types import read_decimal, read_time, write_time, write_variable_decimal

_NANOS_PER_S: Final = 10**9


def _read_number(message: Any) -> Any:
    return read_decimal(message.value, {"scale": message.scale})


def _write_decimal(value: Any) -> dict[str, Any]:
    return {**write_variable_decimal(value), "precision": len(Decimal(value).as_tuple().digits)}


def _read_date(message: Any) -> str | None:
    """Converts a `google.type.Date` to ISO 8601. None for a part of a date, such as a birthday without its year."""
    parts = message.year, message.month, message.day
    return date(*parts).isoformat() if all(parts) else None


def _write_date(value: Any) -> dict[str, Any]:
    day = value if type(value) is date else date.fromisoformat(value)
    return {"year": day.year, "month": day.month, "day": day.day}


def _read_time(message: Any) -> str | None:
    """Converts a `google.type.TimeOfDay` to its text. None for a leap second, or another value out of range."""
    if not (message.hours >= 0 and 0 <= message.minutes < 60 and 0 <= message.seconds < 60):
        return None
    seconds = message.hours * 3600 + message.minutes * 60 + message.seconds
    return read_time(1, seconds * _NANOS_PER_S + message.nanos) if 0 <= message.nanos < _NANOS_PER_S else None


def _write_time(value: Any) -> dict[str, Any]:
    seconds, nanos = divmod(write_time(1, value), _NANOS_PER_S)
    if seconds < 0:
        raise ValueError("it is negative")
    return {"hours": seconds // 3600, "minutes": seconds // 60 % 60, "seconds": seconds % 60, "nanos": nanos}


_Conversions = tuple[Callable[[Any], Any], Callable[[Any], dict[str, Any]]]
_BY_NAME: Final[Mapping[str, _Conversions]] = {
    "confluent.type.Decimal": (_read_number, _write_decimal),
    "google.type.Date": (_read_date, _write_date),
    "google.type.TimeOfDay": (_read_time, _write_time),
}


def _conversions_of(message_type: Any) -> _Conversions | None:
    """Returns the functions that read and write a message type of Kafka Connect, or None for another type. Debezium's
    decimal is recognised by its fields, because the converter declares it within each message that uses it.
    """
    if message_type.name == "VariableScaleDecimal" and set(message_type.fields_by_name) == {"scale", "value"}:
        return _read_number, write_variable_decimal
    return _BY_NAME.get(message_type.full_name)


def reader_of(message_type: Any) -> Callable[[Any], Any] | None:
    """Returns the function that converts a message of this type to a decimal, date or time, or None for another type.
    The function raises ValueError.
    """
    return found[0] if (found := _conversions_of(message_type)) else None


def writer_of(message_type: Any) -> Callable[[Any], dict[str, Any]] | None:
    """Returns the function that converts a decimal, date or time to the fields of this message type, or None for
    another type. The function raises ValueError and TypeError.
    """
    return found[1] if (found := _conversions_of(message_type)) else None
