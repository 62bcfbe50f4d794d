"""The fields of a sample as a tree, each with its part of a path. Pure.

The items of a list are shown as one, with the fields of all. Items that a qualifier tells apart are shown each."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from esb.expressions.absent_fields import BodyUse
from esb.expressions.body_reads import Keys
from esb.features.workbench.requests import FieldNode, InputTree
from esb.groups import group_by, group_pairs
from esb.message.bodies.comparison import format_value
from esb.message.trees.tree_rules import TreeRules
from esb.message.xml.element_text import TEXT_KEY, element_text

MAX_NODES: Final = 2000
MAX_VALUE_CHARS: Final = 80
_MAX_VALUES: Final = 3
_MAX_CHOICES: Final = 20
_PLAIN_NAME: Final = re.compile(r"(?!(?:true|false|null|in)$)[A-Za-z_][A-Za-z0-9_]*")
_QUALIFIER_NAME: Final = re.compile(r"@?[\w:-]*(role|type|kind|qual\w*|parvw|iddat)(_?code)?|@?(use|system|key)", re.I)
_QUALIFIER_VALUE: Final = re.compile(r"\w[\w .:/-]{0,79}")
_QUALIFIERS_OF_SEGMENTS: Final = frozendict({"OBX": ("3.1",), "OBR": ("4.1",), "NK1": ("3.1",)})
_QUALIFIERS_OF_REPETITIONS: Final = ("5", "7", "4", "2", "3")
"""The components that give the kind of an identifier, a name, an address or a telephone number in HL7."""


def describe_tree(body: Any, format: str, use: BodyUse | None) -> InputTree:
    """Describes a body as a tree of fields. With `use`, the fields that no step reads are marked as unused."""
    builder = _TreeBuilder(TreeRules.of(format))
    root = builder.describe({"key": "body", "step": "body"}, [body], ())
    if use is not None:
        for path in use.unused(builder.leaves):
            for node in builder.leaves[path]:
                node["is_unused"] = True
    return {"maps": [], "root": root, "is_cut": builder.count > MAX_NODES}


def shorten(text: str, most: int = MAX_VALUE_CHARS) -> str:
    return text if len(text) <= most else f"{text[: most - 1]}…"


def format_step(name: str, *, is_numbered: bool = False) -> str:
    """The part of a path that takes a field. It has no single quote, which would end a text of TOML."""
    if _PLAIN_NAME.fullmatch(name) or (is_numbered and name.isascii() and name.isdigit()):
        return f".{name}"
    return f"[{json.dumps(name, ensure_ascii=not name.isprintable())}]".replace("'", "\\u0027")


class _TreeBuilder:
    """Builds the field tree of one sample, up to `MAX_NODES`. `leaves` collects the nodes with values, by path."""

    def __init__(self, rules: TreeRules) -> None:
        self._rules = rules
        self.count = 0
        self.leaves: dict[Keys, list[FieldNode]] = {}

    def describe(self, node: FieldNode, values: Sequence[Any], path: Keys) -> FieldNode:
        """Fills a node of the sample's field tree with example values and children, from all values of its field."""
        lists = [value for value in values if type(value) is list]
        if node.get("key", "").isdigit():
            name = self._find_name(path)
            if name:
                node["name"] = name
        items = [item for value in values for item in (value if type(value) is list else [value])]
        if lists:
            node["count"] = len(items)
        singles = [text for text in map(element_text, items) if not isinstance(text, (Mapping, list))]
        if singles:
            shown = dict.fromkeys(text if isinstance(text, str) else format_value(text) for text in singles[:100])
            node["values"] = [shorten(text) for text in islice(shown, _MAX_VALUES)]
            has_attributes = any(isinstance(item, Mapping) and TEXT_KEY in item for item in items)
            self.leaves.setdefault((*path, TEXT_KEY) if has_attributes else path, []).append(node)
        qualifier = self._find_qualifier(lists, items, path) if lists else ""
        found = self._choices(items, qualifier, path) if qualifier else self._fields(items, path)
        if children := [self.describe(*child) for child in found if self._has_room()]:
            node["children"] = children
        return node

    def _find_name(self, path: Keys) -> str:
        """Returns the shortest name of a field that its format numbers, such as `PID.3` in HL7, or "".

        The name is looked up under the path from the last key that is no number.
        """
        start = max((at for at, key in enumerate(path) if not key.isdigit()), default=None)
        if self._rules.names_in is None or start is None or not path[-1].isdigit():
            return ""
        names = self._rules.names_in(tuple(path[start:-1]))
        return min((name for name, number in names.items() if str(number) == path[-1]), key=len, default="")

    def _has_room(self) -> bool:
        self.count += 1
        return self.count <= MAX_NODES

    def _fields(self, items: Sequence[Any], path: Keys) -> Iterator[tuple[FieldNode, list[Any], Keys]]:
        entries = (
            item.items() if isinstance(item, Mapping) else enumerate(item) if type(item) is list else ()
            for item in items
        )
        fields: dict[str | int, list[Any]] = group_pairs(pair for pairs in entries for pair in pairs)
        is_numbered = self._rules.numbered
        for key, values in fields.items():
            if isinstance(key, int):
                yield {"key": str(key), "step": f"[{key}]"}, values, path
            elif key != TEXT_KEY and not (is_numbered and key == "at"):
                yield {"key": str(key), "step": format_step(str(key), is_numbered=is_numbered)}, values, (*path, key)

    def _choices(self, items: Sequence[Any], field: str, path: Keys) -> Iterator[tuple[FieldNode, list[Any], Keys]]:
        groups = group_by(items, lambda item: _read_qualifier(item, field))
        for value, members in groups.items():
            written = value if value.isascii() and value.isalnum() else f'"{value}"'
            yield {"step": f"[{field}={written}]"}, members, path

    def _find_qualifier(self, lists: Sequence[list[Any]], items: Sequence[Any], path: Keys) -> str:
        """The field whose value tells the items of each list apart; "" when there is none."""
        if len(items) < 2 or not all(isinstance(item, Mapping) for item in items):
            return ""
        names: Sequence[str]
        if self._rules.numbered and path:
            names = _QUALIFIERS_OF_REPETITIONS if path[-1].isdigit() else _QUALIFIERS_OF_SEGMENTS.get(path[-1], ("1",))
        else:
            names = tuple(name for name in map(str, items[0]) if _QUALIFIER_NAME.fullmatch(name))
        for name in names:
            values = {_read_qualifier(item, name) for item in items}
            is_count = self._rules.numbered and name == "1" and all(map(str.isdigit, values))
            is_usable = len(values) <= _MAX_CHOICES and all(map(_QUALIFIER_VALUE.fullmatch, values)) and not is_count
            if is_usable and all(len({_read_qualifier(item, name) for item in one}) == len(one) for one in lists):
                return name
        return ""


def _read_qualifier(item: Any, field: str) -> str:
    for name in field.split("."):
        item = item.get(name) if isinstance(item, Mapping) else item if name == "1" else None
    value = element_text(item)
    return value if isinstance(value, str) else ""
