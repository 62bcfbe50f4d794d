"""The step `debezium`: reads the values and the envelope of a change event, after a `read` of any format."""

import base64
import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import nullcontext
from typing import Any, Final, Literal
from uuid import UUID

from esb_plugins.formats.connect_types import CONNECT_TYPES, DECIMAL, VARIABLE_DECIMAL, Parameters
from msgspec import Struct

from esb import Component, Dropped, Message, MessageError, OptionError, Sample, StepEffect, hook

SOURCE_KEY: Final = "change"
"""The operation and the origin of a row are `source.change` in expressions."""
_ROW_OF_OPERATION: Final = frozendict({"c": "after", "r": "after", "u": "after", "d": "before"})
_TYPE: Final = re.compile(r"([\w.]++)(?:\((-?[0-9]{1,5})\))?")
_FULL_NAMES: Final = frozendict({name.rpartition(".")[2]: name for name in CONNECT_TYPES})
"""Where Kafka Connect and Debezium have the same name, it means Debezium's type."""
_DROPPED: Final = (
    ({"ddl"}, "a change of the schema"),
    ({"tableChanges"}, "a change of the schema"),
    ({"status", "id", "event_count"}, "the begin or end of a transaction"),
)


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `debezium`.

    `types` are for records whose format does not name the types of its columns.
    """

    result: Literal["row", "event"]
    types: dict[str, str] | None = None
    placeholder: str = "__debezium_unavailable_value"
    truncate: bool = False


def read_value(name: str, value: Any, parameters: Parameters, place: str) -> Any:
    """Converts a value of the Kafka Connect type `name`, such as a date that is sent as a number.

    Raises MessageError.
    """
    try:
        return CONNECT_TYPES[name].read(value, parameters)
    except (ValueError, TypeError) as error:
        raise MessageError(f"no value of {name}: {error}", code="M581", place=place) from None


def read_by_schema(value: Any, schema: Any, place: str) -> Any:
    """Converts the values in a payload of Kafka Connect's JSON converter to the types that its schema names. Raises
    MessageError.
    """
    if value is None:
        return None
    if not isinstance(schema, dict):
        raise MessageError("the schema of the record does not describe this value", code="M581", place=place)
    name = schema.get("name")
    if isinstance(name, str) and name in CONNECT_TYPES:
        parameters = schema.get("parameters")
        return read_value(name, value, parameters if isinstance(parameters, dict) else {}, place)
    if isinstance(value, dict):
        listed = schema.get("fields")
        if isinstance(listed, list):
            fields = {str(field.get("field")): field for field in listed if isinstance(field, dict)}
            return {key: read_by_schema(item, fields.get(key), f"{place}.{key}") for key, item in value.items()}
        return {key: read_by_schema(item, schema.get("values"), f"{place}.{key}") for key, item in value.items()}
    if isinstance(value, list) and schema.get("type") == "map":  # keys that are no texts come in pairs
        return [_read_pair(pair, schema, f"{place}[{at}]") for at, pair in enumerate(value)]
    if isinstance(value, list):
        return [read_by_schema(item, schema.get("items"), f"{place}[{at}]") for at, item in enumerate(value)]
    return value


def _read_pair(pair: Any, schema: Mapping[str, Any], place: str) -> list[Any]:
    if not isinstance(pair, list) or len(pair) != 2:
        raise MessageError("an entry of a map is no pair", code="M581", place=place)
    return [read_by_schema(item, schema.get(key), place) for item, key in zip(pair, ("keys", "values"), strict=True)]


def parse_types(types: Mapping[str, str]) -> dict[str, tuple[str, Parameters]]:
    """The full name and the parameters of each column's type. Raises OptionError."""
    parsed: dict[str, tuple[str, Parameters]] = {}
    for column, text in types.items():
        found = _TYPE.fullmatch(text)
        name = "" if found is None else _FULL_NAMES.get(found[1], found[1])
        if found is None or name not in CONNECT_TYPES:
            raise OptionError(
                "types", f'"{text}" is no type that this step converts', f"types are {', '.join(_FULL_NAMES)}"
            )
        if name == DECIMAL and found[2] is None:
            raise OptionError("types", f"{column} lacks the scale of its column", 'write "Decimal(2)"')
        parsed[column] = name, {"scale": found[2] or 0, "length": found[2] or 0}
    return parsed


def placeholder_forms(text: str) -> list[Any]:
    """The values that Debezium sends for a large column that has not changed, for each type of column."""
    raw = text.encode()
    name_based = str(UUID(bytes=hashlib.md5(raw, usedforsecurity=False).digest(), version=3))
    single = [text, raw, base64.b64encode(raw).decode()]
    counted = [kind for kind in CONNECT_TYPES.values() if kind.sent_as == (int,)]
    lists = [list(raw), *([kind.read(byte, {}) for byte in raw] for kind in counted)]
    return [*single, *([item] for item in (*single, name_based)), *lists, {text: text}, f'{{"{text}":"{text}"}}']


