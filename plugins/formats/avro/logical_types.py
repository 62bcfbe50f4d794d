"""Reads the types that the library would change or leave as raw values: nanoseconds, durations, UUIDs, decimals and
floats.

The library has one registry of readers for the whole process. These readers have names of their own in it, so that
other users of the library are not affected. They also mark the values whose meaning the library would lose: the
branches of unions, and the types of Kafka Connect.
"""

import struct
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from esb_plugins.formats.binary_numbers import shortest_single
from esb_plugins.formats.connect_types import CONNECT_TYPES
from esb_plugins.formats.value_forms import too_many_values
from fastavro.read import LOGICAL_READERS, SchemaResolutionError
from msgspec import Struct

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
DURATION_FIELDS: Final = ("months", "days", "milliseconds")
DURATION_BYTES: Final = struct.Struct("<III")
_MAX_DECIMAL_BYTES: Final = 1000
RECORD_KINDS: Final = ("record", "error")
_KINDS: Final = (
    *RECORD_KINDS,
    "enum",
    "fixed",
    "array",
    "map",
    "boolean",
    "int",
    "long",
    "float",
    "double",
    "bytes",
    "string",
)
PROMOTIONS: Final[Mapping[str, tuple[str, ...]]] = frozendict(
    int=("float", "double"),
    long=("float", "double"),
    string=("bytes",),
    bytes=("string",),
)
"""The promotions of Avro that change a value."""


class Marked(Struct, frozen=True):
    """A value that fastavro has read, with the union branch or the type of Kafka Connect that it would lose.

    `branch` is its type, if that is one of several in a union.
    """

    value: Any
    branch: str
    is_one_of_records: bool
    connect_name: str
    parameters: Mapping[str, Any]


class ValueBudget:
    """Counts the fields of records while the library reads them: defaults and nulls take much memory for few bytes."""

    def __init__(self, limit: int) -> None:
        self.limit = self.left = limit

    def extend(self, count: int) -> None:
        self.limit += count
        self.left += count


BUDGET: Final[ContextVar[ValueBudget | None]] = ContextVar("avro_budget", default=None)
"""The library gives a reader no argument for it."""


def _read_local_nanos(ticks: int, *_: Any) -> str:
    micros, nanos = divmod(ticks, 1000)
    moment = (EPOCH + timedelta(microseconds=micros)).replace(tzinfo=None)
    return f"{moment.isoformat(timespec='microseconds')}{nanos:03}" if nanos else moment.isoformat()


def _read_decimal(raw: bytes, schema: Any, *_: Any) -> Decimal:
    if len(raw) > _MAX_DECIMAL_BYTES:
        raise ValueError(f"a decimal has over {_MAX_DECIMAL_BYTES} bytes")
    return Decimal(f"{int.from_bytes(raw, 'big', signed=True)}e-{schema.get('scale', 0)}")


def _read_duration(raw: bytes, *_: Any) -> Any:
    return dict(zip(DURATION_FIELDS, DURATION_BYTES.unpack(raw), strict=True)) if len(raw) == 12 else raw


def _read_counted(record: Any, schema: Any, reader_schema: Any) -> Any:
    """Charges the fields of a record to the current `ValueBudget`, and returns the record. Raises DecodeError if it is
    used up.
    """
    if (budget := BUDGET.get()) is not None:
        budget.left -= len(record)
        if budget.left < 0:
            raise too_many_values(budget.limit)
    return record


def _promote(value: Any, kind: str) -> Any:
    """Converts a value to the reader's type by Avro's promotions. Refuses a whole number that would lose digits."""
    if not isinstance(value, int):
        return value.encode() if kind == "bytes" else value.decode()
    if Decimal(repr(float(value))) != value:
        raise SchemaResolutionError(f"a long would lose digits as a {kind}")
    return float(value)


def _read_marked(value: Any, schema: Any, reader_schema: Any) -> Any:
    """Converts a value that fastavro has read, and wraps it in `Marked` if it has a union branch or a type of Kafka
    Connect.

    The library does not promote a value that has a reader. In a union it may take an earlier branch that fits, even
    if a later one has the type of the value.
    """
    wanted = reader_schema if isinstance(reader_schema, dict) else {"type": reader_schema}
    own = schema.get("name", schema["type"])
    keeps_type = own in wanted.get("esb.union", ())
    if keeps_type and wanted.get("name", own) != own:
        raise SchemaResolutionError(f"{own} would be read as {wanted['name']}. Remove the option schema from the read")
    if "fields" in schema:
        _read_counted(value, schema, reader_schema)
    if reader := LOGICAL_READERS.get(f"{schema['type']}-{schema['esb.logical']}"):
        value = reader(value, schema, reader_schema)
    elif not (schema["esb.connect"] or keeps_type) and wanted["type"] in PROMOTIONS.get(own, ()):
        value = _promote(value, wanted["type"])
    branch = (own if keeps_type else wanted.get("name", own)) if "esb.branch" in schema else ""
    if not branch and not schema["esb.connect"]:
        return value
    parameters = schema.get("connect.parameters", {})
    return Marked(value, branch, schema.get("esb.branch") == "record", schema["esb.connect"], parameters)


