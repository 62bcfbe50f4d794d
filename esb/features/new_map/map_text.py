"""Writes an outline as the TOML of maps and lookups, with a comment for each mark."""

import csv
import io
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import chain, count
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.marks import ALSO_FITS, MapMark, MarkKind
from esb.config.toml.writer import format_expression, format_key, format_value
from esb.features.new_map.expression import (
    Expression,
    Ref,
    compose,
    free_name,
    if_present,
    join,
    literal,
    with_variables,
)
from esb.features.new_map.marks import ONE_ITEM, Rival, shorten
from esb.features.new_map.names import local_name, singular
from esb.features.new_map.outline import (
    CodeSource,
    Each,
    Fields,
    MapGap,
    MapRule,
    Node,
    Wrapped,
    children_of,
    format_path,
    list_refs,
)
from esb.features.new_map.outline import without_lists as field_path
from esb.features.new_map.scopes import Keys
from esb.redaction import printable

_LINE_CHARS: Final = 120
_LONG_KEY_CHARS: Final = 36
_MAX_NAME_CHARS: Final = 44
_LONG_PATH_CHARS: Final = 40


class NamedValues:
    """The named values (`let`) of one map, with which its expressions are written.

    `outer` are the names of the enclosing map, and `item_name` is the name of this map's items.
    """

    def __init__(self, outer: NamedValues | None, item_name: str = "") -> None:
        self.outer: Final = outer
        self.depth: Final[int] = 0 if outer is None else outer.depth + 1
        self.taken: Final[set[str]] = set() if outer is None else outer.taken
        self.values: Final[dict[str, str]] = {}
        """The names of long paths, and of this map's variables in the maps within."""
        self._item_name = singular(item_name) or "record"

    def add(self, wish: str) -> str:
        """Reserves and returns a name like `wish` that no other value of these maps has."""
        name = free_name(wish, self.taken)
        self.taken.add(name)
        return name

    def name_long_paths(self, root: Node) -> None:
        """Gives a name to each long path prefix that three or more rules share.

        A prefix is named after its last field, and only if that name is unique.
        """
        paths = (re.match(r"body(\.\w+)*|", self.write((ref,))) for ref in list_refs(root))
        starts = (path[0][: dot.start()] for path in paths if path for dot in re.finditer(r"\.", path[0]))
        shared = {start: start.rpartition(".")[2] for start, count in Counter(starts).items() if count > 2}
        for start, last in shared.items():
            if [*shared.values()].count(last) != 1:
                continue
            text = self._shorten(start)
            if len(text) > _LONG_PATH_CHARS:
                self.values[text] = self.add(last if len(last) <= 24 else re.sub(r".*(?=[A-Z][a-z])", "", last))

    def _shorten(self, path: str) -> str:
        for start, name in self.values.items():
            path = name + path.removeprefix(start) if "." in start and path.startswith(f"{start}.") else path
        return path

    def write(self, expression: Expression) -> str:
        """The text of an expression in this map."""
        return "".join(part if isinstance(part, str) else self._write_ref(part) for part in expression)

    def _write_ref(self, ref: Ref) -> str:
        owner = self
        while owner.outer is not None and owner.depth > ref.depth:
            owner = owner.outer
        variable: str = ref.variable
        if variable == "item" and self.depth == owner.depth + 1:
            variable = "outer"
        elif variable != "body" and owner is not self:
            wish = owner._item_name if variable == "item" else f"{owner._item_name} {variable}"
            variable = owner.values[ref.variable] = owner.values.get(ref.variable) or self.add(wish)
        return owner._shorten(variable + "".join(ref.steps))


class LookupKey(Struct, frozen=True):
    """A field of the source that may be the key of a lookup. `rule` is the line for the map, `rows` are the pairs of
    a key and a value that the samples give, and `csv` is the file with them."""

    source: str
    rule: str
    rows: Sequence[tuple[str, str]]
    csv: str


class LookupOffer(Struct, frozen=True):
    """A proposed lookup table for a field whose value looks like a code.

    `path` is that of the field's mark in the map `map`. `section` is the `[lookup.NAME]`, which reads `file` in the
    folder `lookups`. `keys` are the candidate source fields, the most probable first.
    """

    path: str
    map: str
    name: str
    file: str
    section: str
    keys: Sequence[LookupKey]


