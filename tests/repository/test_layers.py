"""The layers of esb: a module imports its own layer or a lower one, never up, and never in a circle.

Imports for types count like any other. `docs/concepts/architecture.md` says what each layer holds.
"""

import ast
import re
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib import import_module
from itertools import starmap
from types import SimpleNamespace
from typing import NamedTuple

import pluggy
import pytest
from support.paths import ROOT
from support.source_rules import Source, apply_rule, list_sources, walk_statements

from esb.hooks import hook_spec, list_features

LAYERS = (
    "remedies errors clock redaction keys groups hooks",
    "message expressions",
    "plugin",
    "network",
    "config",
    "auth",
    "manual",
    "engine",
    "dry_run",
    "testing",
    "admin",
    "cli",
    "features",
)
"""The packages and files directly in `esb/`, from the lowest layer to the highest."""
LAYER = {name: number for number, names in enumerate(LAYERS) for name in names.split()}
ENGINE_LAYERS = ("store", "routing", "ingress delivery")
"""The packages of the engine, likewise. `staged/` uses them all, and the files beside them put them together."""

PAGE = (ROOT / "docs" / "concepts" / "architecture.md").read_text()
PACKAGES = PAGE.split("## Packages")[1].split("## ")[0]

LIBRARY_OWNERS = {
    "aiosqlite": ("esb.engine.store.",),
    "aio_pika": ("esb.features.cluster.",),  # esb_plugins.adapters.amqp has its own client
    "uvloop": ("esb.cli.",),
    "pluggy": ("esb.plugin.", "esb.hooks"),
}


class Import(NamedTuple):
    name: str
    """A module, or a name in it."""
    line: int
    is_at_once: bool
    """Whether the statement is neither lazy nor in a block."""


def module_name(file: str) -> str:
    """`esb/engine/store/writer.py` is `esb.engine.store.writer`, `plugins/steps/__init__.py` is `esb_plugins.steps`."""
    name = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    return f"esb_{name}" if name.startswith("plugins") else name


def find_imports(source: Source) -> Iterator[tuple[str, int, bool]]:
    for node in walk_statements(source.tree):
        if isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and node.module):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names:
                yield prefix + alias.name, node.lineno, node in source.tree.body and not node.is_lazy


@cache
def imports_of(prefix: str = "") -> dict[str, list[Import]]:
    """The imports of each module whose name begins so."""
    if prefix:
        return {name: imports for name, imports in imports_of().items() if name.startswith(prefix)}
    found = apply_rule(find_imports, list_sources())
    return {module_name(file.name): list(starmap(Import, found.get(file.name, ()))) for file in list_sources()}


FEATURES = sorted(path.parent.name for path in (ROOT / "esb" / "features").glob("*/__init__.py"))
JOINING = {"esb.admin", *(f"esb.features.{name}" for name in FEATURES)}
"""The implementations of hooks. Every command may load them, so their imports are lazy."""


def imported_modules(imports: list[Import], known: set[str]) -> set[str]:
    """The modules that an import needs: `from esb.clock import Clock` needs `esb.clock`."""
    return {name if name in known else name.rpartition(".")[0] for name, *_ in imports} & known


def upward(module: str, imports: list[Import]) -> list[str]:
    """Every import of a higher layer, and of the public interface `esb`."""
    own = LAYER[module.split(".")[1]]
    faults = []
    for name, line, *_ in imports:
        parts = name.split(".")
        if parts[0] == "esb" and (len(parts) == 1 or parts[1] not in LAYER):
            faults.append(f"{module}:{line} imports the public interface")
        elif parts[0] == "esb" and LAYER[parts[1]] > own:
            faults.append(f"{module}:{line} imports {name} from a higher layer")
    return faults


def feature_of(name: str) -> str:
    return name.split(".")[2] if name.startswith("esb.features.") else ""


