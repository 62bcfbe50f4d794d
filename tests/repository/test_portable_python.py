"""The source uses only those calls of the system that this build of Python has.

Portable builds are compiled for an old C library. The type stubs do not show what they lack.
"""

import ast
import importlib

from support.source_rules import Source, list_sources

SYSTEM_MODULES = ("errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket")


def find_missing_names(source: Source) -> list[str]:
    imports = [node for node in ast.walk(source.tree) if isinstance(node, ast.Import)]
    modules = {alias.name for node in imports for alias in node.names if alias.name in SYSTEM_MODULES}
    return [
        f"{source.name}: {node.value.id}.{node.attr}"
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in modules
        if not hasattr(importlib.import_module(node.value.id), node.attr)
    ]


def test_this_python_has_each_call_of_the_system_that_the_source_uses():
    sources = [it for it in list_sources("esb", "plugins") if any(f"import {n}\n" in it.text for n in SYSTEM_MODULES)]
    assert "plugins/steps/pgp/gnupg.py" in [source.name for source in sources]
    assert [name for source in sources for name in find_missing_names(source)] == []