class Debezium:
    """Converts the values of a change event, and passes on the event or only its row. For a row, it drops the records
    that are known to have none, such as heartbeats.
    """

    def __init__(self, options: Options) -> None:
        self._options = options
        self._types = parse_types(options.types or {})
        self._placeholders = placeholder_forms(options.placeholder)

    def apply(self, message: Message) -> Sequence[Message]:
        wants_row = self._options.result == "row"
        if message.is_tombstone:
            if wants_row:
                raise Dropped("a tombstone, which follows the event of a delete")
            return (message,)
        if type(message.body) is bytes:
            raise MessageError("debezium: the body has not been read. Add a read before it", code="M280", place="body")
        body = self._read_values(message)
        source = message.source
        if wants_row:
            body, change = self._take_row(body)
            source = {**source, SOURCE_KEY: change}
        mapped_from = message.format or message.mapped_from
        untied: dict[str, Any] = {
            "format": "",
            "codec": None,
            "memory": None,
            "media_type": "",
            "mapped_from": mapped_from,
        }
        return (message.with_(body=body, source=source, changed=True, **untied),)

    def _read_values(self, message: Message) -> Any:
        """Returns the body with its values converted by the record's schema, or by the option `types`."""
        body = message.body
        if isinstance(body, dict) and set(body) == {"schema", "payload"}:
            if body["schema"] is not None:
                return read_by_schema(body["payload"], body["schema"], "body.payload")
            body = body["payload"]
        if not isinstance(body, dict) or _reason_to_drop(body):
            return body
        if self._options.types is None and not getattr(message.codec, "names_connect_types", False):
            text = "the record does not name the types of its columns, so a date would stay a number"
            advice = "List them in types, or write types = {}. For Avro, write connect_types = true in the read"
            raise MessageError(f"{text}. {advice}", code="M582", place="body")
        if not _is_envelope(body):
            return self._read_columns(body, "body")
        rows = (key for key in ("before", "after") if isinstance(body.get(key), dict))
        return {**body, **{key: self._read_columns(body[key], f"body.{key}") for key in rows}}

    def _read_columns(self, row: Mapping[str, Any], place: str) -> dict[str, Any]:
        if missing := [column for column in self._types if column not in row]:
            raise MessageError(f'types names "{missing[0]}", which the row lacks', code="M582", place=place)
        return {column: self._read_column(column, value, f"{place}.{column}") for column, value in row.items()}

    def _read_column(self, column: str, value: Any, place: str) -> Any:
        if column not in self._types:
            is_number = self._options.types is not None and isinstance(value, dict) and set(value) == {"scale", "value"}
            return read_value(VARIABLE_DECIMAL, value, {}, place) if is_number else value
        if value is None or value in self._placeholders:
            return value
        if isinstance(value, list):
            return [self._read_column(column, item, f"{place}[{at}]") for at, item in enumerate(value)]
        name, parameters = self._types[column]
        return read_value(name, value, parameters, place)

    def _take_row(self, event: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        """Returns the changed row of an event, and the fields of `source.change`. Raises Dropped and MessageError."""
        if not _is_envelope(event):
            if reason := isinstance(event, dict) and _reason_to_drop(event):
                raise Dropped(reason)
            raise _no_row(
                "the record is no change event: it lacks op or source. "
                'To pass on such records, write debezium = "event"'
            )
        operation = event["op"]
        change = {**event["source"], "op": operation, "unavailable": []}
        if operation == "t":
            if not self._options.truncate:
                raise _no_row(
                    "the table was truncated, so the event has no row. To pass such events on, write truncate = true"
                )
            return {}, change
        side = _ROW_OF_OPERATION.get(operation)
        row = None if side is None else event.get(side)
        if not isinstance(row, dict):
            raise _no_row(f'the event with op "{operation:.20}" has no row')
        unavailable = [column for column, value in row.items() if value in self._placeholders]
        if unavailable and operation in ("c", "r"):
            raise _no_row(f"the new row lacks the value of {unavailable[0]:.80}, as after a change of its key")
        sent = {column: value for column, value in row.items() if column not in unavailable}
        return sent, {**change, "unavailable": unavailable}


def _is_envelope(event: Any) -> bool:
    return isinstance(event, dict) and isinstance(event.get("op"), str) and isinstance(event.get("source"), dict)


def _reason_to_drop(record: Mapping[str, Any]) -> str:
    """Names a record that Debezium writes beside the changes of rows; "" for any other."""
    if set(record) == {"ts_ms"}:
        return "a heartbeat"
    is_own = "op" not in record and (isinstance(record.get("source"), dict) or "data_collections" in record)
    return next((reason for keys, reason in _DROPPED if is_own and keys <= record.keys()), "")


def _no_row(text: str) -> MessageError:
    return MessageError(text, code="M583", place="body")


def _check(options: Options) -> None:
    parse_types(options.types or {})
    if not options.placeholder:
        raise OptionError("placeholder", "is empty", "write the connector's unavailable.value.placeholder")


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="debezium",
            about="Reads a change event of Debezium: its dates and numbers, and its row",
            options=Options,
            main="result",
            source_fields=lambda options: [SOURCE_KEY] if options.result == "row" else [],
            open=lambda options, context: nullcontext(Debezium(options)),
            trusted=True,
            traits=lambda options: ["pure"],
            check=_check,
            effect=lambda options: StepEffect(body="mapped", needs_tree=True),
            sample=Sample(body=b'{"before":null,"after":{"id":7,"shipped":20513},"source":{"table":"a"},"op":"c"}'),
            example='do = [{ read = "json" }, { debezium = "row", types = { shipped = "Date" } }, { write = "json" }]',
        )
    ]
