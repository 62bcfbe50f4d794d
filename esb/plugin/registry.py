"""Loads plugins: the shipped ones, the entry points of the group `esb`, and the files in the folder `[bus] plugins`.

Begin with `load_plugins`. It turns each `Candidate` into a `PluginFile`, and returns the `Registry` of their
components.
"""

import importlib
import importlib.util
import pkgutil
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary

import pluggy
from msgspec import Struct
from msgspec.structs import asdict, replace

import esb.plugin.hookspecs
from esb.errors import ConfigError, OptionError, Problem
from esb.expressions.checks.suggestions import did_you_mean
from esb.message.trees.tree_rules import TreeRules, declare_tree_rules
from esb.plugin.callers import Authenticator
from esb.plugin.component import Component, Kind
from esb.plugin.declarations.numbering import Numbering
from esb.plugin.lazy_imports import add_own_package
from esb.plugin.local_files import find_plugins, hash_plugin, source_files
from esb.plugin.local_files import load_file as load_file
from esb.plugin.loop_affinity import loop_bound
from esb.plugin.on_demand import Components, listed_contributions
from esb.plugin.plain_calls import PlainServices, plain_function, plain_step
from esb.plugin.renames import describe_fault
from esb.plugin.secret_readers import SecretReader
from esb.plugin.validation import Contributions, check_hooks, collect_contributions

# The names of shipped components and functions that no other plugin may use. The list is closed. A name that esb ships
# beyond it may be in use by another plugin already, which then keeps it.
_NAMES_BY_KIND: Final = frozendict(
    source="amqp file http memory poll timer topic",
    target="amqp any_of file http memory run",
    step="answers ask cases check decide delay enrich expire fetch_body gather keep log loop map python read remove "
    "repair reply resequence run saga sample set split store_body_over tap use write xslt",
    codec="avro copybook csv fixed json msgpack xml yaml",
    function="xpath",
)
RESERVED_NAMES: Final = frozenset(f"{kind} {name}" for kind, names in _NAMES_BY_KIND.items() for name in names.split())

_QUOTED_WORD = re.compile(r"""["']([a-z0-9][a-z0-9_-]{0,47})["']""")
"""Matches any quoted word in the code of a plugin."""
_COMPONENT_NAME = re.compile(r"""(?:\bname\s*=\s*["']|["'](?=[a-z0-9_-]+["']\s*:))([a-z0-9][a-z0-9_-]{0,47})["']""")
"""Matches the `name` of a component, and the keys of a dict of functions."""
_DEFINED_NAME = re.compile(r"""\bname\s*=\s*["']([a-z0-9_-]{1,48})["']""")
"""Matches only the `name` of a component."""
_COLLECTED: WeakKeyDictionary[object, Contributions] = WeakKeyDictionary()
"""The contributions of each local plugin module whose hooks have been called."""


class PluginFile(Struct, frozen=True, kw_only=True):
    """One plugin, as `esb plugin list` shows it.

    `refused` is the reason why it was not loaded, "" when it was; `problems` is the same for `esb check`.
    `distribution` is the installed package with its version. `api` is the declared plugin API, None when unknown.
    `possible_names` are the names of components that a refused plugin may define. `replaces` are the shipped
    components and functions whose names this plugin uses. `may_load_later` is set if its import has failed for a
    reason outside its code, such as a server that is down."""

    name: str
    file: str = ""
    distribution: str = ""
    hash: str = ""
    version: str = ""
    api: int | None = None
    refused: str = ""
    problems: tuple[Problem, ...] = ()
    components: tuple[str, ...] = ()
    possible_names: frozenset[str] = frozenset()
    replaces: tuple[str, ...] = ()
    may_load_later: bool = False


