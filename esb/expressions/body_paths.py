"""Finds the constant field paths by which an expression reads the body. It uses no field outside of them."""

from collections.abc import Iterator
from typing import Any, Final

from esb.expressions.body_reads import Keys
from esb.expressions.program import ExpressionProgram
from esb.expressions.syntax.syntax_tree import Call, Constant, Index, Macro, Name, Select, children

PRESENCE: Final = ""
"""The last name of a path of which `has` only asks whether it exists."""


def body_paths(program: ExpressionProgram, format: str, codec_module: str) -> frozenset[Keys]:
    """Returns the paths of constant field names by which an expression reads the body.

    `body.a.b[0].c` has the path a, b, and `FORMAT(body, "literal")` its literal. The empty path is the whole
    message, also by `raw`, or by a function of a plugin that gets the scope. The codec answers for its own.
    """

    def is_unknown(name: str) -> bool:
        function = program.functions.get(name)
        if function is None or not function.wants_scope:
            return False
        module = getattr(getattr(function.call, "func", function.call), "__module__", "")
        return not str(module).startswith(("esb.", codec_module))

    def paths_in(node: Any, below: Keys = ()) -> Iterator[Keys]:
        match node:
            case Name(name="body", local=False):
                yield below
            case Name(name="raw", local=False):
                yield ()
            case Select(field=name) | Index(index=Constant(value=str(name))):
                yield from paths_in(node.operand, (name, *below))
            case Macro(name="has"):
                for part in children(node):
                    yield from paths_in(part, (PRESENCE,))
            case Call(name=name) if is_unknown(name):
                yield ()
            case Call(name=name, operand=None, arguments=(Name(name="body"), Constant(value=str(literal)))) if (
                name == format
            ):
                yield (literal,)
            case _:
                for part in children(node):
                    yield from paths_in(part)

    return frozenset(paths_in(program.tree))
