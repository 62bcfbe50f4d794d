"""Parses SQL into tokens that are nested by their brackets, and splits off names, lists and types. Pure functions."""

import re
from collections.abc import Callable, Iterator
from itertools import count, pairwise, takewhile
from typing import Final

from esb_plugins.adapters.sql.address import Kind
from esb_plugins.adapters.sql.names import join_name, plain_column
from esb_plugins.adapters.sql.statements import PARAMETER, tokens_of
from msgspec import Struct

_NAME: Final = re.compile(r'[^\W\d][\w$]*|".+"|`.+`|\[.+]')
_AFTER_LIST: Final = (
    "WHERE", "FROM", "INTO", "RETURNING", "OUTPUT", "ON", "WHEN", "ORDER", "LIMIT", "UNION", "DELETE", "OPTION",
)  # fmt: skip
_AFTER_TYPE: Final = ("DEFAULT", "NOT", "COLLATE", "UNSIGNED")


class Node(Struct, frozen=True):
    """A token of an SQL statement, or a pair of brackets with its `inner` nodes.

    `number` is the index of a parameter.
    """

    text: str
    inner: list[Node] = []
    number: int = -1

    @property
    def word(self) -> str:
        return self.text.upper()

    @property
    def name(self) -> str:
        """The token as an identifier without its quotes, or "" if it is no identifier."""
        return plain_column(self.text) if _NAME.fullmatch(self.text) else ""


class DeclaredType(Struct, frozen=True):
    """A type as a statement spells it, in lower case. `sizes` are the words in its brackets, such as 9, 2 or max."""

    name: str
    sizes: tuple[str, ...] = ()
    is_variable: bool = False


def nodes_of(sql: str, kind: Kind) -> list[Node]:
    """The tokens of a statement, nested by its brackets."""
    return _nested(iter(tokens_of(sql, kind)), count())


def _nested(tokens: Iterator[str], numbers: Iterator[int], end: str = "") -> list[Node]:
    nodes = []
    for token in takewhile(lambda token: token.upper() != end, tokens):
        if closing := {"(": ")", "[": "]", "CASE": "END"}.get(token.upper()):
            nodes.append(Node("(" if token == "(" else "[", _nested(tokens, numbers, closing)))
        else:
            nodes.append(Node(token, number=next(numbers) if token == PARAMETER else -1))
    return nodes


def path_of(nodes: list[Node]) -> tuple[list[Node], list[Node]]:
    """Splits off the dotted name at the start of `nodes`. Returns its parts, and the nodes after it."""
    path = nodes[:1]
    rest = nodes[1:]
    while len(rest) > 1 and rest[0].text == ".":
        is_left_out = rest[1].text == "."  # as the schema in erp..items
        path.append(Node("") if is_left_out else rest[1])
        rest = rest[1:] if is_left_out else rest[2:]
    return (path, rest) if all(node.name or node.text in ("*", "") for node in path) else ([], nodes)


def name_of(path: list[Node], fold: Callable[[str], str] = str) -> str:
    """Returns the name of a table or a procedure. `fold` gives the letter case of a part without quotes."""
    return join_name(fold(node.name) if node.name == node.text else node.name for node in path)


def items_of(nodes: list[Node]) -> list[list[Node]]:
    """Splits the nodes at each comma into items, up to a keyword that ends the list, such as WHERE."""
    items: list[list[Node]] = [[]]
    for node, after in pairwise([*nodes, Node(",")]):
        is_name = after.text in ("=", ",")  # such as a column `output`
        if node.text == ";" or (node.word in _AFTER_LIST and not is_name):
            break
        if node.text == ",":
            items.append([])
        else:
            items[-1].append(node)
    return list(filter(None, items))


def type_at(nodes: list[Node]) -> DeclaredType:
    """Parses the type at the start of `nodes`, such as `decimal(9, 2)` in `decimal(9, 2) = :price`."""
    spelled = list(takewhile(lambda node: node.text not in "=:," and node.word not in _AFTER_TYPE, nodes))
    name = " ".join(node.name or node.text for node in spelled if node.text != "(")
    sizes = [size.text.lower() for node in spelled for size in node.inner if size.text != ","]
    return DeclaredType(name.lower(), tuple(sizes))
