"""Parses the clauses of one statement of a copybook. Each word belongs to a known clause, or is refused."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

FILLER: Final = "FILLER"
_USAGES: Final = {
    "DISPLAY": "display", "COMP": "binary", "COMPUTATIONAL": "binary", "COMP-4": "binary", "COMPUTATIONAL-4": "binary",
    "COMP-5": "binary", "COMPUTATIONAL-5": "binary", "BINARY": "binary", "COMP-3": "packed",
    "COMPUTATIONAL-3": "packed", "PACKED-DECIMAL": "packed",
}  # fmt: skip
_NEVER_A_NAME: Final = (
    r"PIC|PICTURE|REDEFINES|OCCURS|VALUE|USAGE|DISPLAY(?:-1)?|BINARY|PACKED-DECIMAL|COMP(?:UTATIONAL)?(?:-[\dXN])?"
    r"|SYNC|SYNCHRONI[SZ]ED|JUST|JUSTIFIED|LEADING|TRAILING|SIGN (?:IS|LEADING|TRAILING)|BLANK (?:WHEN|ZERO\w*)"
)
_RESERVED: Final = (
    rf"{_NEVER_A_NAME}|VALUES|SEPARATE|DEPENDING|ASCENDING|DESCENDING|INDEXED|INDEX|NATIONAL|UTF-8|GROUP-USAGE|OBJECT"
    r"|(?:PROCEDURE-|FUNCTION-|PROGRAM-)?POINTER(?:-32)?|(?:BINARY|FLOAT|SIGNED|UNSIGNED)-\S+|BIT|ALIGNED|DYNAMIC|ANY"
    r"|EXTERNAL|GLOBAL|VOLATILE|BASED|TYPEDEF|TYPE|LIKE|SAME|RENAMES|COPY|DATE FORMAT"
)
"""Words that begin a clause in some compiler. They end a list of keys or indexes."""
_NAMES: Final = rf"\S+(?: (?!(?:{_RESERVED}|\d+) )\S+)*"
_CLAUSES: Final = (
    r"PIC(?:TURE)? (?:IS )?(?P<picture>\S+)",
    r"REDEFINES (?P<redefines>\S+)",
    r"OCCURS (?:(?P<min_count>\d+) TO )?(?P<max_count>\d+)(?: TIMES)?",
    r"DEPENDING (?:ON )?(?P<depending>\S+(?: (?:OF|IN) \S+)*)",
    rf"(?:ASCENDING|DESCENDING) (?:KEY )?(?:IS |ARE )?{_NAMES}",
    rf"INDEXED (?:BY )?{_NAMES}",
    r"(?:SIGN (?:IS )?)?(?P<sign>LEADING|TRAILING)",
    r"(?:SIGN (?:IS )?)?(?P<separate>SEPARATE)(?: CHARACTER)?",
    r"(?P<justified>JUST(?:IFIED)?)(?: RIGHT)?",
    r"(?P<blank>BLANK) (?:WHEN )?ZERO(?:E?S)?",
    rf"VALUES? (?:IS |ARE )?(?:ALL )?(?!(?:{_NEVER_A_NAME}) )\S+",
    rf"(?:USAGE (?:IS )?)?(?P<usage>{'|'.join(_USAGES)})",
)
_CLAUSE: Final = re.compile(f"(?:{'|'.join(_CLAUSES)}) ")


class Clauses(Struct, frozen=True, kw_only=True):
    """The clauses of one statement. An absent clause is ""."""

    name: str
    picture: str = ""
    usage: str = ""
    redefines: str = ""
    min_count: str = ""
    max_count: str = ""
    depending: str = ""
    sign: str = ""
    separate: str = ""
    justified: str = ""
    blank: str = ""


def parse_clauses(words: Sequence[str]) -> Clauses:
    """Parses the words after the level number. Raises ValueError with the name of the item."""
    text = "".join(f"{''.join(word.split())} " for word in words)
    is_named = bool(words) and not re.match(f"(?:{_NEVER_A_NAME}) ", text)
    name, at = (words[0], len(words[0]) + 1) if is_named else (FILLER, 0)
    if "\ufffd" in name:
        raise ValueError(f"{name}: the name is not UTF-8")
    fields: dict[str, Any] = {}
    while at < len(text):
        found = _CLAUSE.match(text, at)
        if found is None:
            raise ValueError(f"{name}: {_explain(text[at:].split())}")
        for key, value in found.groupdict().items():
            if value and fields.setdefault(key, value) != value:
                kind = "pictures" if key == "picture" else "clauses of one kind"
                raise ValueError(f"{name}: two {kind}: {fields[key]} and {value}")
        at = found.end()
    return Clauses(name=name, **{**fields, "usage": _USAGES.get(fields.get("usage", ""), "")})


def _explain(words: Sequence[str]) -> str:
    """Explains why these words are not a clause."""
    word = next((word for word in words if word not in ("USAGE", "IS")), "USAGE")
    if word.isdigit():
        return f"{word} is not read; is a full stop missing before it?"
    if word in ("PIC", "PICTURE", "REDEFINES", "OCCURS", "DEPENDING", "SIGN", "VALUE", "USAGE"):
        return f"the clause {word} is not complete"
    return f"{word} is not read" + ("; describe its slack bytes as FILLER instead" if word.startswith("SYNC") else "")
