"""Commands and pages name the type of each response, and it is the type that the endpoint's handler returns."""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import get_args, get_type_hints, is_typeddict

import pytest

import esb
from esb.admin.endpoints import list_endpoints

ROOT = Path(esb.__file__).parent
CLIENT_CALLS = ("call_api", "call_http", "_call", "read_message")
"""The last two pass a path on to `call_api`."""
DOORS = {"cli/client.py", "cli/offline_store.py", "features/page/visit.py"}
RESPONSE_WORDS = r"response|result|found|status|traffic|item|row|message|letter|plan|report|group|target|route|draft"
TREES = {
    name: ast.parse(path.read_text())
    for path in sorted([*ROOT.glob("cli/*.py"), *ROOT.glob("features/*/*.py")])
    if (name := str(path.relative_to(ROOT))) not in DOORS
    if re.search(r"^cli/|/page/|(commands|pages|output)\.py", name)
    or re.search(r"call_(api|http)\(|visit\.", path.read_text())
}


def functions(tree: ast.AST) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]


def calls(tree: ast.AST) -> Iterator[tuple[ast.expr, ast.expr, str]]:
    """Method, path and named type of each call whose response is used."""
    parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
    passed_on = {node for item in functions(tree) if item.name in CLIENT_CALLS for node in ast.walk(item)}
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        name, user = ast.unparse(call.func), parents[call]
        if name in ("visit.get", "visit.post"):
            yield ast.Constant(name.removeprefix("visit.").upper()), call.args[-1], ast.unparse(call.args[0])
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


def fits(name: str, file: str, tree: ast.AST, responses: list[type]) -> bool:
    """A module that may not import the type declares the fields that it reads."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and name in (item.name for item in node.names):
            return getattr(import_module(node.module), name) in responses
    own = getattr(import_module(f"esb.{file.removesuffix('.py').replace('/', '.')}"), name, None)
    return is_typeddict(own) and any(get_type_hints(own).items() <= get_type_hints(item).items() for item in responses)


def wrong_calls(file: str, tree: ast.AST) -> Iterator[str]:
    for method, path, named in calls(tree):
        wanted = re.compile(f"{pattern(method)} {pattern(path)}")
        kinds = [item.response for item in list_endpoints() if wanted.fullmatch(f"{item.method} {item.path}")]
        responses = [choice for kind in kinds for choice in get_args(kind) or [kind]]
        is_endpoint = ast.unparse(path) != "LINK_PATH"
        if is_endpoint and not all(fits(name, file, tree, responses) for name in named.split(" | ")):
            yield f"{file}:{path.lineno} names {named} for {ast.unparse(path)}"


def test_the_type_named_at_a_call_is_that_of_its_endpoint() -> None:
    assert sum(1 for tree in TREES.values() for _ in calls(tree)) > 150
    assert [fault for file, tree in TREES.items() for fault in wrong_calls(file, tree)] == []


@pytest.mark.parametrize(
    "line",
    [
        'found = call_api(file, "GET", "/health")',
        'found: Health = call_api(file, "GET", "/ready")',
        'found: Health = call_api(file, "POST", "/health")',
        'visit.get(Health, "/ready")',
    ],
)
def test_a_missing_or_wrong_type_is_found(line: str) -> None:
    tree = ast.parse(f"from esb.admin.monitoring.health import Health\n{line}")
    assert len(list(wrong_calls("cli/status.py", tree))) == 1


def test_no_command_or_page_takes_a_response_as_any() -> None:
    loose = [
        f"{file}:{item.lineno} {function.name}({item.arg})"
        for file, tree in TREES.items()
        for function in functions(tree)
        for item in (*function.args.posonlyargs, *function.args.args, *function.args.kwonlyargs)
        if item.annotation and re.search(r"\bAny\b", ast.unparse(item.annotation).replace("list[list[Any]]", "cells"))
        if re.fullmatch(f"({RESPONSE_WORDS})s?", item.arg) or function.name.lstrip("_").startswith("print")
    ]
    assert loose == []
