"""The options of the codec `copybook`."""

from typing import Literal

from msgspec import Struct

from esb import Encoding, Expression, Size

Signs = Literal["letters", "ascii"]


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the codec `copybook`."""

    format: Literal["copybook"] = "copybook"
    layout: str
    """The copybook."""
    encoding: Encoding = Encoding("cp037")
    """The code page."""
    record: str = ""
    """The 01 level for all records that `when` gives no other one."""
    ends: Literal["length", "line", "rdw"] = "length"
    """How records are separated: by length, by line ends, or by a record descriptor word before each."""
    when: dict[str, Expression] = {}
    """Selects an 01 level or the item of a redefinition, as CEL over the record so far."""
    names: Literal["copybook", "lower"] = "copybook"
    """Field names as in the copybook, or `ORDER-ID` as `order_id`."""
    order: Literal["big", "little"] = "big"
    """The byte order of binary numbers."""
    blanks: Literal["error", "null"] = "error"
    """The value of a zoned number that has only blanks."""
    signs: Signs = "letters"
    """How a sign over a digit is written in ASCII."""
    short: Literal["error", "pad"] = "error"
    """The handling of a line that lacks its trailing blanks."""
    max_size: Size = Size(64_000_000)