class Registry(Struct, frozen=True, kw_only=True):
    """All components and functions of the loaded plugins.

    `modules` has the plugins of the folder by name. `yielding` has the shipped names that another plugin may still
    take, such as `target tcp`.
    """

    components: Mapping[tuple[Kind, str], Component[Any]]
    functions: Mapping[str, Callable[..., Any]] = {}
    authenticators: Mapping[str, Authenticator] = {}
    secret_readers: Mapping[str, SecretReader] = {}
    modules: Mapping[str, object] = {}
    plugins: tuple[PluginFile, ...] = ()
    yielding: frozenset[str] = frozenset()

    def get(self, kind: Kind, name: str) -> Component[Any] | None:
        """Returns the component of this kind and name, or None if no plugin has it."""
        return self.components.get((kind, name))

    def names(self, kind: Kind) -> list[str]:
        """Returns the names of one kind, sorted."""
        return sorted(name for its_kind, name in self.components if its_kind == kind)

    def shipped_components(self) -> frozenset[str]:
        """Returns the components of esb itself, as `target file`."""
        return frozenset(name for item in self.plugins if is_shipped_file(item.file) for name in item.components)

    def is_shipped(self, component: Component[Any]) -> bool:
        """Returns whether the component is part of esb itself."""
        name = f"{component.kind} {component.name}"
        return any(is_shipped_file(item.file) for item in self.plugins if name in item.components)

    def needs_loop(self, component: Component[Any]) -> bool:
        """Returns whether a component must stay on the event loop.

        This holds for a third-party component that is not `blocking`, even if it is `trusted`.
        """
        return not component.blocking and not self.is_shipped(component)

    def services_for(self, component: Component[Any], services: Any) -> Any:
        """Returns the services for a component. For a third-party component they are wrapped to return plain texts."""
        return services if self.is_shipped(component) else PlainServices(services)

    def as_called(self, component: Component[Any], opened: Any) -> Any:
        """Returns the object that the bus calls for an opened component.

        A third-party step is wrapped to get plain texts.
        """
        return plain_step(opened) if component.kind == "step" and not self.is_shipped(component) else opened

    def bound_functions(self) -> dict[str, Callable[..., Any]]:
        """Returns the functions for expressions.

        A third-party function gets plain texts, and stays on the event loop unless it is marked as blocking.
        """
        shipped = self.shipped_components()
        names = [name for name in self.functions if f"function {name}" not in shipped]
        third_party = {name: plain_function(self.functions[name]) for name in names}
        bound = {name: loop_bound(call) for name, call in third_party.items() if not getattr(call, "blocking", False)}
        return {**self.functions, **third_party, **bound}

    def plugin_packages(self) -> set[str]:
        """Returns the top-level names of the modules of all plugins that esb does not ship."""
        installed = [item.file.partition(":")[0] for item in self.plugins if item.distribution]
        local = [getattr(item, "__module__", getattr(item, "__name__", "")) for item in self.modules.values()]
        return {name.partition(".")[0] for name in (*installed, *local) if not is_shipped_file(name)}

    def numberings(self) -> dict[str, Numbering]:
        """Returns the control numbering, as of EDI, of each format that has one, by media type. No plugin is imported
        for it.
        """
        components = self.components.loaded() if isinstance(self.components, Components) else self.components.values()
        return {
            component.numbering.media_type: _bound_numbering(component.numbering)
            if self.needs_loop(component)
            else component.numbering
            for component in components
            if component.numbering is not None
        }

    def function(self, reference: str) -> Callable[..., Any]:
        """Returns the function `MODULE:FUNCTION` in the folder of plugins. Raises OptionError."""
        file, _, name = reference.partition(":")
        module = self.modules.get(file)
        function = getattr(module, name, None) if name and not name.startswith("_") else None
        if callable(function):
            return plain_function(function)
        refused = next((plugin for plugin in self.plugins if plugin.refused and plugin.name == file), None)
        if refused is not None:
            text = f"the plugin {file} was not loaded: {refused.refused}"
            hint = ""
        elif module is None:
            text = f'file not found: "{file}.py" in the folder of [bus] plugins'
            hint = did_you_mean(file, self.modules)
        else:
            function_names = [
                name for name, item in vars(module).items() if callable(item) and not name.startswith("_")
            ]
            text = f'{file}.py has no function "{name}"'
            hint = did_you_mean(name, function_names)
        raise OptionError("", text, hint or 'write "module:function"', code="E387")

    def refused_plugin(self, name: str) -> PluginFile | None:
        """Returns the refused plugin that probably defines this component: one with that name, or one whose text quotes
        it."""
        refused = [plugin for plugin in self.plugins if plugin.refused]
        named = [plugin for plugin in refused if name in plugin.name.split("_") or name == plugin.name]
        return next(iter([*named, *(plugin for plugin in refused if name in plugin.possible_names)]), None)


