"""Reads a sample with the bus's codecs, and finds the options of its `read` or `write` step."""

import codecs
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import PurePath
from typing import Any, Final

from lxml import etree
from msgspec import Struct

from esb.errors import EsbError
from esb.expressions.file_numbers import Mark
from esb.features.new_map.names import local_name
from esb.features.new_map.schema_kinds import describe_unreadable, find_schema_kind, parse_xml
from esb.features.new_map.values import ABSENT, PLAIN_NUMBER, find_decimal_mark, has_value, is_number, leaves_of
from esb.message.bodies.encoding import marked_encoding
from esb.message.csv.header_rule import HeaderRule
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape
from esb.plugin.codecs import Codec

FORMATS: Final = ("xml", "json", "csv", "xlsx", "hl7")
MAX_SAMPLE_BYTES: Final = 10_000_000
MAX_LEVELS: Final = 40
_ENDINGS: Final = frozendict({**{name: name for name in FORMATS}, "tsv": "csv", "xlsm": "xlsx"})
_SAVE_AS_UTF_8: Final = "That setting belongs in the route. Save the sample itself as UTF-8"
_DEFAULT_PREFIX: Final = "esb-default"
_XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
_DATE_CELL: Final = re.compile(r"\d{4}-\d\d-\d\d(T\d\d:\d\d:\d\d)?")
_HL7_NOTES: Final = ("at", "spelling", "segment")
"""Keys of an HL7 tree that are no fields."""

MakeCodec = Callable[[str, Mapping[str, Any]], Codec]


class UnusableSample(Exception):
    """No map can be made from a sample. The text names the sample and the cause."""


class SampleDocument(Struct, frozen=True):
    """An example document of the input or of the wanted result.

    `format` is one of `FORMATS`. `name` stands for it in reasons and errors.
    """

    content: bytes
    format: str
    name: str = "the sample"


class Side(Struct, frozen=True, kw_only=True, dict=True):
    """The parsed samples of one side of a map: the input, or the wanted result. They were read with `options`."""

    format: str
    name: str
    trees: Sequence[Any]
    options: Mapping[str, Any]
    decimal_mark: Mark
    shape: Shape = UNKNOWN_SHAPE

    @property
    def has_types(self) -> bool:
        """Whether the format tells numbers from texts."""
        return self.format in ("json", "xlsx")

    @property
    def has_rows(self) -> bool:
        return self.format in ("csv", "xlsx")

    @property
    def hides_lists(self) -> bool:
        """Whether a list of one item looks like a single value."""
        return self.format in ("xml", "hl7")

    @cached_property
    def blanks(self) -> Sequence[Any]:
        """The ways in which JSON or XML samples write a field without a value, the most frequent first."""
        found = Counter(_list_blanks(self.trees) if self.format in ("json", "xml") else ())
        return [blank for blank, _ in found.most_common()]

    @property
    def text_key(self) -> str:
        """The key that has the value of a field if that field has parts too."""
        return "#text" if self.format == "xml" else "1" if self.format == "hl7" else ""

    def is_once(self, path: Sequence[str]) -> bool:
        """Whether the schema says that an element cannot repeat."""
        *above, name = (local_name(key) for key in path if key != "[]")
        field = self.shape.at(above).field(name)
        return field is not None and field.most <= 1


def _list_blanks(nodes: Sequence[Any]) -> Iterator[Any]:
    """Yields how each empty field of these nodes is written: as None, "" or ABSENT. The nodes have the same path."""
    nodes = [item for node in nodes for item in (node[:200] if isinstance(node, list) else [node])]
    objects = [node for node in nodes if isinstance(node, dict)]
    if not objects:
        yield from dict.fromkeys(node for node in nodes if node in (None, "", ABSENT))
    for key in dict.fromkeys(key for node in objects for key in node):
        yield from _list_blanks([node.get(key, ABSENT) for node in objects])


def detect_format(name: str, content: bytes) -> str:
    """The format by the ending of a file's name, else by its first bytes."""
    if known := _ENDINGS.get(PurePath(name).suffix.lower().removeprefix(".")):
        return known
    start = content[:200].replace(b"\0", b"").lstrip(b"\xef\xbb\xbf\xff\xfe\x0b \t\r\n")
    signs = {b"<": "xml", b"{": "json", b"[": "json", b"PK\x03": "xlsx", b"MSH|": "hl7", b"FHS|": "hl7", b"BHS|": "hl7"}
    return next((form for sign, form in signs.items() if start.startswith(sign)), "csv")


