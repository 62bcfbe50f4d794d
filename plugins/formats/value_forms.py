"""The forms that values have in a tree of Avro or Protobuf, and the errors that codecs with a schema share."""

import base64
from typing import Any, Final, Literal

from esb import DecodeError, EncodeError, RegistryOptions

BYTES_PER_VALUE: Final = 8
"""The share of `max_size` that a field of a tree takes when the body has no bytes for it."""


class TypedOptions(RegistryOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of a codec whose schemas have bytes, and types of Kafka Connect."""

    binary: Literal["base64", "bytes"] = "base64"
    """The form of bytes in the tree."""
    connect_types: bool = True
    """Whether the types of Kafka Connect and Debezium are dates, times and numbers in the tree."""


class ValueForms:
    """The rules for how Avro and Protobuf values appear in a tree: bytes as Base64, and the types of Kafka Connect as
    dates and numbers.
    """

    def __init__(self, options: TypedOptions = TypedOptions()) -> None:
        self.base64 = options.binary == "base64"
        self.connect = options.connect_types

    def read_bytes(self, value: bytes) -> bytes | str:
        return base64.b64encode(value).decode() if self.base64 else value

    def to_bytes(self, value: Any, place: str) -> Any:
        """The bytes of a text in Base64. Any other value is unchanged. Raises EncodeError."""
        if not isinstance(value, str) or not self.base64:
            return value
        try:
            return base64.b64decode(value, validate=True)
        except ValueError:
            raise EncodeError("bytes or Base64 belong here, not this string", code="M389", place=place) from None


def empty_record() -> DecodeError:
    """Returns the error for an empty body in place of a record of a schema registry. No tombstone reaches a codec."""
    return DecodeError("the body is empty, and is no tombstone of Kafka", offset=0)


def too_many_values(limit: int) -> DecodeError:
    """Returns the error for a tree that would exceed its limit of values once the defaults are filled in."""
    text = f"with the fields that were not sent, the tree would have over {limit:,} values (option max_size)"
    return DecodeError(text, code="M215", offset=0)
