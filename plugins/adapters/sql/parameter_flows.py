"""Finds the parameters from which an SQL expression or the result of a query takes its value. Pure functions."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise, zip_longest
from typing import Final

from esb_plugins.adapters.sql.batches import JOINED_QUERIES, TableReference, read_tables
from esb_plugins.adapters.sql.statement_nodes import DeclaredType, Node, items_of, path_of, type_at
from esb_plugins.adapters.sql.statements import PARAMETER
from msgspec import Struct
from msgspec.structs import replace

QUERY_WORDS: Final = ("SELECT", "VALUES", "VALUE", "WITH")
_NULL_FUNCTIONS: Final = ("COALESCE", "IFNULL", "ISNULL", "NVL")
_TEXT_FUNCTIONS: Final = (
    *(*_NULL_FUNCTIONS, "NULLIF", "IIF", "CONCAT", "CONCAT_WS", "REPLACE", "STUFF"),
    *("UPPER", "LOWER", "TRIM", "LTRIM", "RTRIM", "LEFT", "RIGHT", "SUBSTRING"),
)


class Flow(Struct, frozen=True):
    """A parameter in a value. It is the whole value, unless it `is_added` to an old one, or the value `is_computed`.

    `casts` are the types that a query gives it on its way. `meets_function`: one that may take it for a date.
    """

    number: int
    is_added: bool = False
    is_computed: bool = False
    meets_function: bool = False
    casts: tuple[DeclaredType, ...] = ()


class Field(Struct, frozen=True):
    """A column of a query's result, with its name in lower case. The name `*` stands for unknown columns."""

    name: str
    flows: Sequence[Flow] = ()


class Scope(Struct, frozen=True):
    """The names that may stand for parameters: `variables`, the `queries` of WITH, and the `tables` after FROM."""

    variables: Mapping[str, Sequence[Flow]] = {}
    queries: Mapping[str, Sequence[Field]] = {}
    tables: Mapping[str, Sequence[Field]] = {}

    def with_queries(self, nodes: list[Node]) -> Scope:
        """Returns the scope with the queries that a WITH among the nodes names."""
        scope = self
        for name, columns, query in named_queries(nodes):
            fields = _renamed(scope.fields_of(query), columns)
            scope = replace(scope, queries={**scope.queries, name: fields})
        return scope

    def with_tables(self, tables: Sequence[TableReference]) -> Scope:
        """Returns the scope in which the columns of these tables are visible."""
        found = {table.alias: _renamed(self._fields_of_table(table), table.columns) for table in tables}
        return replace(self, tables={**self.tables, **found})

    def _fields_of_table(self, table: TableReference) -> Sequence[Field]:
        if table.query:
            return self.fields_of(table.query)
        return self.queries.get(".".join(node.name.lower() for node in table.path), [Field("*")])

    def fields_of(self, query: list[Node], *, follows_casts: bool = True) -> list[Field]:
        """Returns the columns of a SELECT or of VALUES, each with the parameters of all its rows.

        A cast in the source of a statement gives a parameter its type. Without `follows_casts` it computes a value.
        """
        scope = self.with_queries(query)
        rows = [row for part in _parts_of(query) for row in scope._rows_of(part, follows_casts=follows_casts)]
        columns = zip_longest(*rows, fillvalue=Field(""))
        return [Field(cells[0].name, [flow for cell in cells for flow in cell.flows]) for cells in columns]

    def _rows_of(self, query: list[Node], *, follows_casts: bool) -> Iterator[list[Field]]:
        if query[0].text == "(":
            yield self.fields_of(query[0].inner, follows_casts=follows_casts)
        elif query[0].word == "SELECT":
            yield list(self._selected(query, follows_casts=follows_casts))
        else:
            for item in items_of(query[1:]):
                row = next((node.inner for node in item if node.text == "("), item)
                values = [self.flows_of(value, follows_casts=follows_casts) for value in items_of(row)]
                yield [Field(f"column{place}", flows) for place, flows in enumerate(values, 1)]

    def _selected(self, query: list[Node], *, follows_casts: bool) -> Iterator[Field]:
        tables = read_tables(query)
        scope = self.with_tables(tables)
        start = 2 if len(query) > 1 and query[1].word in ("ALL", "DISTINCT") else 1
        for item in items_of(query[start:]):
            if item[-1].text == "*":
                aliases = [item[-3].name.lower()] if len(item) > 2 else [table.alias for table in tables]
                yield from (field for alias in aliases for field in scope.tables.get(alias, [Field("*")]))
            else:
                name, value = _split_alias(item)
                yield Field(name.lower(), scope.flows_of(value, follows_casts=follows_casts))

    def flows_of(self, value: list[Node], *, follows_casts: bool = False) -> Sequence[Flow]:
        """Returns the parameters of an expression, such as `:a`, `source.a`, `n + :a` or `coalesce(:a, n)`."""
        words = [node.word for node in value]
        path, rest = path_of(value)
        if words == [PARAMETER]:
            return [Flow(value[0].number)]
        if path and not rest:
            return self._flows_of_name(path)
        if len(words) == 1 and words[0].startswith("@"):
            return self.variables.get(words[0].lower(), ())
        if words == ["("] and is_query(value[0].inner):
            return [flow for field in self.fields_of(value[0].inner, follows_casts=False) for flow in field.flows]
        if words[-1:] == ["("] and (len(words) == 1 or (len(words) == 2 and words[0] in _NULL_FUNCTIONS)):
            items = items_of(value[-1].inner)
            return [flow for item in items for flow in self.flows_of(item, follows_casts=follows_casts)]
        if words == ["ROUND", "("]:  # the statement itself says which digits to keep
            return ()
        cast = _split_cast(value) if follows_casts else None
        if cast is not None:
            inner, declared = cast
            flows = self.flows_of(inner, follows_casts=True)
            return [replace(flow, casts=(*flow.casts, declared)) for flow in flows]
        return self._added(value) or self._computed(value)

    def _computed(self, value: list[Node]) -> list[Flow]:
        has_function = _has_other_function(value)
        return [
            replace(flow, is_computed=True, meets_function=flow.meets_function or has_function)
            for flow in self.mentioned_in(value)
        ]

    def _flows_of_name(self, path: list[Node]) -> Sequence[Flow]:
        name = path[-1].name.lower()
        tables = self.tables.values() if len(path) == 1 else [self.tables.get(path[-2].name.lower(), ())]
        found = [flow for fields in tables for field in fields if field.name == name for flow in field.flows]
        return found or (self.variables.get(name, ()) if len(path) == 1 else ())

    def _added(self, value: list[Node]) -> list[Flow]:
        """Returns the parameters that an expression adds to a column, or subtracts from it."""
        signs = [at for at, node in enumerate(value) if node.text in ("+", "-")]
        if len(signs) != 1:
            return []
        left = value[: signs[0]]
        right = value[signs[0] + 1 :]
        for old, new in ((left, right), (right, left)):
            path, rest = path_of(old)
            is_column = bool(path) and (not rest or (path[0].word in _NULL_FUNCTIONS and len(rest) == 1))
            if is_column and not self.flows_of(old):
                return [replace(flow, is_added=True) for flow in self.flows_of(new)]
        return []

    def mentioned_in(self, nodes: list[Node]) -> Iterator[Flow]:
        """Yields the parameters from which the nodes may compute a value. Those of conditions are left out."""
        is_condition = False
        while nodes:
            path, rest = path_of(nodes)
            node = nodes[0]
            if node.word in ("WHEN", "WHERE", "THEN"):
                is_condition = node.word != "THEN"
            if not is_condition and node.inner and not is_query(node.inner):
                yield from self.mentioned_in(node.inner)
            elif not is_condition and path:
                yield from self._flows_of_name(path)
            elif not is_condition and (node.inner or node.text.startswith((PARAMETER, "@"))):
                yield from self.flows_of([node])
            nodes = rest if path else nodes[1:]


