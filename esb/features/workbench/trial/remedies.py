"""Edits of the editor's text that mend an error of a map, or settle a guess. Pure."""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import pairwise
from typing import Any, Final

from esb.config.map_fields import Computed, Each, Fixed, MapEntry, MapSpec, expressions_of
from esb.config.marks import MapMark
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.toml.positions import Positions
from esb.config.toml.writer import format_expression
from esb.errors import ExpressionError, MessageError
from esb.expressions.selectors import is_selection
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Call, Index, ListLiteral, Macro, MapLiteral, Name, Select, children
from esb.features.new_map.expression import literal
from esb.features.workbench.requests import Edit, Remedy
from esb.features.workbench.trial.choices import Choices
from esb.message.xml.element_text import TEXT_KEY, is_attribute

_MARK_WITH_OFFER: Final = re.compile(r".*\n?(?:# if it is a code: .*\n?)?")
_UP_TO_VALUE: Final = re.compile(r"""(?:\s*#.*\n)*(?:"[^"\n]*"|'[^'\n]*'|[^=\n#"'])+= *""")
_Change = tuple[Computed | Fixed, str]
"""A value of a map, and the expression that takes its place."""
_BINDINGS: Final = ("bind", "optMap", "optFlatMap")
"""Macros whose variable has one value."""
_TOLERANT: Final = ("==", "!=", "<", "<=", ">", ">=", "in", "has", "or", "orValue", "hasValue")
"""Calls that have a value although a field is missing."""


class RemedyFinder:
    """Proposes edits of the editor's `text` that correct an error of a map. `config` was loaded with that text."""

    def __init__(self, text: str, config: Config, choices: Choices) -> None:
        self._text = text
        self._config = config
        self._choices = choices
        self._entries = {f"map.{one.name}.{it.label}": (one, it) for one in config.maps.values() for it in one.entries}

    @cached_property
    def _positions(self) -> Positions:
        return Positions(self._text, broken=True)

    def find(self, error: MessageError, field: str) -> list[Remedy]:
        """The remedies for the error of a field, which is named as in `Field.place`."""
        if not isinstance(error, ExpressionError):
            return []
        if error.code == "M251":
            return self._correct_missing(error, field)
        written = expressions_of(self._find_value(error.place if error.place in self._entries else field))
        edits = self._list_edits(
            (one, error.for_all_items) for one in written if len(written) == 1 or one.text == error.text
        )
        return [{"kind": "all", "edits": edits}] if edits and error.for_all_items else []

    def _correct_missing(self, error: ExpressionError, field: str) -> list[Remedy]:
        """Returns the remedy for a missing field: read another branch of its choice, or make it optional.

        A rule is not made optional if it would then lose the value of a branch that it does not read.
        """
        rules = list(self._with_named(expressions_of(self._find_value(field))))
        if edits := self._list_edits((one, new) for one in rules if (new := self._choices.read_others(one))):
            return [{"kind": "branch", "edits": edits}]
        is_safe = not any(self._choices.loses_branch(one, error) for one in rules)
        edits = self._list_edits(self._make_optional(error, field)) if is_safe else []
        return [{"kind": "optional", "edits": edits}] if edits else []

    def _with_named(self, rules: Iterable[Computed]) -> Iterator[Computed]:
        """Yields these rules of a map, and the `let` values that they read, which may be those of an enclosing map."""
        named = [(it.path[0], it.value) for _, it in self._entries.values() if it.role == "let"]
        found = list(rules)
        for rule in found:
            yield rule
            names = set(_list_names(parse(rule.text)))
            found += [one for name, one in named if name in names and isinstance(one, Computed) and one not in found]

    def _find_value(self, field: str) -> Computed | Fixed | Each | None:
        """Finds the definition that an error names: the value of a map's field, or the list of a step with `each`."""
        if field in self._entries:
            return self._entries[field][1].value
        for place, name in leaves(self._config.raw_values):
            if place[-1] == "map" and field == f"map.{name}.each" and (*place[:-1], "each") in self._positions:
                step: Any = self._config.raw_values
                for key in place[:-1]:
                    step = step[key]
                return Each.of_options(step["each"], step.get("by", ()), name, place[:-1])
        return None

    def _make_optional(self, error: ExpressionError, field: str) -> Iterator[_Change]:
        """Yields the changes that make a failing field or list optional.

        A named value is wrapped where it is used. Its definition stays, because an optional would not fit its other
        uses.
        """
        value = self._find_value(field)
        if isinstance(value, Each) and not self._drops_others(value.items.text, error.place):
            items = value.items.text + ("[*]" if is_selection(parse(value.items.text)) else "")
            keys = [(key, f"optional({key.text})") for key in value.by if key.text == error.text]
            yield from keys or [(value.items, f"default({items}, [])")]
        elif isinstance(value, Computed) and self._entries[field][1].role != "let":
            text = value.text
            part = _find_part(parse(value.text), error.offset)
            start, end = (0, len(text)) if part is None else (part.start, part.end)
            if not self._drops_others(text, error.place, part):
                yield value, f"{text[:start]}optional({text[start:end]}){text[end:]}"
                yield from _tie_companions(*self._entries[field], text, error.place) if part is None else ()

    def _drops_others(self, text: str, missing: str, part: Any = None) -> bool:
        """Whether making an expression optional would lose other items, or their total.

        That is so if the missing path belongs to only one of several items in it.
        """
        entries = (entry for _, entry in self._entries.values() if entry.role == "let")
        named = [(one.path[0], one.value.text) for one in entries if isinstance(one.value, Computed)]
        ways = _list_ways(text, part or parse(text), missing, named)
        return any(_is_one_of_several(*pair) for way in ways for pair in pairwise(way))

    def _list_edits(self, changes: Iterable[_Change]) -> list[Edit]:
        """Converts changes of values to edits of the editor's text. Values in other files are skipped."""
        edits = []
        for old, new in changes:
            place = old.place[:-1] if isinstance(old, Fixed) and isinstance(old.value, str) else old.place
            if place in self._positions:
                edits.append(_make_edit(self._text, *self._positions.span(place), format_expression(new)))
        return edits


