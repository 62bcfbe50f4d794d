"""Parses a COBOL copybook into its items: names, sizes, signs, repetitions and redefinitions."""

import re
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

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

_FIXED_FORM: Final = re.compile(r"[0-9 ]{6}([ */-]|[Dd] )|(?!OCCURS|VALUES)\w{6}([*/]| (?= *\d\d? +\w))", re.IGNORECASE)
_LEVEL_AND_NAME: Final = re.compile(r" {0,5}\d\d? +(?![Dd] +\d)[\w-]*[A-Za-z]")
_LISTING_CONTROL: Final = re.compile(r"\s*(EJECT|SKIP[123])\.?\s*", re.IGNORECASE)
_TOKEN: Final = re.compile(r"""\*>.*|[XNZGxnzg]?(?:(?:'[^']*')+|(?:"[^"]*")+)\.?|[^\s'"]+|['"]""")
_CODE_START: Final = 7
_CODE_END: Final = 72

_REPETITION: Final = re.compile(r"(.)\((\d+)\)")
_NAME: Final = re.compile(r"(?!(THRU|THROUGH|WHEN|FALSE|ZERO\w*|SPACES?|(LOW|HIGH)-VALUES?)$)[A-Z][\w-]*")
_NUMERIC: Final = re.compile(r"(S?)(9*)(?:V(9*))?", re.ASCII)

Kind = Literal["group", "text", "zoned", "packed", "binary"]


class Clauses(Struct, frozen=True, kw_only=True):
    """The clauses of one statement of a copybook, such as PIC and OCCURS, as texts. An absent clause is ""."""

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
    """Parses the clauses of one statement of a copybook. Each word belongs to a known clause, or is refused. The words
    begin after the level number. Raises ValueError with the name of the item."""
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
        return f"{word} is no known clause. Is a full stop missing before it?"
    if word in ("PIC", "PICTURE", "REDEFINES", "OCCURS", "DEPENDING", "SIGN", "VALUE", "USAGE"):
        return f"the clause {word} is not complete"
    return f"{word} is not read" + (". Describe its slack bytes as FILLER instead" if word.startswith("SYNC") else "")


class InvalidCopybook(ValueError):
    """The copybook cannot be parsed. The text names the line or the item."""


def split_statements(text: str) -> Iterator[tuple[int, list[str]]]:
    """Divides the text of a copybook into statements. Lines can be in fixed form (columns 8 to 72) or in free form.
    Yields (line, words in capitals) for each statement, which a full stop ends. Raises InvalidCopybook."""
    words: list[str] = []
    first_line = 0
    for line, code in _code_lines(text):
        for token in _TOKEN.findall(code):
            if token.startswith("*>"):
                break
            first_line = first_line if words else line
            if word := (token[:-1] if token[-1] in ".,;" else token):
                words.append(word.upper())
            if token.endswith(".") and words:
                yield first_line, words
                words = []
    if words:
        raise InvalidCopybook(f"line {first_line}: {' '.join(words)[:40]} has no full stop")


def _code_lines(text: str) -> list[tuple[int, str]]:
    """The numbered lines without comments and sequence numbers. A continued line is joined with its continuation."""
    lines: list[tuple[int, str]] = []
    is_numbered = all(re.match(r"[ \d]{5}\d", line) for line in text.splitlines() if line.strip())
    is_numbered = is_numbered and re.search(r"^[ \d]{6} +\d\d? ", text, re.MULTILINE) is not None
    for number, line in enumerate(text.rstrip("\x1a\r\n").splitlines(), 1):
        is_fixed = is_numbered or (_FIXED_FORM.match(line) and not _LEVEL_AND_NAME.match(line))
        indicator, code = (line[_CODE_START - 1 : _CODE_START], _code_area(line)) if is_fixed else (" ", line)
        if indicator in "*/Dd" or code.lstrip().startswith("*") or _LISTING_CONTROL.fullmatch(code):
            continue
        if indicator == "-" and lines:
            lines[-1] = lines[-1][0], lines[-1][1].rstrip() + re.sub(r"""^\s*['"]?""", "", code)
        else:
            lines.append((number, code))
    return lines


def _code_area(line: str) -> str:
    """The code of a line in fixed form. Columns 73 to 80 are a label, unless the statement goes on there."""
    code = line[_CODE_START:_CODE_END]
    label = line[_CODE_END:].rstrip()
    goes_on = label.endswith(".") or len(label) > 8 or re.search(r"\b(COMP|SYNC|BINARY)\b", line[_CODE_END - 5 :])
    return line[_CODE_START:] if goes_on and not code.rstrip().endswith(".") else code