def _has_other_function(nodes: list[Node]) -> bool:
    """Whether an expression calls a function that does not only choose, join or change texts."""
    called = (name for name, after in pairwise(nodes) if name.name and after.text == "(")
    is_other = any(name.word not in _TEXT_FUNCTIONS for name in called)
    return is_other or any(_has_other_function(node.inner) for node in nodes)


def is_query(nodes: list[Node]) -> bool:
    """Whether the nodes within brackets are a query."""
    return bool(nodes) and nodes[0].word in ("SELECT", "WITH")


def named_queries(nodes: list[Node]) -> Iterator[tuple[str, list[Node], list[Node]]]:
    """Yields the name, the list of columns and the nodes of each query of WITH."""
    words = [node.word for node in nodes]
    if "WITH" not in words:
        return
    for item in items_of(nodes[words.index("WITH") + 1 :]):
        head = item[1:] if item[0].word == "RECURSIVE" else item
        bodies = [node for at, node in enumerate(head[1:]) if head[at].word in ("AS", "MATERIALIZED") and node.inner]
        if not bodies:
            return
        yield head[0].name.lower(), head[1].inner, bodies[0].inner
        if bodies[0] is not head[-1]:
            return


def _parts_of(query: list[Node]) -> list[list[Node]]:
    """Splits a query at each UNION, and drops its WITH part."""
    parts: list[list[Node]] = [[]]
    is_in_with = False
    for node in query:
        if node.word in JOINED_QUERIES:
            parts.append([])
        elif parts[-1] or node.word in ("SELECT", "VALUES", "VALUE") or (node.text == "(" and not is_in_with):
            parts[-1].append(node)
        elif node.word == "WITH":
            is_in_with = True
    return list(filter(None, parts))


def _renamed(fields: Sequence[Field], columns: list[Node]) -> Sequence[Field]:
    """Gives the first fields the names in a list of columns."""
    names = [item[0].name.lower() for item in items_of(columns)]
    return [*(replace(field, name=name) for field, name in zip(fields, names, strict=False)), *fields[len(names) :]]


def _split_alias(item: list[Node]) -> tuple[str, list[Node]]:
    """Splits an item of SELECT into its name and its value: `:a AS a`, `:a a`, `a = :a` or `source.a`."""
    if len(item) > 2 and item[0].name and item[1].text == "=":
        return item[0].name, item[2:]
    if len(item) > 2 and item[-2].word == "AS":
        return item[-1].name or item[-1].text.strip("'"), item[:-2]
    if len(item) > 1 and item[-1].name and item[-2].text not in ".:+-*/|%":
        return item[-1].name, item[:-1]
    return item[-1].name, item


def _split_cast(value: list[Node]) -> tuple[list[Node], DeclaredType] | None:
    """Splits `CAST(x AS type)`, `CONVERT(type, x)` or `x::type` into the value and the type."""
    words = [node.word for node in value]
    inner = value[-1].inner if value else []
    inner_words = [node.word for node in inner]
    if words == ["CAST", "("] and "AS" in inner_words:
        at = inner_words.index("AS")
        return inner[:at], type_at(inner[at + 1 :])
    if words == ["CONVERT", "("] and inner_words.count(",") == 1 and inner[0].name:
        return inner[inner_words.index(",") + 1 :], type_at(inner)
    if words[1:3] == [":", ":"] and all(node.name or node.text in ("(", "[") for node in value[3:]):
        return value[:1], type_at(value[3:])
    return None