class MapLine(Struct, frozen=True):
    """A line of TOML. `path` is the field that it gives a rule, and `place` is how errors name that rule."""

    text: str
    path: Keys | None = None
    place: str = ""


class MapWriter:
    """Writes the maps of one route. `taken` are the names of maps and lookups that the project has."""

    def __init__(self, name: str, form: str, taken: Collection[str]) -> None:
        self._name = name
        self._form = form
        self._taken = set(taken)
        self._maps: dict[str, list[MapLine]] = {}
        self.offers: Final[list[LookupOffer]] = []

    @property
    def lines(self) -> list[MapLine]:
        return [line for lines in self._maps.values() for line in (*lines, MapLine(""))][:-1]

    def write_root(self, root: Node) -> list[dict[str, Any]]:
        """Writes all maps, and returns the steps that use them."""
        name = self.new_name(self._name)
        names = NamedValues(None)
        if isinstance(root, Wrapped) and self._form in ("csv", "xlsx"):
            root = with_doubt(root.item, root.doubt)
        if isinstance(root, Each) and isinstance(root.item, Fields):
            step = {"map": name, "each": names.write(root.items)} | _by_option(root, NamedValues(names))
            is_open = root.doubt == ONE_ITEM  # any other doubt of the list is one of each value in it
            item = root.item if is_open else with_doubt(root.item, root.doubt)
            self._write_map(name, item, ("[]",), NamedValues(names, root.name))
            self._maps[name][1:1] = [MapLine(self.comment("GUESS", ("[]",), ONE_ITEM))] * is_open
            return [step]
        if isinstance(root, Fields):
            names.name_long_paths(root)
            self._write_map(name, root, (), names)
            return [{"map": name}]
        if isinstance(root, Wrapped):
            root = replace(root, item=with_doubt(root.item, root.doubt), doubt="")
        self._write_map(name, Fields({"result": root}), None, names)
        return [{"map": name}, {"set": {"body": "default(body.result, [])"}}]

    def new_name(self, wish: str) -> str:
        """A free name for a map or a lookup."""
        words = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "-", wish).lower()
        name = re.sub(r"[^a-z0-9_]+", "-", words).strip("-")[:_MAX_NAME_CHARS]
        name = next(one for one in chain([name], (f"{name}-{number}" for number in count(2))) if one not in self._taken)
        self._taken.add(name)
        return name

    def _write_map(self, name: str, node: Node, path: Keys | None, names: NamedValues) -> None:
        """Writes the TOML lines of `[map.NAME]`. Without a `path` the only field of the map is the whole document."""
        assert isinstance(node, Fields)
        self._maps[name] = []  # keeps its place before the maps within
        own = _FieldWriter(self, name, names, path)
        fields = list(own.write_sections((), node))
        lets = [MapLine(f'"let {key}" = {format_expression(text)}') for text, key in names.values.items()]
        has_own_lines = bool(lets or own.lists) or fields[0].text != ""
        header = [MapLine(f"[map.{name}]")] if has_own_lines else []
        self._maps[name] = [*header, *lets, *own.lists, *fields[0 if has_own_lines else 1 :]]

    def write_each(self, node: Each, path: Keys, names: NamedValues) -> str:
        """Writes the map for the items of a list, and returns the inline TOML table with `each` that applies it."""
        wish = singular(local_name(next(key for key in reversed(("item", *path)) if key != "[]")))
        name = self.new_name(f"{self._name}-{wish}")
        inner = NamedValues(names, node.name)
        options = {"each": names.write(node.items), **_by_option(node, inner), "map": name}
        self._write_map(name, node.item, (*path, "[]"), inner)
        return format_step(options)

    def comment(self, kind: MarkKind, path: Keys, reason: str) -> str:
        return MapMark(kind, format_path(path, self._form), reason).comment

    def offer_lookup(self, codes: Sequence[CodeSource], path: Keys, map_name: str, key: str, names: NamedValues) -> str:
        """Proposes a lookup table for a field, and returns the map's line for its most probable key."""
        name = self.new_name(f"{self._name}-{_name_field(path)}")
        keys = []
        for code in codes:
            call = compose(code.template, compose("lookup({}, {})", literal(name), code.expression))
            rule = format_expression(names.write(if_present(code.expression, call) if code.is_optional else call))
            rule = f"{key} = {rule}" if key else rule
            keys.append(LookupKey(names.write(code.expression), rule, code.rows, _format_rows(code.rows)))
        section = f'[lookup.{name}]\ncsv = "{name}.csv"\nkey = "from"\nvalue = "to"\n'
        self.offers.append(LookupOffer(format_path(path, self._form), map_name, name, f"{name}.csv", section, keys))
        return keys[0].rule


