"""The core knows a shipped plugin by its declarations, never by its name or its module."""

import ast
import re
from collections.abc import Iterator
from functools import cache

import pytest
from support.source_rules import Source, apply_rule, list_sources

from esb.plugin.registry import load_plugins

LOADER = {"esb/plugin/registry.py", "esb/plugin/on_demand.py"}
NAME_HOLDERS = ("component.name", "step.name", ".step")
"""The endings of expressions whose value is the name of a component."""
BY_MEDIA_TYPE = {"esb/message/bodies/body_lines.py", "esb/plugin/remote_steps.py", "esb/message/bodies/diff.py"}
"""The modules that ask a media type for its format, such as XML. That is a standard's name, not a plugin's."""
OF_SAMPLES = "esb/features/new_map/"
"""It writes the steps for five shipped formats, and so knows the options and the habits of each."""
FORMAT_HOLDERS = (".format", "'format', '')", '"format", "")')


@cache
def sources() -> dict[str, str]:
    return {source.name: source.text for source in list_sources("esb")}


@cache
def shipped_names(*kinds: str) -> list[str]:
    """Without `cases`, which is also the key of a route's own cases."""
    return sorted({name for kind, name in load_plugins().components if kind in kinds} - {"cases"})


def name_tests(source: Source, holders: tuple[str, ...], names: list[str]) -> Iterator[int]:
    """The lines that compare a holder with one of the names or look it up among them, directly or through variables."""
    if not any(holder in source.text for holder in holders):
        return
    nodes = source.nodes
    values: dict[str, list[ast.AST]] = {}
    for node in nodes:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            both = isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple)
            for variable, value in zip(target.elts, node.value.elts, strict=False) if both else [(target, node.value)]:
                values.setdefault(ast.unparse(variable), []).append(value)

    def meanings(node: ast.AST) -> list[ast.AST]:
        return [node, *values.get(ast.unparse(node), ())]

    def is_name(node: ast.AST) -> bool:
        if isinstance(node, ast.Name) and node.id.isupper() and node.id not in values and node.id != "TREE_RULES":
            return True  # a constant of another module
        parts = (part for meaning in meanings(node) for part in ast.walk(meaning))
        return any(isinstance(part, ast.Constant) and part.value in names for part in parts)

    for node in nodes:
        match node:
            case ast.Compare():
                sides = [node.left, *node.comparators]
            case ast.Match():
                sides = [node.subject, *(case.pattern for case in node.cases)]
            case ast.Subscript():
                sides = [node.value, node.slice]
            case _:
                continue
        held = [side for side in sides if any(ast.unparse(one).endswith(holders) for one in meanings(side))]
        if held and any(is_name(side) for side in sides if side not in held):
            yield node.lineno


@pytest.mark.parametrize(
    "code",
    [
        'step.component.name == "map"',
        'spec.component.name not in ("read", "map")',
        'NAMES = frozenset({"map"})\nstep.name in NAMES',
        'name, main = step.component.name, 1\nname == "map"',
        'match step.component.name:\n case "map" | "set": pass',
        "IMPORTED[spec.component.name]",
    ],
)
def test_the_scan_finds_each_way_of_knowing_a_name(code: str) -> None:
    assert list(name_tests(Source(code), NAME_HOLDERS, ["map"]))


def test_no_module_compares_a_component_with_the_name_of_a_shipped_one() -> None:
    found = apply_rule(
        name_tests, list_sources("esb"), NAME_HOLDERS, shipped_names("source", "target", "step", "codec")
    )
    assert not found, "declare it in the Component: effect, traits or trusted"


def test_no_module_asks_a_message_for_its_format_by_its_name() -> None:
    found = apply_rule(name_tests, list_sources("esb"), FORMAT_HOLDERS, shipped_names("codec"))
    assert {file for file in found if not file.startswith(OF_SAMPLES)} == BY_MEDIA_TYPE


def test_only_the_loader_knows_the_package_of_the_shipped_plugins() -> None:
    assert {file for file, text in sources().items() if "esb_plugins" in text} == LOADER
    assert not [file for file, text in sources().items() if re.search(r"esb_plugins\.[a-z]", text)]
    assert not [file for file, text in sources().items() if "__module__.startswith" in text]


def test_the_main_option_has_one_accessor() -> None:
    users = {file for file, text in sources().items() if ".component.main)" in text and ".options, " in text}
    calls = {
        file
        for file in users
        for node in ast.walk(ast.parse(sources()[file]))
        if isinstance(node, ast.Call)
        and ast.unparse(node).startswith("getattr(")
        and "component.main" in ast.unparse(node)
    }
    assert calls == {"esb/config/specs/components.py"}


def test_every_shipped_source_target_and_step_is_trusted() -> None:
    assert not [key for key, one in load_plugins().components.items() if one.kind != "codec" and not one.trusted]