def _bound_numbering(numbering: Numbering) -> Numbering:
    """Wraps a format's functions for control numbers (as in EDI), so that they run only on the event loop."""
    calls = {name: loop_bound(value) for name, value in asdict(numbering).items() if callable(value)}
    return replace(numbering, **calls)


def is_shipped_file(file: str) -> bool:
    """Returns whether a `PluginFile.file` names a module of the shipped plugins."""
    return file.startswith("esb_plugins.")


class Candidate(Struct, frozen=True, kw_only=True):
    """A plugin before it is loaded. A fault in a `trusted` one (shipped, or passed by code) raises an error; any other
    is left out."""

    name: str
    file: str
    load: Callable[[], object]
    path: Path | None = None
    distribution: str = ""
    trusted: bool = False

    @property
    def is_shipped(self) -> bool:
        return self.trusted and is_shipped_file(self.file)

    @property
    def hash(self) -> str:
        """The hash of a plugin of the folder, which is part of the configuration's version; "" for any other."""
        return hash_plugin(self.path) if self.path is not None and self.file == str(self.path) else ""

    @property
    def is_local(self) -> bool:
        """Whether it is a file of the folder or was passed by code: neither shipped nor installed."""
        return not self.distribution and not is_shipped_file(self.file)


class _PluginManager(pluggy.PluginManager):
    """The manager of pluggy, with a faster search for the hooks of shipped plugins."""

    def parse_hookimpl_opts(self, plugin: object, name: str) -> pluggy.HookimplOpts | None:
        """Returns the options of a hook, or None if the name is no hook. pluggy examines every name of a module, which
        is slow.

        In a shipped module only the names with `esb_` need that.
        """
        if not name.startswith("esb_") and is_shipped_file(getattr(plugin, "__name__", "")):
            return None
        return super().parse_hookimpl_opts(plugin, name)


def load_plugins(
    folder: Path | None = None, *, extra: Iterable[object] = (), config_file: Path | None = None
) -> Registry:
    """Finds, checks and loads every plugin once; most shipped ones only when they are used (`on_demand.py`).

    A plugin of the folder or of an entry point that breaks a rule is left out with its reason. A route that needs it
    gets an error with its name, and the others run. Two plugins that define the same name are both left out, since the
    winner would depend on the order of loading. A fault in a shipped plugin, or in one of `extra`, raises ConfigError.
    A shipped component or function whose name is not reserved is replaced by any other plugin that uses the name.
    The plugins of the folder may belong to the owner of `config_file`.
    """
    return _load_candidates(list(_with_unique_names(_find_candidates(folder, extra, config_file))))


def load_shipped_plugins() -> Registry:
    """Loads only the plugins of esb itself, so that no code of others runs."""
    return _load_candidates([candidate for candidate in _find_candidates(None, (), None) if candidate.is_shipped])


def _load_candidates(candidates: list[Candidate]) -> Registry:
    """Imports the plugins, calls their hooks, decides which plugin gets each name, and builds the registry."""
    manager = _PluginManager("esb")
    manager.add_hookspecs(esb.plugin.hookspecs)
    on_demand = listed_contributions()
    plugin_files = {
        item.name: PluginFile(name=item.name, file=item.file) if item.name in on_demand else _register(manager, item)
        for item in candidates
    }
    contributions = {
        name: on_demand.get(name, Contributions()) for name, item in plugin_files.items() if not item.refused
    }
    for item in candidates:
        if item.name in contributions and item.name not in on_demand:
            try:
                _collect_once(manager, item, contributions)
            except ConfigError as error:
                if item.trusted:
                    raise
                refused = contributions.pop(item.name)
                plugin_files[item.name] = _refused_file(item, error.problems, refused)

    shipped = [contributions[item.name] for item in candidates if item.is_shipped]
    yielding = {name for contributed in shipped for name in contributed.names} - RESERVED_NAMES
    replaced = {item.name: _replaced_names(item, contributions.get(item.name), yielding) for item in candidates}
    taken_names = {name for names in replaced.values() for name in names}
    for contributed in shipped:
        contributed.withdraw(taken_names)
    for item, problem in _find_name_clashes(candidates, contributions):
        refused = contributions.pop(item.name)
        plugin_files[item.name] = _refused_file(item, (problem,), refused)
    plugin_files = {name: replace(item, replaces=replaced[name]) for name, item in plugin_files.items()}

    accepted = contributions.values()
    components = Components({key: component for plugin in accepted for key, component in plugin.components.items()})
    for kind, name in components:
        if kind == "codec":
            declare_tree_rules(name, partial(_tree_rules, components, name))
    return Registry(
        components=components,
        functions={name: function for plugin in accepted for name, function in plugin.functions.items()},
        authenticators={name: check for plugin in accepted for name, check in plugin.authenticators.items()},
        secret_readers={name: reader for plugin in accepted for name, reader in plugin.secret_readers.items()},
        modules={
            item.name: manager.get_plugin(item.name)
            for item in candidates
            if item.is_local and item.name in contributions
        },
        plugins=tuple(
            replace(item, components=contributions[name].names, api=contributions[name].api)
            if name in contributions
            else item
            for name, item in plugin_files.items()
        ),
        yielding=frozenset(yielding - taken_names),
    )