def read_side(samples: Sequence[SampleDocument], make_codec: MakeCodec, *, is_wanted: bool) -> Side:
    """Reads all samples of one side with the same options. Raises UnusableSample."""
    first = samples[0]
    for sample in samples:
        _check_sample(sample, first)
    options = find_options(samples, is_wanted)
    trees = [read_tree(sample, options, make_codec, is_wanted=is_wanted) for sample in samples]
    for sample, tree in zip(samples, trees, strict=True):
        if next(leaves_of(tree), None) is None:
            raise UnusableSample(f"{sample.name} has no values")
    mark = find_decimal_mark(leaf for tree in trees for leaf in leaves_of(tree, 2000))
    return Side(format=first.format, name=first.name, trees=trees, options=options, decimal_mark=mark)


def _check_sample(sample: SampleDocument, first: SampleDocument) -> None:
    if sample.format not in FORMATS:
        raise UnusableSample(f"{sample.name}: a sample is {', '.join(FORMATS)}, not {sample.format}")
    if sample.format != first.format:
        raise UnusableSample(f"{sample.name} is {sample.format}, but {first.name} is {first.format}")
    if len(sample.content) > MAX_SAMPLE_BYTES:
        raise UnusableSample(
            f"{sample.name} has over {MAX_SAMPLE_BYTES // 10**6} MB. Keep only a few items of each list"
        )
    if not sample.content.strip():
        raise UnusableSample(f"{sample.name} is empty")
    if description := describe_unreadable(sample.content):
        raise UnusableSample(f"{sample.name} is no sample, but {description}")
    if kind := find_schema_kind(sample.content):
        raise UnusableSample(f"{sample.name} is a schema ({kind}), and no sample: give a document with values")


def read_tree(sample: SampleDocument, options: Mapping[str, Any], make_codec: MakeCodec, *, is_wanted: bool) -> Any:
    """The tree of a sample, without the keys that are no fields. A wanted table is the list of its rows."""
    limits = {"depth": MAX_LEVELS} if sample.format in ("xml", "json") else {}
    try:
        tree = make_codec(sample.format, {**options, **limits}).decode(sample.content).tree
    except EsbError as error:
        fault = f"{sample.name} cannot be read as {sample.format}: {error.code} {error}"
        raise UnusableSample(f"{fault}. {_SAVE_AS_UTF_8}" if error.code == "M213" else fault) from error
    if sample.format == "hl7" and "messages" in tree:
        raise UnusableSample(f"{sample.name} has several messages or an envelope. Give one message as the sample")
    if sample.format == "hl7" and is_wanted:
        tree["MSH"] = {key: value for key, value in tree["MSH"].items() if key not in ("1", "2")}
    if sample.format == "hl7" or _DEFAULT_PREFIX in options.get("namespaces", ()):
        tree = _tidy(tree, sample, is_wanted)
    return tree["rows"] if is_wanted and sample.format in ("csv", "xlsx") else tree


def _tidy(tree: Any, sample: SampleDocument, is_wanted: bool) -> Any:
    is_hl7 = sample.format == "hl7"
    if isinstance(tree, list):
        items = [_tidy(item, sample, is_wanted) for item in tree]
        return items[0] if is_hl7 and is_wanted and len(items) == 1 else items
    if not isinstance(tree, dict):
        return tree
    return {
        key.removeprefix(f"{_DEFAULT_PREFIX}:"): _tidy(value, sample, is_wanted)
        for key, value in tree.items()
        if not (is_hl7 and (key in _HL7_NOTES or value == []))
    }


def find_options(samples: Sequence[SampleDocument], is_wanted: bool) -> dict[str, Any]:
    """The options with which the samples can be read."""
    match samples[0].format:
        case "csv":
            is_wide = any(marked_encoding(sample.content) == "utf-16" for sample in samples)
            encoding = "utf-16" if is_wide else ""
            start = samples[0].content[:65_536].decode(encoding or "utf-8", "replace")
            delimiter = HeaderRule().find_in_text(start, by_width=True).delimiter
            return ({"delimiter": delimiter} if delimiter != "," else {}) | ({"encoding": encoding} if encoding else {})
        case "hl7":
            has_orders = any(re.search(rb"[\r\n](OBR|ORC)\|", sample.content) for sample in samples)
            return {"groups": True} if has_orders else {}
        case "xml" if is_wanted:
            namespaces = _find_namespaces(samples)
            return {"prefixes": True, "namespaces": namespaces} if namespaces else {"prefixes": True}
    return {}


