"""Commands and pages name the type of each response, and it is the type that the endpoint's handler returns."""

import ast
import re
from collections.abc import Iterable, Iterator
from importlib import import_module
from typing import get_args, get_type_hints, is_typeddict

import pytest
from support.source_rules import Source, apply_rule, list_sources

from esb.admin.endpoints import list_endpoints

CLIENT_CALLS = ("call_api", "call_http", "_call", "read_message")
"""The last two pass a path on to `call_api`."""
DOORS = {"esb/cli/client.py", "esb/cli/connection.py", "esb/cli/offline_store.py", "esb/features/page/page_request.py"}
RESPONSE_WORDS = r"response|result|found|status|traffic|item|row|message|letter|plan|report|group|target|route|draft"
CALLERS = [
    source
    for source in list_sources("esb")
    if re.fullmatch(r"esb/(cli|features/\w+)/\w+\.py", source.name) and source.name not in DOORS
    if re.search(r"^esb/cli/|/page/|(commands|pages|output)\.py", source.name)
    or re.search(r"call_(api|http)\(|page_request\.", source.text)
]


def functions(tree: ast.AST) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]


def calls(tree: ast.AST) -> Iterator[tuple[ast.expr, ast.expr, str]]:
    """Method, path and named type of each call whose response is used."""
    parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
    passed_on = {node for item in functions(tree) if item.name in CLIENT_CALLS for node in ast.walk(item)}
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        name, user = ast.unparse(call.func), parents[call]
        if name in ("page_request.get", "page_request.post"):
            yield ast.Constant(name.removeprefix("page_request.").upper()), call.args[-1], ast.unparse(call.args[0])
        if name not in CLIENT_CALLS or (isinstance(user, ast.Return) and call in passed_on):
            continue
        if isinstance(user, ast.Await) or ast.unparse(user).startswith("asyncio.run("):
            user = parents[user]
        method, path = (ast.Constant("GET"), call.args[1]) if name == "read_message" else call.args[1:3]
        match user:
            case ast.AnnAssign(annotation=kind) | ast.Call(func=ast.Name("cast"), args=[kind, _]):
                yield method, path, ast.unparse(kind).strip("'")
            case _ if not isinstance(user, ast.Expr):
                yield method, path, "nothing"


def pattern(node: ast.expr) -> str:
    """A part that is computed can stand for any text."""
    if isinstance(node, ast.JoinedStr):
        return "".join(map(pattern, node.values))
    return re.escape(node.value) if isinstance(node, ast.Constant) else ".+"


def describe_calls(source: Source) -> Iterator[tuple[int, str, dict[str, str]]]:
    """Line and request of each call, and each named type with the module that it is imported from."""
    imports = [node for node in source.nodes if isinstance(node, ast.ImportFrom)]
    origins = {item.name: node.module for node in reversed(imports) for item in node.names}
    for method, path, named in calls(source.tree):
        if ast.unparse(path) != "LINK_PATH":
            types = {name: origins.get(name, "") for name in named.split(" | ")}
            yield path.lineno, f"{pattern(method)} {pattern(path)}", types


def fits(name: str, origin: str, file: str, responses: list[type]) -> bool:
    """A module that may not import the type declares the fields that it reads."""
    if origin:
        return getattr(import_module(origin), name) in responses
    own = getattr(import_module(file.removesuffix(".py").replace("/", ".")), name, None)
    return is_typeddict(own) and any(get_type_hints(own).items() <= get_type_hints(item).items() for item in responses)


def wrong_calls(file: str, described: Iterable[tuple[int, str, dict[str, str]]]) -> Iterator[str]:
    for line, request, types in described:
        kinds = [item.response for item in list_endpoints() if re.fullmatch(request, f"{item.method} {item.path}")]
        responses = [choice for kind in kinds for choice in get_args(kind) or [kind]]
        if not all(fits(name, origin, file, responses) for name, origin in types.items()):
            yield f"{file}:{line} names {' | '.join(types)} for {request}"


def test_the_type_named_at_a_call_is_that_of_its_endpoint() -> None:
    found = apply_rule(describe_calls, CALLERS)
    assert sum(map(len, found.values())) > 150
    assert [fault for file, described in found.items() for fault in wrong_calls(file, described)] == []


@pytest.mark.parametrize(
    "line",
    [
        'found = call_api(file, "GET", "/health")',
        'found: Health = call_api(file, "GET", "/ready")',
        'found: Health = call_api(file, "POST", "/health")',
        'page_request.get(Health, "/ready")',
    ],
)
def test_a_missing_or_wrong_type_is_found(line: str) -> None:
    source = Source(f"from esb.admin.monitoring.health import Health\n{line}")
    assert len(list(wrong_calls("esb/cli/monitoring/status.py", describe_calls(source)))) == 1


def find_loose_arguments(source: Source) -> list[str]:
    return [
        f"{item.lineno} {function.name}({item.arg})"
        for function in functions(source.tree)
        for item in (*function.args.posonlyargs, *function.args.args, *function.args.kwonlyargs)
        if item.annotation and re.search(r"\bAny\b", ast.unparse(item.annotation).replace("list[list[Any]]", "cells"))
        if re.fullmatch(f"({RESPONSE_WORDS})s?", item.arg) or function.name.lstrip("_").startswith("print")
    ]


def test_no_command_or_page_takes_a_response_as_any() -> None:
    assert apply_rule(find_loose_arguments, CALLERS) == {}
