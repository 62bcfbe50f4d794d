"""Expands macros: calls that bind variables or test for missing fields, known by name and number of arguments."""

from typing import Any, Final, Protocol

from msgspec import Struct

from esb.expressions.selectors import ends_with_selector
from esb.expressions.syntax.lexer import Token, syntax_error
from esb.expressions.syntax.syntax_tree import Call, ExpressionProblems, Macro, Name, Select

LOOP_FORMS: Final = {
    "all": ((1, 1), (2, 1)),
    "exists": ((1, 1), (2, 1)),
    "exists_one": ((1, 1), (2, 1)),
    "existsOne": ((1, 1), (2, 1)),
    "filter": ((1, 1),),
    "map": ((1, 1), (1, 2)),
    "transformList": ((2, 1), (2, 2)),
    "transformMap": ((2, 1), (2, 2)),
    "transformMapEntry": ((2, 1), (2, 2)),
    "reduce": ((2, 2),),
    "accumulate": ((2, 2),),
    "optMap": ((1, 1),),
    "optFlatMap": ((1, 1),),
}
"""The allowed pairs (number of variables, number of expressions) of each macro."""
FOLDS: Final = ("reduce", "accumulate")
"""The loops whose first variable is the result so far. Their first expression is its start."""
_REPLACEABLE: Final = ("transformMapEntry", *FOLDS)
"""The parser leaves these as calls, because a plugin may have a function of that name."""
_USAGE: Final = frozendict(
    default='default(body.note, "none")',
    presence="presence(body.note)",
    all="list.all(x, x > 0)",
    exists="list.exists(x, x > 0)",
    exists_one="list.exists_one(x, x > 0)",
    existsOne="list.existsOne(x, x > 0)",
    filter="list.filter(x, x > 0)",
    map="list.map(x, x.field)",
    transformList="list.transformList(i, x, x.field)",
    transformMap="map.transformMap(k, v, v.field)",
    transformMapEntry="list.transformMapEntry(i, x, {x.name: x.value})",
    reduce="list.reduce(sum, x, 0, sum + x)",
    accumulate="list.accumulate(sum, x, 0, sum + x)",
    optMap="a.?b.optMap(x, x.field)",
    optFlatMap="a.?b.optFlatMap(x, x.?field)",
)


class NodeFactory(Protocol):
    """The members of the parser that macros use."""

    text: str

    def make_node(self, kind: Any, start: int, end: int, **fields: Any) -> Any: ...


def expand_method(parser: NodeFactory, operand: Any, token: Token, arguments: tuple[Any, ...], end: int) -> Any:
    """Returns the macro or call node of `operand.name(arguments)`."""
    name = token.text
    if name in LOOP_FORMS and name not in _REPLACEABLE:
        return _expand_loop(parser, operand, token, arguments, end)
    if name == "bind" and isinstance(operand, Name) and operand.name == "cel" and len(arguments) == 3:
        variable = _variable_name(parser, token, arguments[0], "cel.bind(x, 1 + 1, x * x)")
        given = {"operand": arguments[1], "variables": (variable,), "arguments": arguments[2:]}
        return parser.make_node(Macro, operand.start, end, name="bind", **given)
    return parser.make_node(Call, operand.start, end, name=name, operand=operand, arguments=arguments)


def _expand_loop(parser: NodeFactory, operand: Any, token: Token, arguments: tuple[Any, ...], end: int) -> Any:
    name = token.text
    forms = [form for form in LOOP_FORMS[name] if sum(form) == len(arguments)]
    if not forms:
        raise _usage_error(parser, token, _USAGE[name])
    names = tuple(_variable_name(parser, token, argument, _USAGE[name]) for argument in arguments[: forms[0][0]])
    if len(set(names)) < len(names):
        raise _usage_error(parser, token, _USAGE[name])
    given = {"operand": operand, "variables": names, "arguments": arguments[len(names) :]}
    macro_name = "exists_one" if name == "existsOne" else name
    return parser.make_node(Macro, operand.start, end, name=macro_name, **given)


def expand_call(parser: NodeFactory, token: Token, arguments: tuple[Any, ...], end: int) -> Any:
    """Returns the macro or call node of `name(arguments)`."""
    name = token.text
    if name == "has":
        if len(arguments) != 1 or not (isinstance(arguments[0], (Select, Name)) or ends_with_selector(arguments[0])):
            raise _usage_error(parser, token, "has(body.note)")
        return parser.make_node(Macro, token.start, end, name="has", operand=arguments[0])
    if name == "default" and len(arguments) >= 2:
        others = arguments[1:] if len(arguments) == 2 else (expand_call(parser, token, arguments[1:], end),)
        return parser.make_node(Macro, token.start, end, name="default", operand=arguments[0], arguments=others)
    if name == "optional" and len(arguments) == 1:
        return parser.make_node(Macro, token.start, end, name="optional", operand=arguments[0])
    return parser.make_node(Call, token.start, end, name=name, arguments=arguments)


class _CallSite(Struct, eq=False):
    """A parsed call that is expanded as a macro. It makes the nodes that replace the call in the syntax tree."""

    text: str
    call: Call

    def make_node(self, kind: Any, start: int, end: int, **fields: Any) -> Any:
        return kind(start=min(start, self.call.start), end=end, depth=self.call.depth, **fields)


def expand_unknown_call(text: str, node: Call) -> Macro | None:
    """The macro of a call that is no function, such as `filter(list, x, x > 0)` or `body.note.default("")`."""
    given = node.arguments if node.operand is None else (node.operand, *node.arguments)
    site = _CallSite(text, node)
    token = Token("name", node.name, node.start, node.end)
    if node.name == "presence" and len(given) == 1:
        made = site.make_node(Macro, node.start, node.end, name="presence", operand=given[0])
    elif node.name in LOOP_FORMS and given:
        made = _expand_loop(site, given[0], token, given[1:], node.end)
    elif node.name == "presence" or (node.name in _USAGE and len(given) < 2):
        raise _usage_error(site, token, _USAGE[node.name])
    else:
        made = expand_call(site, token, given, node.end)
    return made if isinstance(made, Macro) else None


def _variable_name(parser: NodeFactory, token: Token, node: Any, use: str) -> str:
    if isinstance(node, Name) and not node.rooted:
        return node.name
    raise _usage_error(parser, token, use)


def _usage_error(parser: NodeFactory, token: Token, use: str) -> ExpressionProblems:
    return syntax_error(
        parser.text, token.start, token.end, f"{token.text} is not written like this", f"write {use}", "E223"
    )
