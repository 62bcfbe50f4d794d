"""Follows the rows of files and tables through expressions, and collects the columns that these name."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from typing import Any, Final

from msgspec import Struct

from esb.config.maps.text_template import template_tokens
from esb.config.specs.components import Place
from esb.errors import OptionError
from esb.expressions import ExpressionProblems
from esb.expressions.syntax.macros import LOOP_FORMS
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import (
    Call,
    Constant,
    Index,
    ListLiteral,
    Macro,
    MapLiteral,
    Name,
    Select,
    Selector,
    Ternary,
    children,
)
from esb.message.csv.column_names import DeclaredName, NumberName, SetName
from esb.message.shapes.shape import Shape

_CONVERTING: Final = {*LOOP_FORMS, "bind"} - {"filter"}
"""The loops whose result is made by their last expression. The others choose or order items."""


class Lineage(Struct, frozen=True):
    """Tracks from which files or tables a value in an expression may come, so that its fields can be recognised as
    columns.

    The value, or each item of a list, may be a row of one of the `tables`. These are the places of reads, lookups and
    decisions. `fields` are no columns: the configuration has put them there. The variables of an expression are the
    fields of one lineage, its scope.
    """

    tables: frozenset[Place] = frozenset()
    fields: Mapping[str, Lineage] = {}
    uncertain: frozenset[str] = frozenset()
    """The `fields` that only some messages get. In the others they are still columns."""

    def with_field(self, keys: Sequence[str], value: Lineage) -> Lineage:
        """Returns a copy in which the field at the path `keys` has the lineage `value`."""
        if not keys:
            return value
        inner = self.fields.get(keys[0], NO_ROW).with_field(keys[1:], value)
        return Lineage(self.tables, {**self.fields, keys[0]: inner}, self.uncertain - {keys[0]})

    def with_item(self, item: Lineage) -> Lineage:
        """Returns the scope within an `each` loop: it adds the loop's variables, with the tables that they may come
        from. `item` describes the items of the loop.
        """
        outer = self.fields.get("item") or self.fields.get("body", NO_ROW)
        return Lineage(fields={**self.fields, "item": item, "group": item, "outer": outer})

    def tables_of(self, name: str) -> frozenset[Place]:
        """The tables of which this field may be a column."""
        return frozenset() if name in self.fields and name not in self.uncertain else self.tables

    @property
    def has_rows(self) -> bool:
        return bool(self.tables) or any(field.has_rows for field in self.fields.values())


NO_ROW: Final = Lineage()


def row_of(*tables: Place) -> Lineage:
    return Lineage(frozenset(tables))


def any_of(*lineages: Lineage) -> Lineage:
    """Merges the lineages of several alternatives, for a value that may be a row of any of their tables."""
    names = {name for lineage in lineages for name in lineage.fields}
    fields = {name: any_of(*(lineage.fields[name] for lineage in lineages if name in lineage.fields)) for name in names}
    uncertain = frozenset(name for name in names if any(lineage.tables_of(name) for lineage in lineages))
    return Lineage(frozenset(table for lineage in lineages for table in lineage.tables), fields, uncertain)


def _item_variable(node: Any) -> str:
    """The variable for the items of a loop; "" for another node. The parser leaves some loops as calls."""
    match node:
        case Macro(variables=(*_, variable)):
            return str(variable)
        case Call(name=name, arguments=(_, Name(name=variable), *_)) if name in LOOP_FORMS:
            return variable
        case Call(name=name, arguments=(*_, Name(name=variable), _)) if name.endswith("By"):
            return variable
    return ""


def _only_hands_on(node: Any) -> bool:
    """Whether a node of an expression uses only the table columns that it names, and not whole rows of its operands."""
    match node:
        case Select() | Index(index=Constant() | Selector()) | Ternary() | ListLiteral():
            return True
        case MapLiteral(entries=entries):
            return all(isinstance(key, Constant) for key, _ in entries)
        case Call(name="in", arguments=(Constant(), _)):
            return True
        case Call(name=name) | Macro(name=name):
            return name in ("size", "has", "default")
    return False


class ColumnCollector:
    """Collects the columns that expressions and templates name, for each table, in `named`.

    An invalid text names none: the linter reports it. `whole` are the tables of which other columns may be used too.
    `in_raw` are those that the variable `raw` has.
    """

    def __init__(self) -> None:
        self.named: dict[Place, set[str]] = defaultdict(set)
        self.whole: set[Place] = set()
        self.in_raw: set[Place] = set()
        self._numbers: set[tuple[Place, str]] = set()

    def add_whole(self, *values: Lineage) -> None:
        """Notes that any column of these values may be used, because they are passed on or used in a way that names no
        columns.
        """
        for value in values:
            self.whole |= value.tables
            self.add_whole(*value.fields.values())

    def add_field(self, owner: Lineage, name: str) -> Lineage:
        """Notes a field's name as a column of the tables that `owner` may be a row of, and returns the lineage of the
        field.
        """
        for table in owner.tables_of(name):
            if type(name) not in (SetName, DeclaredName):
                self.named[table].discard(name)  # such an equal name would stay
            self.named[table].add(NumberName(name) if (table, name) in self._numbers else name)
        return owner.fields.get(name, NO_ROW)

    def add_path(self, owner: Lineage, keys: Iterable[str]) -> Lineage:
        return reduce(self.add_field, keys, owner)

    def add_columns(self, body: Lineage, names: Iterable[str]) -> None:
        """Notes these column names for a body that is one row, a list of rows, or `{"rows": [...]}`."""
        for name in names:
            self.add_field(body.fields.get("rows", body), name)

    def add_shape(self, owner: Lineage, shape: Shape) -> None:
        for name, field in shape.fields().items():
            if (inner := self.add_field(owner, name)).has_rows:
                self.add_shape(inner, field.shape)

    def add_template(self, text: str | None, scope: Lineage) -> None:
        scopes = [scope]
        with suppress(OptionError):
            for token in template_tokens(text or ""):
                if token.kind in ("value", "each", "if"):
                    value = self.add_expression(token.text, scopes[-1])
                    if token.kind == "value":
                        self.add_whole(value)
                    scopes += {"each": [scopes[-1].with_item(value)], "if": scopes[-1:]}.get(token.kind, [])
                elif token.kind == "end":
                    scopes = scopes[:-1] or scopes

    def add_expression(self, text: str | None, scope: Lineage) -> Lineage:
        """Notes the columns that an expression names, and returns the lineage of its result."""
        with suppress(ExpressionProblems):
            if text and (scope.has_rows or "lookup" in text or "raw" in text):
                return self._add_node(parse(text), scope)
        return NO_ROW

    def add_set_path(self, path: str, scope: Lineage) -> None:
        """Notes the columns in a path to which a step assigns a value."""
        with suppress(ExpressionProblems):
            match parse(path):
                case Select(operand=owner, field=name) | Index(operand=owner, index=Constant(value=str(name))):
                    self.add_field(self._add_node(owner, scope), SetName(name))
                case other:
                    self._add_node(other, scope)

    def _add_number(self, node: Any, scope: Lineage) -> None:
        """Notes the column that this argument of a conversion to a number reads, if it is one."""
        match node:
            case Macro(name="default", operand=value) | Call(name="required", arguments=(value,)):
                self._add_number(value, scope)
            case Select(operand=row, field=name) | Index(operand=row, index=Constant(value=str(name))):
                owner = self._add_node(row, scope)
                self._numbers.update((table, name) for table in owner.tables_of(name))
                self.add_field(owner, name)

    def _add_node(self, node: Any, scope: Lineage) -> Lineage:
        """Notes the columns that one node of an expression names, and returns the lineage of its value."""
        if variable := _item_variable(node):
            first, *others = children(node)
            items = self._add_node(first, scope)
            results = [self._add_node(part, scope.with_field([variable], items)) for part in others]
            if node.name not in _CONVERTING:
                self.add_whole(*results)
            return any_of(*results[-1:]) if node.name in _CONVERTING else items
        parts = [self._add_node(part, scope) for part in children(node)]
        if not _only_hands_on(node):
            self.add_whole(*parts)
        match node:
            case Name(name="raw") if "raw" not in scope.fields:
                self.whole |= self.in_raw
            case Name(name=name):
                return scope.fields.get(name, NO_ROW)
            case Select(field=name) | Index(index=Constant(value=str(name))):
                return self.add_field(parts[0], name)
            case Index(index=Selector(choice=choice)) if choice is not None:
                self.add_path(parts[0], choice.field)
                return parts[0]
            case Call(name="in", arguments=(Constant(value=str(name)), _)):
                return self.add_field(parts[1], name)
            case Call(name="lookup", arguments=(Constant(value=str(name)), *_)):
                return row_of(("lookup", name))
            case Call(name="without", arguments=(*_, ListLiteral(items=names))):
                self.add_columns(parts[0], [str(item.value) for item in names if isinstance(item, Constant)])
            case Call(name="decimal" | "double", arguments=(value,)):
                self._add_number(value, scope)
            case MapLiteral(entries=entries):
                keys = [str(getattr(key, "value", "")) for key, _ in entries]
                return Lineage(fields=dict(zip(keys, parts[1::2], strict=True)))
        return any_of(*parts)