def circle(modules: dict[str, list[Import]]) -> list[str]:
    """One circle of modules that import each other, [] when there is none."""
    known = set(modules)
    graph = {name: imported_modules(imports, known) - {name} for name, imports in modules.items()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def test_every_package_has_a_layer():
    assert {name.split(".")[1] for name in imports_of("esb.")} == set(LAYER)


def test_no_module_imports_a_higher_layer():
    assert [fault for name, imports in imports_of("esb.").items() for fault in upward(name, imports)] == []


def test_no_modules_import_each_other_in_a_circle():
    assert circle(imports_of("esb.")) == []
    assert circle({name: imports for name, imports in imports_of().items() if name not in imports_of("esb.")}) == []


def test_the_packages_of_the_engine_import_only_lower_ones():
    layer = {f"esb.engine.{name}": at for at, names in enumerate(ENGINE_LAYERS) for name in names.split()}
    below_staged = imports_of("esb.engine.store") | imports_of("esb.engine.routing")
    assert not [name for name, found in below_staged.items() if "esb.engine.staged" in str(found)]
    faults = [
        f"{name}:{line} imports {imported}"
        for name, imports in imports_of("esb.").items()
        for imported, line, *_ in imports
        if layer.get(".".join(imported.split(".")[:3]), 0) > layer.get(".".join(name.split(".")[:3]), len(layer))
    ]
    assert faults == []


def test_every_folder_of_features_is_loaded_and_has_its_tests():
    assert sorted(list_features()) == FEATURES
    assert sorted({path.parent.name for path in (ROOT / "tests" / "features").glob("*/test_*.py")}) == FEATURES


def test_a_feature_imports_exactly_the_features_that_it_needs_and_never_in_a_circle():
    used = {name: set() for name in FEATURES}
    for name, imports in imports_of("esb.").items():
        if own := feature_of(name):
            used[own] |= {feature_of(imported) for imported, *_ in imports} - {"", own}
    assert used == {name: set(getattr(import_module(f"esb.features.{name}"), "NEEDS", ())) for name in FEATURES}
    TopologicalSorter(used).prepare()


@pytest.mark.parametrize("name", sorted(JOINING))
def test_a_file_with_hooks_imports_nothing_of_esb_before_a_hook_is_called(name):
    ours = [item.name for item in imports_of("esb.")[name] if item.is_at_once and item.name.startswith("esb")]
    assert [imported for imported in ours if not imported.startswith("esb.hooks.")] == []


def declare_hooks() -> pluggy.PluginManager:
    """A manager that has the declarations of all layers, and no implementation."""
    declared = {}
    for name, imports in imports_of("esb.").items():
        if any(item.name == "esb.hooks.hook_spec" for item in imports):
            declared |= {key: value for key, value in vars(import_module(name)).items() if key.startswith("esb_")}
    manager = pluggy.PluginManager(hook_spec.project_name)
    manager.add_hookspecs(SimpleNamespace(**declared))
    return manager


def test_each_implementation_of_a_hook_has_a_declared_name_and_declared_arguments():
    manager = declare_hooks()
    for name in JOINING:
        manager.register(import_module(name))
    manager.check_pending()
    assert [name for name, caller in vars(manager.hook).items() if not caller.get_hookimpls()] == []


def test_each_hook_is_explained_at_its_declaration():
    callers = vars(declare_hooks().hook)
    assert "esb_open" in callers
    assert [name for name, caller in callers.items() if not caller.spec.function.__doc__] == []


def test_the_engine_calls_hooks_only_when_a_bus_is_built_or_changed():
    callers = {
        name
        for name, imports in imports_of("esb.").items()
        if any(item.startswith("esb.hooks.") for item, *_ in imports)
    }
    assert {name for name in callers if name.startswith("esb.engine")} == {"esb.engine.bus", "esb.engine.reload"}


@pytest.mark.parametrize("library", sorted(LIBRARY_OWNERS))
def test_one_package_uses_a_heavy_library(library):
    users = {
        name
        for name, imports in imports_of("esb.").items()
        for imported, *_ in imports
        if imported.split(".")[0] == library
    }
    assert [name for name in users if not name.startswith(LIBRARY_OWNERS[library])] == []


def test_plugins_import_only_the_public_interface():
    faults = [
        f"{name}:{line} imports {imported}"
        for name, imports in imports_of().items()
        if name.startswith("esb_plugins")
        for imported, line, *_ in imports
        if imported.startswith("esb.") and imported.count(".") > 1
    ]
    assert faults == []


def test_the_packages_of_plugins_import_only_lower_ones():
    """A format knows no step and no adapter, a step no adapter."""
    order = ["formats", "cloudevents", "steps", "file_kit", "adapters"]
    faults = [
        f"{name}:{line} imports {imported}"
        for name, imports in imports_of().items()
        if name.startswith("esb_plugins.")
        for imported, line, *_ in imports
        if imported.startswith("esb_plugins.") and order.index(imported.split(".")[1]) > order.index(name.split(".")[1])
    ]
    assert faults == []


def test_the_adapters_for_local_and_remote_files_share_only_the_kit():
    """A folder whose files stay is the exception: the remote source reads it, as it reads a bucket."""
    sides = ("esb_plugins.adapters.file.", "esb_plugins.adapters.remote_files.")
    faults = [
        f"{name}:{line} imports {imported}"
        for own, other in (sides, sides[::-1])
        for name, imports in imports_of().items()
        for imported, line, *_ in imports
        if name.startswith(own) and imported.startswith(other) and name != "esb_plugins.adapters.file.left_files"
    ]
    assert faults == []


def find_loggers_by_module(source: Source) -> list[int]:
    calls = [node for node in source.nodes if isinstance(node, ast.Call)] if "getLogger" in source.text else []
    return [call.lineno for call in calls if ast.unparse(call) == "logging.getLogger(__name__)"]


def test_loggers_are_named_by_subject():
    """A filter for `esb.delivery` goes on working when a module moves."""
    assert apply_rule(find_loggers_by_module, list_sources()) == {}


def find_components_in_log_lines(source: Source) -> list[int]:
    keywords = [node for node in source.nodes if isinstance(node, ast.keyword)]
    return [node.lineno for node in keywords if node.arg == "extra" and "component" in ast.unparse(node)]


def test_no_adapter_names_its_component_in_a_log_line_by_hand():
    """`context.logger` does that."""
    assert apply_rule(find_components_in_log_lines, list_sources("plugins/adapters")) == {}


def test_the_rules_find_what_they_forbid():
    def read(code):
        return list(starmap(Import, find_imports(Source(code))))

    imports = read("import esb\nfrom esb.engine.bus import Bus\ndef f():\n    from esb.engine import tasks\n")
    assert len(upward("esb.config.retry", imports)) == 3
    assert upward("esb.hooks", read("lazy from esb.engine.bus import Bus"))
    assert circle({"a": read("import b"), "b": read("from a import c")}) == ["a", "b", "a"]
    assert find_loggers_by_module(Source("log = logging.getLogger(__name__)")) == [1]


def test_the_table_lists_the_packages_in_the_order_of_their_layers():
    listed = [name.strip("/").removesuffix(".py") for name in re.findall(r"^\| (`.*?) \|", PACKAGES, re.MULTILINE)]
    rows = [row.replace("`", "").replace("/", "").replace(".py", "") for row in listed]
    assert [row for row in rows if not row.startswith("plugins")] == list(LAYERS)


def test_the_tree_is_as_the_table_says():
    """A newcomer who lists `esb/` sees the architecture."""
    entries = [path for path in (ROOT / "esb").iterdir() if path.name != "__pycache__"]
    packages = {path.name for path in entries if path.is_dir()}
    assert packages == {name for names in LAYERS for name in names.split() if (ROOT / "esb" / name).is_dir()}
    assert len(packages) <= 14
    assert len(entries) - len(packages) <= 9
    plugins = {path.name for path in (ROOT / "plugins").iterdir() if path.is_dir() and path.name != "__pycache__"}
    assert plugins == {name.removeprefix("plugins/") for name in re.findall(r"`(plugins/\w+)/`", PACKAGES)}


def test_every_file_that_the_page_names_exists():
    files = re.findall(r"`((?:esb|plugins|tests|docs)/[\w./-]+?)/?`", PAGE)
    assert files
    assert [file for file in files if not (ROOT / file).exists()] == []