def _list_names(node: Any) -> Iterator[str]:
    yield from [node.name] if isinstance(node, Name) else (name for one in children(node) for name in _list_names(one))


def _find_part(node: Any, offset: int) -> Any:
    """Returns the innermost item of a list or object literal at this offset, or None.

    Only that item is made optional, so that the other items stay.
    """
    is_loop = isinstance(node, Macro) and node.name == "map"
    parts = node.arguments[-1:] if is_loop else children(node) if isinstance(node, (ListLiteral, MapLiteral)) else ()
    for part in (part for part in parts if part.start <= offset < part.end):
        return _find_part(part, offset) or (None if is_loop else part)
    return None


def _list_ways(text: str, node: Any, path: str, named: Sequence[tuple[str, str]] = ()) -> Iterator[tuple[Any, ...]]:
    """Finds the uses of a field's `path` in an expression, and yields for each the chain of syntax nodes from `node`
    down to it.

    It also follows variables into their definitions, which `named` has.
    """
    if text[node.start : node.end] == path:
        yield (node,)
    below = [(text, child, named) for child in children(node)]
    if isinstance(node, Name):
        others = [one for one in named if one[0] != node.name]
        below = [(source, parse(source), others) for name, source in named if name == node.name]
    yield from ((node, *way) for source, child, rest in below for way in _list_ways(source, child, path, rest))


def _is_one_of_several(parent: Any, child: Any) -> bool:
    is_loop = isinstance(parent, Macro) and bool(parent.variables) and parent.name not in _BINDINGS
    return child is not parent.operand if is_loop else isinstance(parent, (ListLiteral, MapLiteral))


def _needs(text: str, path: str) -> bool:
    """Whether an expression is sure to give no value when the field at `path` is missing."""
    return any(all(map(_needs_its_parts, way[:-1])) for way in _list_ways(text, parse(text), path))


def _needs_its_parts(node: Any) -> bool:
    if isinstance(node, Macro) and node.name == "default":
        return isinstance(node.arguments[0], ListLiteral) and not node.arguments[0].items
    return node.name not in _TOLERANT if isinstance(node, (Call, Macro)) else isinstance(node, (Select, Index))


def _tie_companions(spec: MapSpec, entry: MapEntry, expression: str, missing: str) -> Iterator[_Change]:
    """Yields the changes that leave out the fields which must not remain alone when a field is missing.

    These are the attributes of an element whose text is missing, and the constants of an object whose other fields all
    read below the `missing` path.
    """
    fields = [one for one in spec.entries if one.role != "let"]
    roots = ("body", "item", "outer", *(one.path[0] for one in spec.entries if one.role == "let"))
    parents = (node for way in _list_ways(expression, parse(expression), missing) for node in way[-2:-1])
    is_parent = missing.partition(".")[0] in roots and any(isinstance(node, (Select, Index)) for node in parents)
    for depth in range(1, len(entry.path)):
        group = [one for one in fields if one.path[:depth] == entry.path[:depth]]
        is_absent = is_parent and all(_needs(text.text, missing) for one in group for text in expressions_of(one.value))
        if is_absent and len(group) < len(fields):
            yield from (_tie(one.value, missing) for one in group if isinstance(one.value, Fixed))
            return
    attributes = (one for one in fields if one.path and is_attribute(one.path[-1]))
    for one in attributes:
        if (*one.path[:-1], TEXT_KEY) == entry.path and not isinstance(one.value, Each):
            yield _tie(one.value, expression)


def _tie(value: Computed | Fixed, condition: str) -> _Change:
    if isinstance(value, Computed):
        return value, f"optional({condition}).optFlatMap(_, optional({value.text}))"
    return value, f"optional({condition}).optMap(_, {literal(value.value)})"


def settle_guess(text: str, positions: Positions, mark: MapMark) -> list[Remedy]:
    """Returns the editor's quick fixes for a GUESS comment in a suggested map.

    One takes the alternative rule, if there is one, and one keeps the written rule. Both remove the comment.
    """
    line = sum(len(one) + 1 for one in text.split("\n")[: mark.line - 1])
    start = line + len(text[line : line + mark.column - 1].rstrip())
    comment = _MARK_WITH_OFFER.match(text, start)
    assert comment is not None
    drop = _make_edit(text, start, comment.end(), "\n" if start > line else "")
    remedies: list[Remedy] = [{"kind": "keep", "edits": [drop]}]
    if not mark.rival:
        return remedies
    key = _UP_TO_VALUE.match(text, line)
    if key:
        where = positions.position_at(key.end())
        for place in (place for place in positions.paths if positions.position(place) == where):
            rule = _make_edit(text, *positions.span(place), format_expression(mark.rival))
            return [{"kind": "other", "edits": [rule, drop]}, *remedies]
    return remedies


def _make_edit(text: str, start: int, end: int, new: str) -> Edit:
    return {"start": start, "old": text[start:end], "new": new}
