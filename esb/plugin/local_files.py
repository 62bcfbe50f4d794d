"""Finds and imports the plugins in the folder `[bus] plugins`: files, and folders with an `__init__.py`."""

import hashlib
import importlib
import importlib.abc
import importlib.util
import os
import stat
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Final

from esb.errors import ConfigError, Problem

PACKAGE_FILE: Final = "__init__.py"


def find_plugins(folder: Path) -> list[Path]:
    """Returns the plugins of a folder, sorted."""
    packages = (path.parent for path in folder.glob(f"*/{PACKAGE_FILE}") if path.parent.name != "tests")
    return [path for path in sorted((*folder.glob("*.py"), *packages)) if not path.name.startswith(("_", ".", "test_"))]


def source_files(plugin: Path) -> list[Path]:
    """Returns the Python files of a plugin without its tests, sorted."""
    if not plugin.is_dir():
        return [plugin]
    return [
        path
        for path in sorted(plugin.rglob("*.py"))
        if not any(part.startswith((".", "test_")) or part == "tests" for part in path.relative_to(plugin).parts)
    ]


def folder_files(folder: Path) -> list[Path]:
    """Returns the Python files at the top of the folder, and in the subfolders that are plugins."""
    packages = (plugin for plugin in find_plugins(folder) if plugin.is_dir())
    return [*sorted(folder.glob("*.py")), *(path for plugin in packages for path in source_files(plugin))]


def hash_plugin(plugin: Path) -> str:
    """Returns the SHA-256 of a plugin's code, or "" when it cannot be read."""
    try:
        return _hash_sources(plugin, _read_sources(plugin))
    except OSError:
        return ""


def _read_sources(plugin: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in source_files(plugin)}


def _hash_sources(plugin: Path, sources: Mapping[Path, bytes]) -> str:
    """Returns the SHA-256 of the code. For a folder it also covers the names and the lengths of the files."""
    digest = hashlib.sha256()
    for path, code in sources.items():
        digest.update(code if path == plugin else f"{path.relative_to(plugin)}\0{len(code)}\0".encode() + code)
    return digest.hexdigest()


class _Importer(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports modules from the code that was checked and hashed, also when they are imported after the files have
    changed. `loaded` has the last module of each plugin with its hash."""

    def __init__(self) -> None:
        self.sources: dict[str, tuple[Path, bytes]] = {}
        self.loaded: dict[Path, tuple[str, ModuleType]] = {}

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Tells Python how to import a module of a local plugin. Returns None for any other module."""
        if name not in self.sources:
            return None
        file = self.sources[name][0]
        package_folders = [str(file.parent)] if file.name == PACKAGE_FILE else None
        return importlib.util.spec_from_file_location(
            name,
            file,
            loader=self,  # type: ignore[arg-type]  # the stubs ask for `load_module`, which Python has dropped
            submodule_search_locations=package_folders,
        )

    def exec_module(self, module: ModuleType) -> None:
        file, code = self.sources[module.__name__]
        exec(compile(code, file, "exec", dont_inherit=True), vars(module))


_IMPORTER: Final = _Importer()


def load_file(path: Path, config_file: Path | None = None) -> ModuleType:
    """Imports one plugin, a file or a folder. An unchanged one is not imported again, so that its components stay
    equal. Raises ConfigError when others may write a part of it, or when that belongs to neither root, the bus's user
    nor the owner of `config_file`."""
    path = path.parent if path.name == PACKAGE_FILE else path
    if not (path / PACKAGE_FILE).is_file() and (path.is_dir() or path.suffix != ".py"):
        fault = f"has no {PACKAGE_FILE}" if path.is_dir() else "is not a Python file"
        raise ConfigError(Problem("E132", f"{path} {fault}"))
    _check_ownership(path, _trusted_owners(config_file))
    sources = _read_sources(path)
    version = _hash_sources(path, sources)
    loaded = _IMPORTER.loaded.get(path.absolute())
    if loaded is not None:
        loaded_version, module = loaded
        if loaded_version == version and sys.modules.get(module.__name__) is module:
            return module
    name = f"esb_local.{path.stem}"
    if path.is_dir():
        # Each version has modules of its own: the old one still runs, and may import more of its files.
        name += "_" + hashlib.sha256(os.fsencode(path.absolute()) + version.encode()).hexdigest()[:8]
        if _IMPORTER not in sys.meta_path:
            sys.meta_path.insert(0, _IMPORTER)
        sys.modules.setdefault(
            "esb_local", importlib.util.module_from_spec(ModuleSpec("esb_local", None, is_package=True))
        )
    for file, code in sources.items():
        parts = () if file == path else file.relative_to(path).with_suffix("").parts
        _IMPORTER.sources[".".join((name, *parts)).removesuffix(".__init__")] = (file.absolute(), code)
    module = _import(name)
    _IMPORTER.loaded[path.absolute()] = (version, module)
    return module


def _import(name: str) -> ModuleType:
    """Runs the code of a plugin as a new module, after forgetting the submodules of an earlier import."""
    spec = _IMPORTER.find_spec(name, None)
    assert spec is not None, "its source was just added"
    for submodule in [submodule for submodule in list(sys.modules) if submodule.startswith(f"{name}.")]:
        del sys.modules[submodule]
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    try:
        _IMPORTER.exec_module(module)
    except BaseException:
        del sys.modules[name]
        raise
    return module


def _trusted_owners(config_file: Path | None) -> set[int]:
    """Returns the users who may own a plugin. The owner of the configuration can already run any program through it."""
    owners = {0, os.geteuid()}
    if config_file is not None:
        with suppress(OSError):
            owners.add(config_file.stat().st_uid)
    return owners


def _check_ownership(plugin: Path, owners: Collection[int]) -> None:
    """Raises ConfigError if anybody but these owners could change the plugin's files or folders."""
    files = source_files(plugin)
    folders = {folder for file in files for folder in file.parents if folder.is_relative_to(plugin)}
    for path in (*files, *sorted(folders), plugin.parent):
        status = path.stat()
        if status.st_uid not in owners:
            hint = "chown it to the owner of routes.toml, to root or to the bus's user"
            raise ConfigError(Problem("E133", f"{path} belongs to another user", hint))
        if status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            raise ConfigError(Problem("E133", f"{path} may be written by others", f"run chmod go-w {path}"))
