"""Parses tokens into a syntax tree: precedence climbing for the grammar of cel-spec, with limits on depth."""

import re
from typing import Any, Final

from esb.expressions.selectors import is_plural
from esb.expressions.syntax.lexer import Token, integer_too_long, syntax_error, tokenize
from esb.expressions.syntax.macros import expand_call, expand_method
from esb.expressions.syntax.syntax_tree import (
    MAX_DEPTH,
    Call,
    Constant,
    ExpressionProblems,
    Index,
    ListLiteral,
    Logic,
    MapLiteral,
    Name,
    Node,
    Select,
    Selector,
    Ternary,
)
from esb.expressions.values import INT_MAX

MAX_NESTING: Final = 50
"""Nesting limit of parentheses, brackets and calls."""
_PRECEDENCE: Final = {
    "||": 1, "&&": 2,
    "==": 3, "!=": 3, "<": 3, "<=": 3, ">": 3, ">=": 3, "in": 3,
    "+": 4, "-": 4, "*": 5, "/": 5, "%": 5,
}  # fmt: skip
_OPERATOR_WORDS: Final = {
    "and": "&&",
    "or": "||",
    "not": "!",
    "is": "==",
    "AND": "&&",
    "OR": "||",
    "NOT": "!",
    "eq": "==",
}
_OPERATOR_HINTS: Final = {
    "like": 'write body.x.startsWith("a"), or contains, endsWith, matches',
    "if": "write condition ? this : that",
    "between": "write x >= 1 && x <= 9",
}
"""Hints for words that are operators in other languages."""
_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_RESERVED: Final = frozenset(
    ("as", "break", "const", "continue", "else", "for", "function", "if", "import", "in", "let", "loop", "namespace")
) | {"package", "return", "void", "while"}


def parse(text: str) -> Any:
    """Returns the tree of an expression. Raises ExpressionProblems with the first syntax error."""
    return Parser(text, tokenize(text)).whole_expression()


def parse_placeholder(text: str, start: int) -> tuple[Any, int]:
    """Returns the tree of the placeholder that begins right before `start`, and the offset of its closing brace."""
    found = tokenize(text, start, placeholder=True)
    end = found[-1].start
    if end >= len(text):
        raise syntax_error(text, start - 1, start, "a { without its }", "write {{ for a brace", "E226")
    if len(found) == 1:
        raise syntax_error(text, start - 1, end + 1, "an empty placeholder", "write {{}} for the braces", "E226")
    return Parser(text, found).whole_expression(), end


