"""The options of the codec `avro`."""

from typing import Literal

from esb_plugins.formats.value_forms import TypedOptions

from esb import Size


class Options(TypedOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How Avro is read and written."""

    format: Literal["avro"] = "avro"
    framing: Literal["file", "record", "object", "registry"] = "file"
    """A file of records, one bare record, one record after the fingerprint of its schema, or one after the number of
    its schema in a registry."""
    packing: Literal["null", "deflate", "snappy"] = "deflate"
    """The compression of a file."""
    max_size: Size = Size(64_000_000)
