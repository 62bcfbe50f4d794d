"""Rewrites an expression that has met a list where it reads one item, so that it takes all items or the first. Pure."""

import re
from collections.abc import Mapping
from itertools import count
from typing import Any, Final

from esb.expressions.library.functions import Function
from esb.expressions.syntax.syntax_tree import (
    Call,
    Index,
    ListLiteral,
    Macro,
    MapLiteral,
    Select,
    children,
    is_same_expression,
    walk,
)

_INDEX: Final = re.compile(r"""\[[^"']""")


class ListAdvice:
    """Suggests how to rewrite an expression that met a list where it expects one item.

    `hint` names the parts to write. `for_all_items` is the whole text that takes all items.
    """

    def __init__(self, text: str, tree: Any, functions: Mapping[str, Function], holder: Any, items: Any) -> None:
        """Works out the advice. `holder` is the node that gave the list, and `items` is that list."""
        self._text = text
        self._functions = functions
        self._parents = {id(child): node for node in walk(tree) for child in children(node)}
        path, lists = self._follow_fields(holder, items)
        part = path
        while part is holder or not (self._may_be_list(part) or (part is not path and part.type == "bool")):
            if id(part) not in self._parents:
                break
            part = self._parents[id(part)]
        if part is path:
            every = self._write(path, {node.end: "[*]" for node in lists})
        else:
            every = self._write_loop(part, [node for node in lists if node is holder or node.end < path.end])
        first = self._write(path, {node.end: "[0]" for node in lists if node.end < path.end or part is not path})
        self.hint = f"write {every} for all items, or {first} for the first"
        self.for_all_items = text[: part.start] + every + text[part.end :]

    def _follow_fields(self, node: Any, items: Any) -> tuple[Any, list[Any]]:
        """The whole path that begins with the list, and those of its parts that are lists."""
        lists = [node]
        parent = self._parents.get(id(node))
        while isinstance(parent, (Select, Index)) and parent.operand is node:
            node = parent
            parent = self._parents.get(id(node))
            if isinstance(node, Select):
                values = [item.get(node.field) for item in items if isinstance(item, Mapping)]
                if list in map(type, values) and not _INDEX.match(self._text, node.end):
                    lists.append(node)
                items = [item for value in values for item in (value if type(value) is list else [value])]
        return node, lists

    def _may_be_list(self, node: Any) -> bool:
        """Whether the expression around `node` would accept a list in its place."""
        match parent := self._parents.get(id(node)):
            case None | MapLiteral():
                return True
            case Macro(name="default" | "optional"):
                return self._may_be_list(parent)
            case Macro():
                return parent.name != "has" and node.type != "bool"
            case Call(name="in", arguments=(_, items)):
                return items is node
            case Call(name=name, arguments=arguments) if name in self._functions and not isinstance(node, ListLiteral):
                at = [argument is node for argument in arguments].index(True)
                return name in ("count", "size") or self._functions[name].wants_list(at, len(arguments))
        return False

    def _write_loop(self, part: Any, lists: list[Any]) -> str:
        """Returns the source of a `map` or `exists` loop that evaluates `part` for each item of the last of `lists`."""
        words = set(re.findall(r"\w+", self._text))
        name = next(name for name in ("x" * length for length in count(1)) if name not in words)
        body = ""
        at = part.start
        for use in (node for node in walk(part) if is_same_expression(node, lists[-1]) and node.start >= at):
            body, at = body + self._text[at : use.start] + name, use.end
        body += self._text[at : part.end]
        items = self._write(lists[-1], {node.end: "[*]" for node in lists})
        return f"{items}.{'exists' if part.type == 'bool' else 'map'}({name}, {body})"

    def _write(self, node: Any, endings: Mapping[int, str]) -> str:
        """Returns the source of a node, with the texts of `endings` inserted at their offsets."""
        return "".join(self._text[at] + endings.get(at + 1, "") for at in range(node.start, node.end))