@dataclass(eq=False, repr=False)
class _FieldWriter:
    """Writes the fields of one map."""

    _writer: MapWriter
    _name: str
    _names: NamedValues
    _path: Keys | None
    lists: list[MapLine] = field(default_factory=list)
    """The named values that are lists."""

    def write_sections(self, keys: Keys, node: Fields) -> Iterator[MapLine]:
        """Yields the TOML lines of an object's fields.

        An object that contains only objects gets section headers, where that avoids long keys.
        """
        objects = [child for child in node.fields.values() if isinstance(child, Fields) and not _is_gap(child)]
        longest = max(len(".".join(field_path(path))) for path, _ in _list_fields(node, ()))
        if len(objects) == len(node.fields) and (len(objects) == 1 or longest > _LONG_KEY_CHARS):
            for key, inner in zip(node.fields, objects, strict=True):
                yield from self.write_sections((*keys, key), inner)
            return
        if keys:
            yield from (MapLine(""), MapLine(f"[map.{self._name}.{format_keys(keys)}]"))
        for below, child in _list_fields(node, ()):
            yield from self._write_field(format_keys(below), (*keys, *below), child)

    def _write_field(self, key: str, keys: Keys, node: Node) -> Iterator[MapLine]:
        path = () if self._path is None else (*self._path, *keys)
        place = ".".join(("map", self._name, *keys))
        comments = list(self._list_comments(node, path, key))
        if _is_gap(node):
            yield from map(MapLine, comments)
            return
        line = f"{key} = {self._write_value(node, path)}"
        if len(comments) == 1 and "\n" not in line and len(line) + len(comments[0]) < _LINE_CHARS - 2:
            line = f"{line}  {comments.pop()}"
        yield from map(MapLine, comments)
        yield from (MapLine(text, field_path(path), place) for text in line.split("\n"))

    def _list_comments(self, node: Node, path: Keys, key: str) -> Iterator[str]:
        """Yields the GUESS and GAP comments of a field and of the nodes inlined in it, and lookup offers."""
        writer = self._writer
        if reason := node.reason if isinstance(node, MapGap) else getattr(node, "doubt", ""):
            if isinstance(reason, Rival) and isinstance(node, MapRule) and key:
                reason = ALSO_FITS + self._names.write(reason.expression)
            else:
                reason = shorten(reason)
            yield writer.comment("GAP" if isinstance(node, MapGap) else "GUESS", path, reason)
        if isinstance(node, (MapRule, MapGap)) and node.codes and key:
            rule = writer.offer_lookup(node.codes, path, self._name, key, self._names)
            yield printable(f"# if it is a code: {rule}")
        if not (isinstance(node, Each) and isinstance(node.item, Fields)):  # else the items have their own map
            for name, child in children_of(node):
                yield from self._list_comments(child, (*path, name), "")

    def _write_value(self, node: Node, path: Keys) -> str:
        if isinstance(node, MapRule) and isinstance(node.constant, str):
            return f"{{ text = {format_value(node.constant)} }}"
        if isinstance(node, MapRule) and isinstance(node.constant, (int, Decimal)) and -(2**63) < node.constant < 2**63:
            return f"{node.constant:f}" if isinstance(node.constant, Decimal) else format_value(node.constant)
        if isinstance(node, Each) and isinstance(node.item, Fields) and not node.is_optional:
            return self._writer.write_each(node, path, self._names)
        return format_expression(self._names.write(self._inline_field(node, path)))

    def _inline_field(self, node: Node, path: Keys, loops: int = 0) -> Expression:
        value = self._inline(node, path, loops)
        return compose("optional({})", value) if isinstance(node, (Each, Wrapped)) and node.is_optional else value

    def _inline(self, node: Node, path: Keys, loops: int = 0) -> Expression:
        """Writes a node as one expression. A nested list that needs its own map becomes a named value."""
        match node:
            case MapRule():
                return node.expression
            case Fields(fields):
                entries = [
                    compose("{}: {}", literal(key), self._inline_field(child, (*path, key), loops))
                    for key, child in fields.items()
                    if not _is_gap(child)
                ]
                return ("{", *join(", ", entries), "}")
            case Wrapped():
                items = compose("[{}]", self._inline(node.item, (*path, "[]"), loops))
                return compose("({} ? {} : [])", node.condition, items) if node.condition else items
            case Each() if isinstance(node.item, Fields) and not loops:
                name = self._names.add(field_path(("items", *path))[-1])
                value = self._writer.write_each(node, path, self._names)
                self.lists.append(MapLine(f'"let {name}" = {value}', field_path(path)))
                return (name,)
            case Each():
                return self._inline_loop(node, path, loops + 1)
        return ("null",)

    def _inline_loop(self, node: Each, path: Keys, loops: int) -> Expression:
        depth = self._names.depth + loops
        item = "x" * loops
        index = "i" if loops == 1 else f"index{loops}"
        result = self._inline(node.item, (*path, "[]"), loops)
        has_index = Ref("index", depth) in result
        result = with_variables(result, depth, item, index)
        if has_index:
            return compose("{}.transformList({}, {}, {})", node.items, index, item, result)
        if result == (item,) and len(node.items) == 1:
            ref = node.items[0]
            if isinstance(ref, Ref):
                return (ref if ref.steps[-1:] == ("[*]",) else ref.with_steps("[*]"),)
        return node.items if result == (item,) else compose("{}.map({}, {})", node.items, item, result)


