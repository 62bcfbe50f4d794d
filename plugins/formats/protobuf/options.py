"""The options of the codec `protobuf`."""

from typing import Literal

from esb_plugins.formats.value_forms import TypedOptions

from esb import Size


class Options(TypedOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How Protobuf is read and written."""

    format: Literal["protobuf"] = "protobuf"
    message: str | None = None
    """The type of message. It may be left out when the file has one."""
    framing: Literal["record", "registry"] = "record"
    """One bare message, or one after the id of its schema in a registry."""
    unknown: Literal["refuse", "ignore"] = "refuse"
    """`"ignore"` drops the fields that the schema lacks, and reads an unknown value of an enum as its number."""
    max_size: Size = Size(64_000_000)
