"""Files from folders that several configurations share. They are copied beside the configuration, so that a change
of the shared file has no effect until `esb library update`."""

import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct

from esb.config.file_paths import COMPANION_FOLDERS
from esb.config.toml import syntax
from esb.config.toml.writer import format_key, format_value
from esb.errors import ConfigError
from esb.plugin.local_files import folder_files

LOCK_FILE: Final = "library.lock"
"""Lists the copied files with their hashes. It lies beside the main file."""
_LOCK_HEADER: Final = (
    "# Written by `esb library update`: the hashes of the files that were copied from the shared folders.\n"
)
_VERSION: Final = re.compile(
    r'(?:^#|<!--|"\$comment":\s*")\s*version:?\s+([\w.-]+)|^__version__\s*=\s*["\']([\w.-]+)', re.MULTILINE
)
_VERSION_IN_NAME: Final = re.compile(r"@([\w-]+)")
_VERSION_SEARCH_BYTES: Final = 4096
"""The version of a file is searched in its first bytes only."""
State = Literal["not taken", "same", "changed there", "changed here", "gone there"]


class SharedFile(Struct, frozen=True):
    """One shared file: its name, its path in the shared folder (None when it was removed there), and the copy beside
    the configuration."""

    name: str
    version: str
    state: State
    shared: Path | None
    copy: Path


class SharedLibrary:
    """Lists the files in the shared folders of one configuration, and copies them beside it. When two folders have a
    file of the same name, the first one wins.
    """

    def __init__(self, main_file: Path, folders: Sequence[Path], plugins: Path | None) -> None:
        self._main_file = main_file
        self._plugins = plugins
        self._lock_file = main_file.with_name(LOCK_FILE)
        self._copied_hashes = _read_lock(self._lock_file)
        found = [item for folder in reversed(folders) for item in _shared_files(folder, plugins)]
        # A file with the name of the main file is for the shared folder's own tests.
        self._shared = {name: path for name, path in found if name != main_file.name}

    def list_files(self, patterns: Sequence[str] = ()) -> list[SharedFile]:
        """All files that are shared or were copied, by name; with `patterns` only the matching ones."""
        names = sorted({*self._shared, *self._copied_hashes})
        return [
            self._describe(name) for name in names if not patterns or any(fnmatchcase(name, one) for one in patterns)
        ]

    def copy_files(self, files: Sequence[SharedFile]) -> None:
        """Copies the files beside the configuration, each atomically, and updates the lock file."""
        for item in files:
            assert item.shared is not None, "it is there"
            content = item.shared.read_bytes()
            item.copy.parent.mkdir(parents=True, exist_ok=True)
            _replace_file(item.copy, content)
            self._copied_hashes[item.name] = _hash_content(content)
            lines = (
                f"{format_key(name)} = {format_value(known)}\n" for name, known in sorted(self._copied_hashes.items())
            )
            _replace_file(self._lock_file, (_LOCK_HEADER + "".join(lines)).encode())

    def _describe(self, name: str) -> SharedFile:
        shared = self._shared.get(name)
        copy = self._copy_path(name)
        there = None if shared is None else shared.read_bytes()
        here = copy.read_bytes() if copy.is_file() else None
        newest = there if there is not None else here or b""
        return SharedFile(
            name, _read_version(name, newest), _compare_copy(here, there, self._copied_hashes.get(name)), shared, copy
        )

    def _copy_path(self, name: str) -> Path:
        """The path of the copy. It has the same place relative to the main file, so that relative paths stay valid."""
        kind, _, rest = name.partition("/")
        return (
            self._plugins / rest if kind == "plugins" and self._plugins is not None else self._main_file.parent / name
        )


def _compare_copy(here: bytes | None, there: bytes | None, copied_hash: str | None) -> State:
    """Returns the state of a shared file's local copy, such as "changed here".

    It compares the copy with the shared file, and with the hash at the time of copying.
    """
    if here is None:
        return "not taken" if there is not None else "gone there"
    if here == there:
        return "same"
    if there is None:
        return "gone there"
    return "changed there" if copied_hash == _hash_content(here) else "changed here"


def _shared_files(folder: Path, plugins: Path | None) -> Iterator[tuple[str, Path]]:
    """The configuration files at the top of a shared folder, its companion files, and its plugins if the
    configuration has a folder for them."""
    yield from ((path.name, path) for path in folder.glob("*.toml"))
    for kind in COMPANION_FOLDERS:
        yield from ((str(path.relative_to(folder)), path) for path in (folder / kind).rglob("*") if path.is_file())
    if plugins is not None:
        yield from ((path.relative_to(folder).as_posix(), path) for path in folder_files(folder / "plugins"))


def _read_version(name: str, content: bytes) -> str:
    """The version that the file states, or the one in its name behind the @."""
    found = _VERSION.search(content[:_VERSION_SEARCH_BYTES].decode("utf-8", "replace")) or _VERSION_IN_NAME.search(name)
    return next(filter(None, found.groups()), "") if found else ""


def _read_lock(lock_file: Path) -> dict[str, str]:
    if not lock_file.is_file():
        return {}
    found: Mapping[str, object] = syntax.parse(lock_file.read_text("utf-8"), str(lock_file))
    if not all(isinstance(known, str) for known in found.values()):
        raise ConfigError(f"{lock_file} was changed by hand")
    return {name: str(known) for name, known in found.items()}


def _hash_content(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _replace_file(path: Path, content: bytes) -> None:
    partial = path.with_name(f".{path.name}.part")
    partial.write_bytes(content)
    partial.rename(path)