def _tree_rules(components: Components, format: str) -> TreeRules:
    return components["codec", format].tree


def _collect_once(manager: pluggy.PluginManager, candidate: Candidate, contributions: dict[str, Contributions]) -> None:
    """Fills in the contributions of a plugin. An unchanged file is not asked again: its hooks may make new objects
    each time, which would count as a change of the configuration."""
    module = manager.get_plugin(candidate.name) if candidate.is_local and not candidate.trusted else None
    if module is not None and module in _COLLECTED:
        contributions[candidate.name] = _COLLECTED[module]
        return
    collect_contributions(manager, candidate.name, contributions[candidate.name])
    if module is not None:
        _COLLECTED[module] = contributions[candidate.name]


def _replaced_names(candidate: Candidate, contributed: Contributions | None, yielding: set[str]) -> tuple[str, ...]:
    """Returns the names of shipped components and functions that a plugin takes over.

    A plugin that cannot be loaded still takes the names that its code defines: its routes must stop, and not go on with
    another component.
    """
    if candidate.is_shipped:
        return ()
    if contributed is not None:
        return tuple(name for name in contributed.names if name in yielding)
    text = _read_code(candidate.path)
    defined = {*_DEFINED_NAME.findall(text), *(_COMPONENT_NAME.findall(text) if "esb_functions" in text else ())}
    return tuple(sorted(name for name in yielding if name.partition(" ")[2] in defined))


def _find_name_clashes(
    candidates: Sequence[Candidate], contributions: Mapping[str, Contributions]
) -> list[tuple[Candidate, Problem]]:
    """Returns the plugins that must be left out because another plugin defines the same name, each with its problem.

    A trusted plugin is never left out. Raises ConfigError if two trusted ones clash.
    """
    clashes: dict[str, tuple[Candidate, Problem]] = {}
    owners: dict[str, Candidate] = {}
    for candidate in candidates:
        if candidate.name not in contributions:
            continue
        for name in contributions[candidate.name].names:
            owner = owners.setdefault(name, candidate)
            if owner is candidate:
                continue
            kind, _, bare_name = name.partition(" ")
            text = f'two plugins bring a {kind} named "{bare_name}": {owner.name} and {candidate.name}'
            problem = Problem("E131", text, "rename one of them")
            if owner.trusted and candidate.trusted:
                raise ConfigError(problem)
            clashes |= {other.name: (other, problem) for other in (owner, candidate) if not other.trusted}
    return list(clashes.values())


def _find_candidates(folder: Path | None, extra: Iterable[object], config_file: Path | None) -> Iterator[Candidate]:
    """Yields all plugins in the order of registration, the shipped ones first."""
    for module in _shipped_modules():
        yield Candidate(name=module, file=module, load=partial(importlib.import_module, module), trusted=True)
    for entry in entry_points(group="esb"):
        package = "" if entry.dist is None else f"{entry.dist.name} {entry.dist.version}"
        yield Candidate(
            name=entry.name, file=entry.value, load=entry.load, distribution=package, path=_module_file(entry)
        )
    if folder is not None:
        for path in find_plugins(folder):
            yield Candidate(name=path.stem, file=str(path), load=partial(load_file, path, config_file), path=path)
    for plugin in extra:
        name = getattr(plugin, "__name__", type(plugin).__name__)
        yield Candidate(name=name, file="", load=partial(_already_loaded, plugin), trusted=True)