_READERS: Final[Mapping[str, Callable[..., Any]]] = {
    "long-esb-timestamp-nanos": lambda ticks, *_: f"{_read_local_nanos(ticks)}Z",
    "long-esb-local-timestamp-nanos": _read_local_nanos,
    "fixed-esb-duration": _read_duration,
    "fixed-esb-uuid": lambda raw, *_: str(UUID(bytes=raw)) if len(raw) == 16 else raw,
    "fixed-esb-decimal": _read_decimal,
    "bytes-esb-decimal": _read_decimal,
    "float-esb-": shortest_single,
    **{f"{kind}-esb-counted": _read_counted for kind in RECORD_KINDS},
    **{f"{kind}-esb-marked": _read_marked for kind in _KINDS},
}
LOGICAL_READERS.update(_READERS)


def with_own_readers(schema: Any, promoted: tuple[str, ...]) -> Any:
    """Returns a copy of an unparsed Avro schema whose logical types are renamed, so that this module reads them.

    The type names in `promoted` are written as objects (`{"type": ...}`), so that their values can be wrapped in
    `Marked`.
    """
    if isinstance(schema, list):
        return [with_own_readers(branch, promoted) for branch in schema]
    schema = {"type": schema} if schema in ("float", *promoted) else schema
    if not isinstance(schema, dict):
        return schema
    logical = f"esb-{schema.get('logicalType', '')}"
    if f"{schema['type']}-{logical}" in _READERS:
        return {**schema, "logicalType": logical}
    inner = {key: with_own_readers(schema[key], promoted) for key in ("items", "values") if key in schema}
    if "fields" in schema:
        inner["fields"] = [{**field, "type": with_own_readers(field["type"], promoted)} for field in schema["fields"]]
    return {**schema, **inner}


def connect_name_of(schema: Any) -> str:
    """The type of Kafka Connect that a schema names; "" when it has none, or a logical type that says the same."""
    name = schema.get("connect.name") if isinstance(schema, dict) and "logicalType" not in schema else None
    return name if isinstance(name, str) and name in CONNECT_TYPES else ""


def mark_types(schema: Any, named: Mapping[str, Any], promoted: tuple[str, ...]) -> bool:
    """Changes a parsed Avro schema so that reading keeps the type details that fastavro would drop.

    Values are then wrapped in `Marked`, and the fields of records are counted. This concerns the branches of unions,
    the types of Kafka Connect and the types `promoted`. Returns whether a union has several branches with values.
    """
    has_branches = False
    waiting = [schema, *named.values()]
    for one in waiting:  # the list grows during the loop
        if isinstance(one, list):
            has_branches |= _mark_branches(one, named, is_root=one is schema)
            waiting += one
        elif isinstance(one, dict):
            if connect_name_of(one) or one["type"] in promoted:
                _mark(one)
            elif "fields" in one and one.get("logicalType") != "esb-marked":
                one["logicalType"] = "esb-counted"
            waiting += [field["type"] for field in one.get("fields", ())]
            waiting += [one[key] for key in ("items", "values") if key in one]
    return has_branches


def _mark_branches(union: list[Any], named: Mapping[str, Any], *, is_root: bool) -> bool:
    """Annotates the branches of an Avro union, so that reading shows which branch a value came from.

    It does so for a union at the root, or one with several branches besides null. Returns whether it did.
    """
    if not is_root and sum(branch != "null" for branch in union) < 2:
        return False
    union[:] = [{"type": branch} if branch in _KINDS else branch for branch in union]
    branches = [named[branch] if isinstance(branch, str) else branch for branch in union if branch != "null"]
    records = [one for one in branches if one["type"] in RECORD_KINDS]
    names = frozenset(str(one.get("name", one["type"])) for one in branches)
    for one in branches:
        if one["type"] == "null":
            continue
        for definition in (one, named.get(one.get("name"), one)):
            _mark(definition)
            definition["esb.union"] = names
            is_one_of_records = len(records) > 1 and one["type"] in RECORD_KINDS
            definition["esb.branch"] = "record" if is_one_of_records else definition.get("esb.branch", "value")
    return True


def _mark(schema: dict[str, Any]) -> None:
    if schema.get("logicalType") != "esb-marked":
        logical = None if "fields" in schema else schema.get("logicalType")
        marks = {"esb.connect": connect_name_of(schema), "esb.logical": logical}
        schema.update(marks, logicalType="esb-marked")


def read_default(value: Any, schema: Any, named: Mapping[str, Any], *, is_logical: bool = True) -> Any:
    """Converts the default of a field to the value that reading would give. A schema has bytes as a text, and a date as
    a number.
    """
    if isinstance(schema, list):
        schema = next((branch for branch in schema if branch != "null"), "null")
    schema = named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
    if isinstance(value, list) and "items" in schema:
        return [read_default(item, schema["items"], named, is_logical=is_logical) for item in value]
    if isinstance(value, dict):
        types = {field["name"]: field["type"] for field in schema.get("fields", ())}
        return {
            key: read_default(item, types.get(key, schema.get("values", "null")), named, is_logical=is_logical)
            for key, item in value.items()
        }
    reader = (
        LOGICAL_READERS.get(f"{schema['type']}-{schema.get('logicalType')}")
        if is_logical and value is not None
        else None
    )
    try:
        value = value.encode("latin-1") if schema["type"] in ("bytes", "fixed") else value
        value = reader(value, schema, None) if reader else value
        is_converted_later = isinstance(value, Marked) and schema["type"] in ("float", "double")
        return value.value if is_converted_later else value
    except ValueError, TypeError, AttributeError, OverflowError:  # a default of another branch, such as null
        return value