def _find_namespaces(samples: Sequence[SampleDocument]) -> dict[str, str]:
    """A prefix for each namespace: its own, unless another namespace has that too."""
    prefixes: dict[str, str] = {}
    for sample in samples:
        root = parse_xml(sample.content)
        elements = [] if root is None else list(root.iter(etree.Element))  # the codec names the fault
        default = _DEFAULT_PREFIX if all(element.tag.startswith("{") for element in elements) else "ns"
        for prefix, uri in dict.fromkeys(pair for element in elements for pair in element.nsmap.items()):
            if uri and uri not in prefixes and uri != _XSI:
                wanted = prefix or default
                prefixes[uri] = f"ns{len(prefixes)}" if wanted in prefixes.values() else wanted
    return {prefix: uri for uri, prefix in prefixes.items()}


def make_read_step(source: Side, *, is_one_row: bool = False) -> dict[str, Any]:
    """The step that reads documents like the samples. With `is_one_row` it refuses a CSV file with more rows."""
    is_unclear = source.decimal_mark == "," or (source.decimal_mark and "delimiter" in source.options)
    mark = {"decimal": source.decimal_mark} if source.format == "csv" and is_unclear else {}
    count = {"count": "1"} if is_one_row and source.format == "csv" else {}
    texts = _text_columns(source) if mark.get("decimal") == "," else []
    types = {"types": dict.fromkeys(texts, "text")} if texts else {}
    return {"read": source.format, **source.options, **mark, **types, **count}


def _text_columns(source: Side) -> list[str]:
    """Returns the CSV columns that have letters, and so must be read as texts.

    Beside a decimal comma, a later `100.200` in one of them would otherwise be refused.
    """
    cells = (cell for tree in source.trees for row in tree["rows"] for cell in row.items())
    return list({name: None for name, value in cells if any(map(str.isalpha, value))})


def make_write_step(wanted: Side, first: SampleDocument, *, needs_columns: bool, may_be_null: bool) -> dict[str, Any]:
    """The step that writes documents like the samples."""
    step: dict[str, Any] = {"write": wanted.format}
    if wanted.format == "xml":
        if namespaces := wanted.options.get("namespaces"):
            step["namespaces"] = {"default" if key == _DEFAULT_PREFIX else key: uri for key, uri in namespaces.items()}
        if re.search(rb":nil\s*=", first.content):
            step["nulls"] = "nil"
        elif may_be_null:
            step["nulls"] = "empty" if any(blank is not ABSENT for blank in wanted.blanks) else "omit"
    if wanted.format == "csv":
        step |= wanted.options
        step |= {"encoding": "utf-8-sig"} if first.content.startswith(codecs.BOM_UTF8) else {}
        step |= {"decimal": ","} if wanted.decimal_mark == "," else {}
        step |= {"newline": "\n"} if b"\r" not in first.content else {}
    if wanted.has_rows:
        step |= {key: value for key, value in _column_options(wanted, needs_columns) if value}
    return step


def _column_options(wanted: Side, needs_columns: bool) -> Iterator[tuple[str, Any]]:
    rows = [row for tree in wanted.trees for row in tree]
    cells = {name: [row[name] for row in rows if has_value(row.get(name))] for name in rows[0]}
    yield "columns", list(cells) if needs_columns else None
    yield "text_columns", [name for name, values in cells.items() if _must_stay_text(wanted, values)]
    dates = [name for name, values in cells.items() if values and all(_DATE_CELL.fullmatch(str(one)) for one in values)]
    yield "types", dict.fromkeys(dates if wanted.format == "xlsx" else (), "date")


def _must_stay_text(wanted: Side, values: Sequence[Any]) -> bool:
    """Whether the writer would take the texts of a column for numbers."""
    if wanted.format == "xlsx":
        return not any(map(is_number, values)) and any(isinstance(text, str) and text.isdigit() for text in values)
    return wanted.decimal_mark == "," and any("." in text and PLAIN_NUMBER.fullmatch(text) for text in values)