def is_unchanged(registry: Registry, folder: Path | None) -> bool:
    """Returns whether the plugin files are the same as when the registry was loaded."""
    paths = [] if folder is None else find_plugins(folder)
    hashes = {str(path): hash_plugin(path) for path in paths}
    return hashes == {item.file: item.hash for item in registry.plugins if item.hash}


def _with_unique_names(candidates: Iterable[Candidate]) -> Iterator[Candidate]:
    """Yields the candidates, and adds its file to the name of any whose name is taken."""
    seen: set[str] = set()
    for candidate in candidates:
        name = f"{candidate.name} ({candidate.file or len(seen)})" if candidate.name in seen else candidate.name
        seen.add(name)
        yield replace(candidate, name=name)


def _already_loaded(plugin: object) -> object:
    return plugin


def _module_file(entry: EntryPoint) -> Path | None:
    """Returns the file of an installed plugin's module, found without importing it."""
    if entry.dist is None:
        return None
    stem = entry.module.replace(".", "/")
    files = [Path(str(entry.dist.locate_file(name))) for name in (f"{stem}.py", f"{stem}/__init__.py")]
    return next((file for file in files if file.is_file()), None)


@cache
def _shipped_modules() -> Sequence[str]:
    add_own_package("esb_plugins")
    packages = [importlib.import_module(f"esb_plugins.{name}") for name in ("adapters", "formats", "steps")]
    return sorted(
        f"{package.__name__}.{module.name}" for package in packages for module in pkgutil.iter_modules(package.__path__)
    )


def _register(manager: pluggy.PluginManager, candidate: Candidate) -> PluginFile:
    """Imports a plugin, registers its hooks and returns its description.

    A plugin that fails is described as refused. Only the unexpected error of a shipped plugin is raised.
    """
    try:
        plugin = candidate.load()
        manager.register(plugin, name=candidate.name)
        check_hooks(manager, plugin, candidate.name)
    except ConfigError as error:
        problems = error.problems
    except (Exception, SystemExit) as error:
        if is_shipped_file(candidate.file):
            raise
        text = f"plugin {candidate.name} cannot be loaded: {describe_fault(error)}"
        problems = (Problem("E138", text, "fix or remove the plugin. The command esb plugin list shows the others"),)
        is_mistake = isinstance(error, (SyntaxError, ImportError, NameError, AttributeError, TypeError))
        return replace(_refused_file(candidate, problems), may_load_later=not is_mistake)
    else:
        version = str(getattr(plugin, "__version__", "")) or candidate.distribution.rpartition(" ")[2]
        return PluginFile(
            name=candidate.name,
            file=candidate.file,
            distribution=candidate.distribution,
            hash=candidate.hash,
            version=version,
        )
    if manager.has_plugin(candidate.name):
        manager.unregister(name=candidate.name)
    return _refused_file(candidate, problems)


def _refused_file(
    candidate: Candidate, problems: Sequence[Problem], contributions: Contributions = Contributions()
) -> PluginFile:
    """Describes a plugin that is left out, with its problems and the names that it may define."""
    return PluginFile(
        name=candidate.name,
        file=candidate.file,
        distribution=candidate.distribution,
        hash=candidate.hash,
        version=candidate.distribution.rpartition(" ")[2],
        api=contributions.api,
        refused="; ".join(f"{problem.code} {problem.message}" for problem in problems),
        problems=tuple(problems),
        possible_names=frozenset(
            {name.partition(" ")[2] for name in contributions.names} | _mentioned_names(candidate.path)
        ),
    )


def _mentioned_names(path: Path | None) -> set[str]:
    """Returns the component names in a plugin's code, or all its quoted words if it shows none."""
    text = _read_code(path)
    return set(_COMPONENT_NAME.findall(text)) or set(_QUOTED_WORD.findall(text))


def _read_code(path: Path | None) -> str:
    """Returns the code of a plugin, or "" when it cannot be read."""
    try:
        return "" if path is None else "\n".join(file.read_text("utf-8", "replace") for file in source_files(path))
    except OSError:
        return ""