class Parser:
    """Parses one text."""

    def __init__(self, text: str, found: list[Token]) -> None:
        self.text = text
        self._tokens = found
        self._position = 0
        self._nesting = 0

    @property
    def _current(self) -> Token:
        return self._tokens[self._position]

    def _advance(self) -> Token:
        token = self._tokens[self._position]
        self._position += 1
        return token

    def _is_at(self, operator: str) -> bool:
        token = self._tokens[self._position]
        return token.kind == "operator" and token.text == operator

    def _accept(self, operator: str) -> bool:
        if self._is_at(operator):
            self._position += 1
            return True
        return False

    def _expect(self, operator: str, opened: Token) -> Token:
        if not self._is_at(operator):
            if self._current.kind == "end":
                raise syntax_error(self.text, opened.start, opened.end, f'"{opened.text}" has no "{operator}" after it')
            raise self._unexpected(operator)
        return self._advance()

    def _error(self, token: Token, message: str, hint: str = "", code: str = "E220") -> ExpressionProblems:
        return syntax_error(self.text, token.start, token.end, message, hint, code)

    def _unexpected(self, wanted: str = "") -> ExpressionProblems:
        token = self._current
        before = self._tokens[self._position - 1] if self._position else None
        if token.kind == "end":
            return self._error(token, "the expression ends too early" if before else "the expression is empty")
        shown = f'"{token.text}"' if token.kind != "literal" else self.text[token.start : token.end][:40]
        if token.kind == "name" and token.text in _OPERATOR_WORDS:
            return self._error(token, f"{shown} is not an operator", f"write {_OPERATOR_WORDS[token.text]}")
        if before is not None and before.end == token.start and before.kind == "literal" and token.kind == "name":
            whole = f"{before.text}{token.text}"
            hint = f'write "{whole}" for a string, or duration("{whole}") for a duration'
            return self._error(token, f"{whole} is not a number", hint)
        if token.kind == "name" and token.text.lower() in _OPERATOR_HINTS:
            return self._error(token, f"{shown} is not an operator", _OPERATOR_HINTS[token.text.lower()])
        if token.text == "," and before is not None and before.kind == "literal" and token.start == before.end:
            return self._error(token, '"," is not expected here', self._comma_hint(before))
        if token.text == ":" and before is not None and type(before.value) is str and not wanted:
            return self._error(
                token, '":" is not expected here', 'a map in a template needs its own braces: { {"a": 1} }'
            )
        if token.text == ":" and before is not None and before.kind == "name" and not wanted:
            return self._error(token, '":" is not expected here', 'a field with a colon is written ["ns:Name"]')
        if token.text == "?" and before is not None and before.text == "?":
            return self._error(token, '"??" is not an operator', "write default(x, 0)")
        if token.text in "=<>!" or (token.text == "==" and before is not None and before.text in _PRECEDENCE):
            return self._error(token, f"{shown} is not expected here", "compare with == != < <= > >=")
        hint = self._space_hint(token) or (f"{wanted} is missing" if wanted else "")
        return self._error(token, f"{shown} is not expected here", hint)

    def _space_hint(self, token: Token) -> str:
        """The hint for words after a field, as in `body.Order No`; "" for anything else."""
        field = re.search(r"([\w.]*)\.([^\W\d]\w* +)$", self.text[: token.start][-200:])
        rest = re.match(r"\w++(?> (?!in\b)\w++)*+(?![.(\[])", self.text[token.start :])
        return f'a field with a space is written {field[1]}["{field[2]}{rest[0]}"]' if field and rest else ""

    def _comma_hint(self, before: Token) -> str:
        """The hint for a comma after a literal: a decimal comma, or a list in round brackets."""
        after = self._tokens[self._position + 1]
        if type(before.value) is type(after.value) is int and after.start == self._current.end:
            return f"a fraction is written {before.text}.{after.text}"
        return 'a list needs square brackets: ["A", "B"]'

    def make_node[N: Node](self, kind: type[N], start: int, end: int, **fields: Any) -> N:
        """Returns a node. Raises ExpressionProblems when the tree becomes too deep."""
        depth = 1 + max(map(_depth, fields.values()))
        if depth > MAX_DEPTH:
            raise syntax_error(
                self.text, start, end, f"over {MAX_DEPTH} parts deep", "split it: a map, set, or cases", "E225"
            )
        return kind(start=start, end=end, depth=depth, **fields)

    def whole_expression(self) -> Any:
        """Reads an expression after which no token is left."""
        tree = self.expression()
        if self._current.kind != "end":
            raise self._unexpected()
        return tree

    def expression(self) -> Any:
        """Parses a ternary or a binary expression. A chain of ternaries is parsed in a loop, not recursively."""
        self._nesting += 1
        if self._nesting > MAX_NESTING:
            raise self._error(
                self._current, f"nested over {MAX_NESTING} deep", "split it: a map, set, or cases", "E225"
            )
        arms: list[tuple[Any, Any]] = []
        node = self._binary(1)
        while self._is_at("?"):
            mark = self._advance()
            yes = self._binary(1)
            self._expect(":", mark)
            arms.append((node, yes))
            node = self._binary(1)
        for condition, yes in reversed(arms):
            node = self.make_node(Ternary, condition.start, node.end, condition=condition, yes=yes, no=node)
        self._nesting -= 1
        return node

    def _current_operator(self) -> str:
        token = self._tokens[self._position]
        if token.kind == "operator" or (token.kind == "name" and token.text == "in"):
            return token.text
        return ""

    def _binary(self, precedence: int) -> Any:
        start = self._current.start  # not left.start: a bracket around the left side belongs to the node
        left = self._unary()
        while True:
            operator = self._current_operator()
            found = _PRECEDENCE.get(operator, 0)
            if found < precedence:
                return left
            if found < 3:
                left = self._logic(operator, start, left, found)
                continue
            self._advance()
            right = self._binary(found + 1)
            left = self.make_node(Call, start, self._previous_end(), name=operator, arguments=(left, right))

    def _previous_end(self) -> int:
        """The end offset of the last parsed token."""
        return self._tokens[self._position - 1].end

    def _logic(self, operator: str, start: int, left: Any, precedence: int) -> Any:
        parts = [left]
        while self._accept(operator):
            parts.append(self._binary(precedence + 1))
        return self.make_node(Logic, start, self._previous_end(), operator=operator, parts=tuple(parts))

    def _unary(self) -> Any:
        marks: list[Token] = []
        while self._is_at("!") or self._is_at("-"):
            marks.append(self._advance())
        node = self._negative(marks) if marks and marks[-1].text == "-" else self._postfix(self._primary())
        for mark in reversed(marks):
            name = "!" if mark.text == "!" else "-_"
            node = self.make_node(Call, mark.start, self._previous_end(), name=name, arguments=(node,))
        return node

    def _negative(self, marks: list[Token]) -> Any:
        """Joins a minus with the digits after it: -9223372036854775808 has no positive counterpart in 64 bit."""
        token = self._current
        if token.kind != "literal" or type(token.value) not in (int, float):
            return self._postfix(self._primary())
        mark = marks.pop()
        self._advance()
        digits = None if token.digits is None else f"-{token.digits}"
        return self._postfix(self.make_node(Constant, mark.start, token.end, value=-token.value, digits=digits))

    def _postfix(self, node: Any) -> Any:
        while self._current.kind in ("operator", "selector"):
            if self._current.kind == "selector":
                selector = self._selector()
                node = self.make_node(Index, node.start, selector.end, operand=node, index=selector)
            elif self._is_at("."):
                dot = self._advance()
                node = self._member(node, self._is_at("?") and self._current.start == dot.end and self._accept("?"))
            elif self._is_at("["):
                node = self._subscript(node)
            elif self._is_at("{") and isinstance(node, (Name, Select)):
                hint = "write a map: {...}"
                raise syntax_error(
                    self.text,
                    node.start,
                    self._current.end,
                    "esb does not support typed messages, such as Name{field: 1}",
                    hint,
                )
            else:
                break
        return node

    def _member(self, operand: Any, optional: bool) -> Any:
        token = self._current
        if token.kind not in ("name", "quoted"):
            hint = f'write ["{token.text}"] for the field' if token.kind == "literal" else ""
            raise self._error(token, "a field's name is missing", hint)
        self._advance()
        if token.kind == "name" and token.text == "in":
            raise self._error(token, '"in" is an operator', 'write ["in"] for the field')
        if optional or token.kind == "quoted" or not self._is_at("("):
            return self.make_node(
                Select, operand.start, token.end, operand=operand, field=token.text, optional=optional
            )
        arguments, end = self._arguments()
        return expand_method(self, operand, token, arguments, end)

    def _subscript(self, operand: Any) -> Any:
        opened = self._advance()
        optional = self._accept("?")
        index = self.expression()
        end = self._expect("]", opened).end
        if isinstance(index, Constant) and type(index.value) is str:
            return self.make_node(Select, operand.start, end, operand=operand, field=index.value, optional=optional)
        return self.make_node(Index, operand.start, end, operand=operand, index=index, optional=optional)

    def _selector(self) -> Selector:
        token = self._advance()
        start = token.start
        end = token.end
        choice = token.value
        if not token.text.endswith("]"):
            value = self.expression()
            end = self._expect("]", token).end
        elif choice.is_every:
            return self.make_node(Selector, start, end, choice=choice, is_every=True)
        else:
            value = self._try_part(start + token.text.index("=") + 1, end - 1)
        as_index = self._try_part(start + 1, end - 1) if choice.negated else None
        return self.make_node(Selector, start, end, choice=choice, value=value, as_index=as_index)

    def _try_part(self, start: int, end: int) -> Any:
        """The tree of a part of the text; None when that is no expression."""
        try:
            return Parser(self.text, tokenize(self.text[:end], start)).whole_expression()
        except ExpressionProblems:
            return None

    def _arguments(self) -> tuple[tuple[Any, ...], int]:
        opened = self._advance()
        items: list[Any] = []
        while not self._is_at(")"):
            items.append(self.expression())
            if not self._accept(","):
                break
        return tuple(items), self._expect(")", opened).end

    def _primary(self) -> Any:
        token = self._current
        if token.kind == "literal":
            self._advance()
            if type(token.value) is int and token.value > INT_MAX:
                raise integer_too_long(self.text, token.start, token.end)
            return self.make_node(Constant, token.start, token.end, value=token.value, digits=token.digits)
        if token.kind == "name":
            return self._name_or_call(False)
        if self._accept("."):
            if self._current.kind != "name":
                raise self._unexpected("a name")
            return self._name_or_call(True)
        if self._accept("("):
            node = self.expression()
            end = self._expect(")", token).end
            # the brackets end a path: (a[*].b)[0] is the first of all
            return self.make_node(Call, token.start, end, name="dyn", arguments=(node,)) if is_plural(node) else node
        if self._is_at("["):
            return self._list()
        if self._is_at("{"):
            return self._map()
        raise self._unexpected()

    def _name_or_call(self, rooted: bool) -> Any:
        token = self._current
        if token.text in _OPERATOR_WORDS and (token.text, self._tokens[self._position + 1].text) != ("or", "("):
            raise self._unexpected()
        self._advance()
        if token.text in _CONSTANTS:
            return self.make_node(Constant, token.start, token.end, value=_CONSTANTS[token.text])
        if token.text in _RESERVED:
            hint = "write condition ? this : that" if token.text == "if" else ""
            raise self._error(token, f'"{token.text}" is a reserved word', hint)
        if not self._is_at("("):
            return self.make_node(Name, token.start, token.end, name=token.text, rooted=rooted)
        arguments, end = self._arguments()
        return expand_call(self, token, arguments, end)

    def _list(self) -> Any:
        opened = self._advance()
        items: list[Any] = []
        optional: list[int] = []
        while not self._is_at("]"):
            if self._accept("?"):
                optional.append(len(items))
            items.append(self.expression())
            if not self._accept(","):
                break
        end = self._expect("]", opened).end
        return self.make_node(ListLiteral, opened.start, end, items=tuple(items), optional=tuple(optional))

    def _map(self) -> Any:
        opened = self._advance()
        entries: list[tuple[Any, Any]] = []
        optional: list[int] = []
        while not self._is_at("}"):
            if self._accept("?"):
                optional.append(len(entries))
            key = self.expression()
            if self._is_at("}") and not entries:
                raise self._error(
                    opened,
                    "this expression must not be in braces",
                    "remove them, because {...} only inserts a value into a string",
                )
            self._expect(":", key_token(key))
            entries.append((key, self.expression()))
            if not self._accept(","):
                break
        end = self._expect("}", opened).end
        return self.make_node(MapLiteral, opened.start, end, entries=tuple(entries), optional=tuple(optional))


def _depth(part: Any) -> int:
    if isinstance(part, Node):
        return part.depth
    return max(map(_depth, part), default=0) if type(part) is tuple else 0


def key_token(key: Any) -> Token:
    """Returns a token for a map key, so that a missing colon is reported there."""
    return Token("name", "a key", key.start, key.end)
