"""Code imports late in one way: by a `lazy` statement, which mypy checks."""

import ast
import pkgutil
from importlib import import_module

import esb_plugins
import pytest
from support.source_rules import Source, apply_rule, list_sources

import esb

BY_TEXT = {"import_module", "__import__", "resolve_name", "lazy_peer", "LazyLoader"}
CATALOGS = {
    "esb/plugin/on_demand.py": "the shipped plugins in ON_DEMAND",
    "esb/plugin/registry.py": "the other plugins",
    "esb/plugin/samples.py": "lazy_peer, which only plugins of others call",
    "esb/hooks.py": "the features in FEATURES",
    "esb/cli/__init__.py": "the commands in COMMANDS",
    "esb/engine/planner_pool/child.py": "the program of a process, which the bus names as it would for python -m",
}


def imports_by_text(source: Source) -> list[int]:
    """The lines that name a function which imports a module named by a text."""
    nodes = source.nodes if any(word in source.text for word in BY_TEXT) else []
    imports = (node for node in nodes if isinstance(node, ast.ImportFrom))
    known = {
        item.asname or item.name
        for node in imports
        if node.module in ("importlib", "pkgutil", "esb")
        for item in node.names
        if item.name in BY_TEXT
    }
    return [
        node.lineno
        for node in nodes
        if (isinstance(node, ast.Name) and node.id in {*known, "__import__"})
        or (isinstance(node, ast.Attribute) and node.attr in BY_TEXT)
    ]


def test_only_the_catalogs_of_plugins_and_commands_import_a_module_by_a_text():
    assert set(apply_rule(imports_by_text, list_sources())) == set(CATALOGS)


def test_the_rule_finds_each_form():
    assert imports_by_text(Source("from importlib import import_module as load\nopen = lambda: load('a').open()"))
    assert imports_by_text(Source("import pkgutil\npkgutil.resolve_name('a:b')"))
    assert imports_by_text(Source("from esb import lazy_peer\nlazy_peer('a:b')"))
    assert not imports_by_text(Source("lazy from a import b"))


@pytest.mark.filterwarnings("ignore::DeprecationWarning:ldap3.*")
def test_each_module_can_be_imported_and_has_each_of_its_lazy_names():
    """A wrong lazy import would fail only at its first use."""
    packages = [pkgutil.walk_packages(it.__path__, f"{it.__name__}.") for it in (esb, esb_plugins)]
    names = [found.name for package in packages for found in package if not found.name.endswith("__main__")]
    assert "esb_plugins.formats.embedded" in names
    for module in [esb, *map(import_module, names)]:
        for name in list(vars(module)):
            getattr(module, name)