def _name_field(path: Keys) -> str:
    """Returns a short name for the field at a path: its last key, or for HL7 the segment with its numbers, such as
    `PID-3`.
    """
    keys = [local_name(key) for key in ("code", *field_path(path)) if key != "#text"]
    return "-".join(keys[max(at for at, key in enumerate(keys) if not key.isdigit()) :])


def _list_fields(node: Fields, above: Keys) -> Iterator[tuple[Keys, Node]]:
    for key, child in node.fields.items():
        if isinstance(child, Fields):
            yield from _list_fields(child, (*above, key))
        else:
            yield (*above, key), child


def _is_gap(node: Node) -> bool:
    """Whether a part of a suggested map has no rule that gives a value, so that only a GAP comment is left.

    The map of a list is written also if it has only gaps.
    """
    if isinstance(node, Each):
        return not isinstance(node.item, Fields) and _is_gap(node.item)
    if isinstance(node, (Fields, Wrapped)):
        return all(_is_gap(child) for _, child in children_of(node))
    return isinstance(node, MapGap)


def with_doubt(node: Node, doubt: str) -> Node:
    """Marks a rule, or each field of an object, as a GUESS with the reason `doubt`.

    This is used for a list at the top of a document, which has no path of its own for the comment.
    """
    if not doubt or isinstance(node, MapGap):
        return node
    if isinstance(node, Fields):
        return Fields({key: with_doubt(child, doubt) for key, child in node.fields.items()})
    return replace(node, doubt=node.doubt or str(doubt))  # the rival of a list is none of a field


def _by_option(node: Each, names: NamedValues) -> dict[str, Any]:
    return {"by": [names.write(key) for key in node.by]} if node.by else {}


def format_keys(keys: Keys) -> str:
    """Writes a path as a dotted TOML key. A name that a map would read otherwise is written in brackets."""
    exact = (f'["{key}"]' if re.search(r"\.|^let +\w+$|^each$|^\[|^$", key) else key for key in keys)
    return ".".join(map(format_key, exact))


def format_step(step: dict[str, Any]) -> str:
    """Writes the options of a step as an inline TOML table, with its expressions in single quotes."""

    def format_option(key: str, value: Any) -> str:
        if key == "by":
            return f"[{', '.join(map(format_expression, value))}]"
        return format_expression(value) if key == "each" else format_value(value)

    return f"{{ {', '.join(f'{key} = {format_option(key, value)}' for key, value in step.items())} }}"


def _format_rows(rows: Sequence[tuple[str, str]]) -> str:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([("from", "to"), *rows])
    return text.getvalue()
