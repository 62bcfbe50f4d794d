"""The options of the codec `copybook`."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from esb import Encoding, Expression, Size

Signs = Literal["letters", "ascii"]


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`layout`: the copybook. `encoding`: the code page. `record`: the 01 level, when there are several. `ends`: how
    records are separated: by length, by line ends, or by a record descriptor word before each. `when`: which item of a
    redefined place applies, as CEL over the record so far; default: the first. `names`: as in the copybook, or
    `ORDER-ID` as `order_id`. `order`: the byte order of binary numbers. `blanks`: the value of a zoned number that has
    only blanks. `signs`: how a sign over a digit is written in ASCII. `short`: what happens to a line without its
    blanks at the end."""

    format: Literal["copybook"] = "copybook"
    layout: str
    encoding: Encoding = Encoding("cp037")
    record: str = ""
    ends: Literal["length", "line", "rdw"] = "length"
    when: dict[str, Expression] = {}
    names: Literal["copybook", "lower"] = "copybook"
    order: Literal["big", "little"] = "big"
    blanks: Literal["error", "null"] = "error"
    signs: Signs = "letters"
    short: Literal["error", "pad"] = "error"
    max_size: Size = Size(64_000_000)
