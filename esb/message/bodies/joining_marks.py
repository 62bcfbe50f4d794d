"""Carries the layout of a body from its message to a target that joins bodies, among the values of the delivery."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from esb.message.bodies.content_type import is_json
from esb.message.csv.csv_reader import CsvDialect
from esb.message.delivery_marks import DIALECT_KEY, JOINING_KEY
from esb.message.message import Delivery, Message


def list_joining_marks(message: Message) -> dict[str, str]:
    """Returns the values that describe the layout of a body. Without a write step, the codec that has read it knows."""
    joining = message.joining
    dialect = message.dialect
    is_as_read = type(message.body) is not bytes or (message.body is message.raw and not message.changed)
    if is_as_read and not message.raw_is_json:
        joining = ""
        if hasattr(message.codec, "find_joining"):
            raw = None if message.changed else message.raw
            joining, dialect = message.codec.find_joining(raw, is_part=message.part is not None)
    if not joining:
        return {} if is_json(message.media_type) else {JOINING_KEY: "unknown"}
    marks = {JOINING_KEY: joining}
    if dialect != CsvDialect():
        marks[DIALECT_KEY] = msgspec.json.encode(dialect).decode()
    return marks


def with_joining(delivery: Delivery, values: Mapping[str, str]) -> Delivery:
    """Returns the delivery with the layout that its stored values describe."""
    dialect = msgspec.json.decode(values[DIALECT_KEY], type=CsvDialect) if DIALECT_KEY in values else delivery.dialect
    return replace(delivery, joining=values.get(JOINING_KEY, ""), dialect=dialect)
