"""Decides whether a field of a map or of `set` is null, because the one value that it copies or converts is empty.

The expression itself still fails, so that no null gets into a sum or a calculation. Only the finished field is null.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from esb.errors import ExpressionError, MissingField
from esb.expressions.empty_values import is_empty_parent
from esb.expressions.generation.repetition_codegen import path_of
from esb.expressions.no_value import has_no_text
from esb.expressions.program import ExpressionProgram
from esb.expressions.syntax.syntax_tree import Call, Index, Macro, Name, Select, chain_start, children, walk
from esb.message.guesses import WORK, without_guesses
from esb.message.trees.item_scope import body_scope, full_names, without_indexes
from esb.message.trees.missing_names import find_new_spelling
from esb.message.trees.tree_rules import TREE_RULES

Scope = Mapping[str, Any]
_CONTENT: Final = frozenset(("body", "item", "outer", "group", "parent", "local"))
"""The variables that have the content of a message."""


def find_subject(program: ExpressionProgram) -> Any:
    """Returns the path or `default(...)` that an expression copies, or passes through functions of one value.

    Returns None for any other expression, such as a calculation or one with `required`. It also does for a header,
    because an absent one cannot be told from an empty one.
    """
    node = program.tree
    while isinstance(node, Call) and node.arguments:
        function = program.functions.get(node.name)
        if function is None or node.name == "required" or function.wants_list(0, len(node.arguments)):
            return None
        if any(name.name != "var" for other in node.arguments[1:] for name in walk(other) if isinstance(name, Name)):
            return None
        node = node.arguments[0]
    if node is program.tree and not isinstance(node, (Select, Index)):
        return None
    start = chain_start(node)
    is_path = isinstance(start, Name) and start.name not in ("header", "var")
    return node if is_path or (isinstance(node, Macro) and node.name == "default") else None


class NullableField:
    """A field with the last name `name`, whose expression only copies or converts its `subject`."""

    def __init__(self, name: str, program: ExpressionProgram, subject: Any) -> None:
        self._name = name
        self._program = program
        self._subject = subject

    @classmethod
    def of(cls, name: str, program: ExpressionProgram) -> NullableField | None:
        """Returns None for an expression whose errors never give null."""
        subject = find_subject(program)
        return None if subject is None else cls(name, program, subject)

    def gives_null(self, error: ExpressionError, scope: Scope, beside: Sequence[ExpressionProgram] = ()) -> bool:
        """Whether the field is null after this error of its expression.

        `beside` are the expressions of its map. If none of them finds a value, an absent name is an error: such a
        message is rather a fault report than a record.
        """
        if not isinstance(error, MissingField) or error.code != MissingField.code:
            return False
        try:
            value = _evaluate(self._program, self._subject, scope)
        except ExpressionError as absence:
            if not self._is_optional(absence, scope) or self._is_summed(scope):
                return False
            return not beside or any(_finds_value(program, scope) for program in beside)
        return has_no_text(value) and (isinstance(self._subject, Macro) or not self._is_summed(scope))

    def _whole_path(self, scope: Scope) -> tuple[str, ...]:
        return without_indexes(full_names(scope, path_of(self._subject, {})))

    def _is_summed(self, scope: Scope) -> bool:
        """Whether the route passes the field or its subject to a sum or a calculation, which would take null."""
        watch = WORK.get().watch
        return watch is not None and watch.sums_any((self._name, *self._whole_path(scope)[-1:]))

    def _is_optional(self, absence: ExpressionError, scope: Scope) -> bool:
        """Whether the subject is absent because its parent is empty, or its format or a contract allows that."""
        name = getattr(absence, "field", None)
        owner = getattr(absence, "owner", None)
        if not name or not isinstance(name, str) or not self._has_start(scope):
            return False
        if is_empty_parent(owner) or (name.isdigit() and TREE_RULES[body_scope(scope).format].numbered):
            return True
        watch = WORK.get().watch
        path = self._whole_path(scope)
        absent = [path[:end] for end, key in enumerate(path, 1) if key == name]
        if watch is None or not absent or find_new_spelling(owner, name):
            return False
        return all(map(watch.may_omit, absent))

    def _has_start(self, scope: Scope) -> bool:
        """Whether the subject is a path whose variable is there. A named value may be a calculation that has failed."""
        start = chain_start(self._subject)
        try:
            _evaluate(self._program, start, scope)
        except ExpressionError:
            return False
        return isinstance(start, Name)


def _evaluate(program: ExpressionProgram, node: Any, scope: Scope) -> Any:
    return without_guesses(program.subprogram(node).evaluate, scope)


def _finds_value(program: ExpressionProgram, scope: Scope) -> bool:
    """Whether the message has a value at any path of an expression."""
    for path in _paths_in(program.tree):
        start = chain_start(path)
        if start.name in _CONTENT or full_names(scope, (start.name,))[:1] == ("body",):
            try:
                if not has_no_text(_evaluate(program, path, scope)):
                    return True
            except ExpressionError:
                continue
    return False


def _paths_in(node: Any) -> Iterator[Any]:
    """Yields the whole paths in an expression, except those that begin with the variable of a loop."""
    start = chain_start(node)
    if not isinstance(start, Name):
        for part in children(node):
            yield from _paths_in(part)
    elif start.named or not start.local:
        yield node
