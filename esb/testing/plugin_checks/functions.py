"""The rules for functions of expressions: they can be called there, and the same arguments give the same result."""

from __future__ import annotations

import inspect
from typing import Final

from esb.errors import describe
from esb.expressions import Environment, ExpressionProblems
from esb.plugin.registry import Registry
from esb.testing.plugin_checks.findings import NotTried, Report, Violation

ARGUMENTS: Final = ("check", 7, ["check"], {"id": "check"})


def check_function(name: str, registry: Registry, report: Report) -> None:
    """Calls the function with a text, a number, a list and an object, until it takes one of them."""
    function, count = registry.functions[name], None
    with report.rule("an expression can call it"):
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise Violation("it must be a plain function: an expression does not wait")
        count = _count_arguments(inspect.signature(function))
        try:
            Environment(functions=registry.functions).compile(f"{name}({', '.join(['body'] * count)})")
        except ExpressionProblems as problems:
            raise Violation(problems.findings[0].message) from problems
    with report.rule("the same arguments give the same result"):
        reason = "it cannot be called"
        for argument in ARGUMENTS if count is not None else ():
            try:
                first, second = (function(*[argument] * (count or 0)) for _ in range(2))
            except Exception as error:
                reason = f"it takes none of the check's arguments: {describe(error)}"
                continue
            if first != second:
                raise Violation(f"{first!r:.60}, then {second!r:.60}; a message is planned again after a crash")
            return
        raise NotTried(reason)


def _count_arguments(signature: inspect.Signature) -> int:
    parameters = signature.parameters.values()
    return sum(item.default is item.empty and item.kind <= item.POSITIONAL_OR_KEYWORD for item in parameters)