class Item(Struct, frozen=True, kw_only=True):
    """A field or a group of a COBOL record, with its size, its kind of number, and its repetitions."""

    name: str
    names: tuple[str, ...] = ()
    """The fields that the item adds to its group: its name, or for a FILLER the names below it."""
    kind: Kind = "group"
    size: int = 0
    """Bytes of one occurrence."""
    digits: int = 0
    decimals: int = 0
    """The digits after the implied decimal point."""
    signed: bool = False
    separate_sign: Literal["", "leading", "trailing"] = ""
    """Whether the sign has a byte of its own."""
    sign_first: bool = False
    """Whether the sign is at the first digit instead of the last."""
    right_aligned: bool = False
    min_count: int | None = None
    """The lower limit of OCCURS; None without OCCURS."""
    max_count: int | None = None
    """The upper limit of OCCURS; None without OCCURS."""
    count_item: str = ""
    """The name of the item that holds the actual count."""
    count_groups: tuple[str, ...] = ()
    """The groups that qualify `count_item`, the innermost first."""
    blank_when_zero: bool = False
    redefines: str = ""
    children: tuple[Item, ...] = ()
    redefinitions: tuple[Item, ...] = ()
    """The items that redefine this one, in the same bytes."""

    @property
    def total_size(self) -> int:
        """The bytes of all occurrences, when there are as many as allowed."""
        return self.size * (1 if self.max_count is None else self.max_count)

    @property
    def shared_size(self) -> int:
        """The bytes that the item and its redefinitions occupy together."""
        return max(one.total_size for one in (self, *self.redefinitions))

    @property
    def has_variable_length(self) -> bool:
        """Whether the length of the item depends on its content."""
        return bool(self.count_item) or any(child.has_variable_length for child in self.children)


class _Statement(Struct, frozen=True):
    """A parsed statement of a copybook, with its line and its level number."""

    line: int
    level: int
    clauses: Clauses


def parse_copybook(text: str) -> list[Item]:
    """The records of a copybook. A copybook that begins below level 01 is one record. Raises InvalidCopybook."""
    parsed = (_parse_statement(line, words) for line, words in split_statements(text))
    statements = deque(statement for statement in parsed if statement.level != 88)
    if not statements:
        raise InvalidCopybook("it describes nothing")
    if statements[0].level != 1:
        statements.appendleft(_Statement(1, 1, Clauses(name="RECORD")))
    records: list[Item] = []
    while statements:
        item = _nest_children(statements, Clauses(name=""))
        records.append(item if item.kind == "group" else Item(name=item.name, size=item.total_size, children=(item,)))
    return records


def all_items(item: Item) -> Iterator[Item]:
    """Yields an item and all below it, in the order of the copybook."""
    yield item
    for child in item.children:
        for one in (child, *child.redefinitions):
            yield from all_items(one)


def check_names(record: Item) -> None:
    """Raises InvalidCopybook when one field would replace another one, or when a count is not in the record."""
    before: set[str] = set()
    for item in all_items(record):
        if item.count_item and item.count_item not in before:
            raise InvalidCopybook(f"{item.name} depends on {item.count_item}, which does not come before it")
        before.add(item.name)
        for name, count in Counter(_names_below(item.children)).items():
            if count > 1:
                raise InvalidCopybook(f"two items are named {name} in {item.name}. Rename one, or call it FILLER")


def _names_below(children: Sequence[Item]) -> Iterator[str]:
    for child in children:
        yield from dict.fromkeys(name for one in (child, *child.redefinitions) for name in one.names)


def _parse_statement(line: int, words: Sequence[str]) -> _Statement:
    if words[0] == "88":
        if any(level.isdigit() and _NAME.fullmatch(name) for level, name in pairwise(words[1:])) or "PIC" in words:
            raise InvalidCopybook(f"line {line}: {words[1]} has no full stop")
        return _Statement(line, 88, Clauses(name=""))
    if not words[0].isdecimal() or not (1 <= int(words[0]) <= 49):
        raise InvalidCopybook(f"line {line}: {words[0]} is no level from 01 to 49 (COPY, 66 and 77 are not read)")
    try:
        return _Statement(line, int(words[0]), parse_clauses(words[1:]))
    except ValueError as error:
        raise InvalidCopybook(f"line {line}: {error}") from None


