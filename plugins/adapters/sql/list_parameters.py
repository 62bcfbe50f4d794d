"""Refuses, or warns of, a list in a parameter that a statement compares with one value.

A list is bound as one string of JSON, which equals no key. `NOT IN (:skus)` would therefore be true for each row.
So would the right spelling of that condition for an empty list, which is therefore parked.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final

from esb_plugins.adapters.sql.address import Kind, parse_address
from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.database import Database, bad_value
from esb_plugins.adapters.sql.options import SqlTarget, only_reads
from esb_plugins.adapters.sql.parameter_places import ColumnPlace, find_uses
from esb_plugins.adapters.sql.statement_columns import change_of
from esb_plugins.adapters.sql.statement_nodes import Node, items_of, nodes_of, path_of
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect
from esb_plugins.adapters.sql.table_changes import ask_about
from msgspec import Struct

from esb import has_vanished, note_guess

_SIGN_CHARACTERS: Final = "<>=!@#:|~-"
_PHRASES: Final = ("NOT IN", "NOT LIKE", "NOT ILIKE", "IS NOT", "IS DISTINCT", "IS NOT DISTINCT")
_NEGATED: Final = ("NOT IN", "ALL", "<>", "!=", "NOT LIKE", "NOT ILIKE", "IS NOT", "IS DISTINCT")
_BEFORE_MEMBERS: Final = ("IN", "NOT IN", "ANY", "SOME", "ALL", "FIND_IN_SET")
_PLAIN_SIGNS: Final = ("=", "==", "<>", "!=", "<", "<=", ">", ">=", "<=>", "LIKE", "NOT LIKE")
_SIGNS: Final = (*_PLAIN_SIGNS, "ILIKE", "NOT ILIKE", "IS", "IS NOT", "IS DISTINCT", "IS NOT DISTINCT", "BETWEEN")
_BEFORE_ASSIGNMENT: Final = ("SET", "UPDATE", "EXEC", "EXECUTE", "DECLARE", ",")
_AFTER_ASSIGNMENT: Final = ("=", "WHERE", "ON", "WHEN", "HAVING")
_STRING_FUNCTIONS: Final = ("UPPER", "LOWER", "TRIM", "LTRIM", "RTRIM")
_NULL_FUNCTIONS: Final = ("COALESCE", "IFNULL", "ISNULL", "NVL", "NULLIF")
_WRAPPERS: Final = (*_STRING_FUNCTIONS, *_NULL_FUNCTIONS, "CAST", "SELECT", "VALUES", "ARRAY")
"""Words after which a list is still one string. Any other function may take its JSON apart."""
_UNPACKING: Final = ("JSON_EACH", "JSON_TABLE", "JSON_ARRAY_ELEMENTS", "JSONB_ARRAY_ELEMENTS", "OPENJSON", "UNNEST")
_SPLITTING: Final = ("STRING_TO_ARRAY", "STRING_TO_TABLE", "STRING_SPLIT")
_NEGATING: Final = ("NOT", "NOT IN", "EXCEPT", "MINUS")
_UNEQUAL: Final = ("<>", "!=", "NOT LIKE", "NOT ILIKE")
_AFTER_CONDITION: Final = ("AND", "OR", "THEN", "WHERE", "RETURNING", "UNION", ",", "INSERT", "UPDATE", "DELETE")
_READS_JSON: Final = frozenset(("->", "->>", "#>", "#>>", "JSON", "JSONB"))
_JSON_PATH: Final = re.compile(r"'\$((?:\.\w+(?=[.\[']))*)")
"""The plain names at the start of a path such as `'$.order.lines[*]'`."""
_FIELD: Final = re.compile(r"->>? '([^\W\d]\w*)'|#>>? '\{(\w+(?:,\w+)*)\}'")


class Comparison(Struct, frozen=True):
    """A place where a statement compares the parameter with this `number` with a column.

    `column` is in lower case, or "" for an expression. With `is_plain` the parameter directly follows a usual operator.
    """

    number: int
    sign: str
    column: str
    is_plain: bool = False

    @property
    def is_member(self) -> bool:
        """Whether the operator tests for membership, as IN and ANY do."""
        return self.sign in _BEFORE_MEMBERS


class ListGuard(Struct, frozen=True):
    """Checks that a field which a statement compares with one value is not a list or a map.

    With `is_doubt` such a value may also be meant for a text column that holds JSON.
    """

    field: str
    cure: str
    is_doubt: bool

    def check(self, row: Mapping[str, Any]) -> None:
        """Raises Rejected if the field is a list or a map. With `is_doubt` it parks the delivery instead."""
        if not isinstance(row[self.field], dict | list):
            return
        if not self.is_doubt:
            fault = f"the field {self.field} is a list or a map, and the statement compares it with one value"
            raise bad_value(f"{fault}. Hint: {self.cure}")
        note_guess(
            f"the list or map in :{self.field} is compared as one string of JSON",
            f"{self.cure}. If that string is meant, set the field with toJson()",
            is_notice=True,
        )


class ExclusionGuard(Struct, frozen=True):
    """Checks the list of a statement that changes the rows which are not in it. With `is_null_empty` null and an
    empty text would match every row too. `path` leads to the list, if the field is a document around it.
    """

    field: str
    is_null_empty: bool
    path: tuple[str, ...] = ()

    def check(self, row: Mapping[str, Any]) -> None:
        """Parks the delivery if the list is empty."""
        value = _find_list(row[self.field], self.path)
        if value in ("[]", "{}") or (value in (None, "") and self.is_null_empty):
            value = []
        if isinstance(value, dict | list) and has_vanished(len(value)):
            note_guess(
                f"the list in :{self.field} is empty, so the statement would change every row that it compares with it",
                "check whether the sender has lost its data",
                is_notice=True,
            )


def _find_list(value: Any, path: Sequence[str]) -> Any:
    """Returns the value at a path of a document, which may be JSON text. A missing list is an empty one."""
    if path and isinstance(value, str):
        with suppress(ValueError, RecursionError):  # the database refuses such a text
            value = json.loads(value)
    for name in path:
        if isinstance(value, dict):
            value = [] if value.get(name) is None else value[name]
    return value


type Guard = ListGuard | ExclusionGuard


async def read_list_guards(
    options: SqlTarget, database: Database, sql: str, names: Sequence[str], types: Sequence[Column]
) -> list[Guard]:
    """Returns a `ListGuard` for each parameter that the statement compares with one value, and that takes no list.

    `names` and `types` describe the parameters. The guards that refuse come first. Each list that selects the rows
    to spare gets an `ExclusionGuard`.
    """
    kind = parse_address(options.sql).kind
    compared = [item for item in find_comparisons(sql, kind) if not _takes_list(types[item.number])]
    change = change_of(sql, kind, database.dialect.fold)
    if compared and change is not None:
        documents = {name.lower() for name, *_ in await ask_about(database, database.dialect.json_columns, change.name)}
        uses = find_uses(sql, kind)
        stored = {(names[use.number], str(use.place.key).lower()) for use in uses if isinstance(use.place, ColumnPlace)}
        compared = [item for item in compared if item.column not in documents]
        compared = [item for item in compared if (names[item.number], item.column) not in stored]
    guards = []
    for item in compared:
        field = names[item.number]
        is_refused = item.is_member or (item.is_plain and only_reads(options))
        guards.append(ListGuard(field, _cure(database.dialect, field, item.sign), is_doubt=not is_refused))
    guards.sort(key=lambda guard: guard.is_doubt)
    return [*guards, *([] if only_reads(options) else _exclusion_guards(sql, kind, names))]


def _exclusion_guards(sql: str, kind: Kind, names: Sequence[str]) -> Iterator[ExclusionGuard]:
    excluded = find_exclusions(sql, kind)
    unpacked = set(_unpacked_parameters(nodes_of(sql, kind)))
    paths = find_list_paths(sql, kind)
    for number in sorted(excluded):
        field = names[number]
        has_own_test = any(name == field and other not in excluded for other, name in enumerate(names))
        path = paths.get(number, ())
        is_unpacked = number in unpacked or bool(path)
        yield ExclusionGuard(field, is_null_empty=is_unpacked and not has_own_test, path=path)


def _takes_list(parameter: Column) -> bool:
    return parameter.is_array or parameter.kind in ("json", "record", "multirange")


def _cure(dialect: Dialect, field: str, sign: str) -> str:
    """Returns advice on how to compare a column with the items of a list in this dialect."""
    is_negated = sign in _NEGATED
    if dialect.arrays:
        return f"write <> ALL(:{field})" if is_negated else f"write = ANY(:{field})"
    if not dialect.in_json_list:
        return "it is bound as JSON, so select its items with a JSON function of the database"
    condition = dialect.in_json_list.format(sign="NOT IN" if is_negated else "IN", field=field)
    if is_negated:
        condition += f" AND :{field} <> ''"  # null has no items either, and would match each row
    return f"write {condition}"


def find_comparisons(sql: str, kind: Kind) -> list[Comparison]:
    """Finds the parameters that a statement compares as a whole with a column or an expression.

    A parameter is left out if it is passed to a function that may take its JSON apart.
    """
    return list(_comparisons(_with_whole_signs(nodes_of(sql, kind))))


def find_exclusions(sql: str, kind: Kind) -> set[int]:
    """Finds the numbers of the parameters whose items a negated condition reads, also through a name of WITH.

    Such conditions are NOT IN, `<> ALL`, NOT EXISTS and EXCEPT.
    """
    nodes = _with_whole_signs(nodes_of(sql, kind))
    negated = list(_negated(nodes, is_negated=False))
    words = {node.word for node in negated}
    for name, query in _named_queries(nodes):
        if name in words:
            negated += _negated(query, is_negated=True)
    whole = {item.number for item in _comparisons(nodes) if not item.is_member}
    return {node.number for node in negated if node.text == PARAMETER} - whole


def _negated(nodes: list[Node], *, is_negated: bool) -> Iterator[Node]:
    """Yields the nodes of all negated conditions."""
    is_in_negation = is_negated
    for before, node in pairwise([Node(""), *nodes]):
        if node.word in _NEGATING or (node.word == "ALL" and before.word in _UNEQUAL):
            is_in_negation = True
        elif node.word in _AFTER_CONDITION:
            is_in_negation = is_negated
        if is_in_negation:
            yield node
        yield from _negated(node.inner, is_negated=is_in_negation)


def _named_queries(nodes: list[Node]) -> Iterator[tuple[str, list[Node]]]:
    """Yields the name and the nodes of each query of WITH."""
    name = ""
    for before, node in pairwise(nodes):
        if before.word in ("WITH", "RECURSIVE", ","):
            name = node.word
        elif before.word in ("AS", "MATERIALIZED") and node.inner:
            yield name, node.inner


def _unpacked_parameters(nodes: list[Node]) -> Iterator[int]:
    """Yields the parameters that a function turns into rows. Null gives no rows, like an empty list."""
    for before, node in pairwise([Node(""), *nodes]):
        if before.word.startswith((*_UNPACKING, *_SPLITTING)):
            yield from (argument.number for argument in node.inner if argument.text == PARAMETER)
        yield from _unpacked_parameters(node.inner)


def find_list_paths(sql: str, kind: Kind) -> dict[int, tuple[str, ...]]:
    """Finds, by the number of a parameter, the path of the list inside it that a function turns into rows."""
    return dict(_list_paths(_with_whole_signs(nodes_of(sql, kind))))


def _list_paths(nodes: list[Node]) -> Iterator[tuple[int, tuple[str, ...]]]:
    for before, node in pairwise([Node(""), *nodes]):
        if before.word.startswith(_UNPACKING):
            arguments = list(_flattened(node.inner))
            numbers = [argument.number for argument in arguments if argument.text == PARAMETER]
            if len(numbers) == 1:
                yield numbers[0], _path_in([argument.text for argument in arguments])
        yield from _list_paths(node.inner)


def _flattened(nodes: list[Node]) -> Iterator[Node]:
    for node in nodes:
        yield node
        yield from _flattened(node.inner)


def _path_in(tokens: Sequence[str]) -> tuple[str, ...]:
    """Returns the names that `->`, `#>` and the first JSON path select in the arguments of a function."""
    names: list[str] = []
    for before, token in pairwise(tokens):
        if path := _JSON_PATH.match(token):
            return (*names, *path[1].split(".")[1:])
        if field := _FIELD.fullmatch(f"{before} {token}"):
            names += (field[1] or field[2]).split(",")
        elif before in ("->", "->>", "#>", "#>>"):
            break
    return tuple(names)


def _with_whole_signs(nodes: list[Node]) -> list[Node]:
    """Joins the tokens of each operator of several characters or words, such as `<>` or NOT IN, into one node."""
    joined: list[Node] = []
    for node in nodes:
        last = joined[-1].word if joined else " "
        if not (last + node.text).strip(_SIGN_CHARACTERS):
            joined[-1] = Node(last + node.text)
        elif f"{last} {node.word}" in _PHRASES:
            joined[-1] = Node(f"{last} {node.word}")
        elif not (last in _PHRASES and node.word == "FROM"):
            joined.append(Node(node.text, _with_whole_signs(node.inner), node.number))
    return joined


def _comparisons(nodes: list[Node]) -> Iterator[Comparison]:
    is_assignment = False
    for at, node in enumerate(nodes):
        yield from _comparisons(node.inner)
        is_sign = node.word in (*_SIGNS, *_BEFORE_MEMBERS) and not (is_assignment and node.text == "=")
        if is_sign and 0 < at < len(nodes) - 1:
            yield from _operands(nodes[at - 1], node.word, nodes[at + 1 :])
        if node.word in (*_BEFORE_ASSIGNMENT, *_AFTER_ASSIGNMENT):
            is_assignment = node.word in _BEFORE_ASSIGNMENT


def _operands(left: Node, sign: str, right: list[Node]) -> Iterator[Comparison]:
    """Yields a `Comparison` for each parameter on either side of the operator `sign`.

    A test such as `:skus <> '[]'` or `:skus IS NULL` is about the JSON itself, and is left out.
    """
    if sign in _BEFORE_MEMBERS and right[0].text != "(":
        return
    is_plain = sign in _PLAIN_SIGNS and right[0].text == PARAMETER
    numbers = _whole_parameters(right)
    if sign == "BETWEEN":
        numbers += _whole_parameters(right[2:])
    for number in numbers:
        yield Comparison(number, sign, left.name.lower(), is_plain)
    path, _ = path_of(right)
    if left.text == PARAMETER and path and path[0].word != "NULL":
        yield Comparison(left.number, sign, path[-1].name.lower())


def _whole_parameters(nodes: list[Node]) -> list[int]:
    """Returns the numbers of the parameters that the expression at the start of `nodes` uses as whole values.

    Such a parameter is the expression itself, or one of its members in brackets.
    """
    if not nodes or _READS_JSON.intersection(node.word for node in nodes[1:3]):
        return []
    if nodes[0].text == PARAMETER:
        return [nodes[0].number]
    if nodes[0].word in _WRAPPERS:
        return _whole_parameters(nodes[1:])
    return [number for item in items_of(nodes[0].inner) for number in _whole_parameters(item)]