def _inherit(clauses: Clauses, group: Clauses) -> Clauses:
    """Applies the USAGE of a group to an item below it, and its SIGN if the item is signed."""
    if not (clauses.sign or clauses.separate) and clauses.picture[:1] in ("", "S"):
        clauses = replace(clauses, sign=group.sign, separate=group.separate)
    return replace(clauses, usage=clauses.usage or group.usage)


def _make_item(clauses: Clauses) -> Item:
    """The item that a statement describes, without its children. Raises ValueError."""
    count_item, *count_groups = clauses.depending.split()[::2] or [""]
    item = Item(
        name=clauses.name,
        names=() if clauses.name == FILLER else (clauses.name,),
        redefines=clauses.redefines,
        count_item=count_item,
        count_groups=tuple(count_groups),
        sign_first=clauses.sign == "LEADING",
        separate_sign="" if not clauses.separate else "leading" if clauses.sign == "LEADING" else "trailing",
        right_aligned=bool(clauses.justified),
        blank_when_zero=bool(clauses.blank),
    )
    if clauses.max_count or count_item:
        low = int(clauses.min_count or 0)
        high = int(clauses.max_count or 0)
        if high < max(low, 1):
            raise ValueError(f"OCCURS needs a limit of at least {max(low, 1)}")
        item = replace(item, min_count=low if count_item else high, max_count=high)
    return _apply_picture(item, clauses.picture, clauses.usage) if clauses.picture else item


def _apply_picture(item: Item, picture: str, usage: str) -> Item:
    """The item with the kind and the size that follow from its picture and usage. Raises ValueError."""
    if any(int(count) > 1_000_000 for _, count in _REPETITION.findall(picture)):
        raise ValueError(f"PIC {picture} is too long")
    symbols = _REPETITION.sub(lambda match: match[1] * int(match[2]), picture)
    number = _NUMERIC.fullmatch(symbols)
    if number is None or not (number[2] or number[3]):
        if usage not in ("", "display"):
            raise ValueError(f"PIC {picture} is no number, and {usage} takes one")
        if not symbols or not set(symbols) <= set("XAB90Z*,.+-$/CDR"):
            raise ValueError(f"PIC {picture} is not read")
        return replace(item, kind="text", size=len(symbols))
    digits = len(number[2]) + len(number[3] or "")
    if digits > 38:
        raise ValueError(f"PIC {picture} has over 38 digits")
    numeric = replace(item, digits=digits, decimals=len(number[3] or ""), signed=bool(number[1]))
    if usage == "packed":
        return replace(numeric, kind="packed", size=digits // 2 + 1)
    if usage == "binary":
        if digits > 18:
            raise ValueError(f"PIC {picture}: a binary number has up to 18 digits")
        return replace(numeric, kind="binary", size=2 if digits < 5 else 4 if digits < 10 else 8)
    return replace(numeric, kind="zoned", size=digits + bool(item.separate_sign))


def _nest_children(statements: deque[_Statement], group: Clauses) -> Item:
    """Removes the first statement and its subordinate statements. Returns their item with its children."""
    statement = statements.popleft()
    clauses = _inherit(statement.clauses, group)
    try:
        item = _make_item(clauses)
    except ValueError as error:
        raise InvalidCopybook(f"line {statement.line}: {clauses.name}: {error}") from None
    children: list[Item] = []
    while statements and statements[0].level > statement.level:
        child = _nest_children(statements, clauses)
        if child.redefines:
            _add_redefinition(children, child)
        else:
            children.append(child)
    if item.kind != "group":
        if children:
            raise InvalidCopybook(f"{item.name} has both a picture and the subordinate item {children[0].name}")
        return item
    if not children:
        raise InvalidCopybook(f"{item.name} has no picture and nothing under it")
    names = item.names or tuple(_names_below(children))
    return replace(item, names=names, children=tuple(children), size=sum(child.shared_size for child in children))


def _add_redefinition(children: list[Item], child: Item) -> None:
    """Adds an item to the last child, which it redefines. Raises InvalidCopybook when it redefines another item."""
    first = children[-1] if children else None
    if first is None or child.redefines not in (first.name, *(other.name for other in first.redefinitions)):
        raise InvalidCopybook(f"{child.name} redefines {child.redefines}, which does not come right before it")
    if child.has_variable_length or first.has_variable_length:
        raise InvalidCopybook(f"{child.name} redefines a place whose length varies")
    children[-1] = replace(first, redefinitions=(*first.redefinitions, child))
