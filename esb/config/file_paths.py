"""Finds the files of a configuration and its data folder, and reads the keys that are needed before loading. Every
command imports this module, so it imports neither the model nor a plugin."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from esb.config.toml import syntax
from esb.errors import ConfigError, Problem

FORMAT_VERSION: Final = 2
"""The value of the key `esb`, with which a configuration begins."""
ENVIRONMENT_VARIABLE: Final = "ESB_ENV"
"""Selects the environment. `--env` sets it too, so that child processes run in the same one."""
ENVIRONMENT_FILE: Final = "environment"
"""The file in a snapshot with the name of the environment that it ran in."""
COMPANION_FOLDERS: Final = ("contracts", "maps", "lookups")
"""The folders beside the main file whose files shape the configuration: the companion files."""
SAMPLES_SUFFIX: Final = ".samples"
"""The end of a folder's name whose files are samples for a contract."""
PARTIAL_SUFFIX: Final = ".part"
"""The end of a file's name while it is being written."""
_LOCK_PREFIXES: Final = ("~$", ".~lock.")
"""The beginnings of the names of files that spreadsheets make while a table is open."""
DEFAULT_DATA: Final = "var"
LOCAL_ADMIN: Final = "local"
"""The value of `[bus] admin` that serves the page on a free port of 127.0.0.1."""
SYSTEM_WIDE: Final = Path("/etc/esb/routes.toml")
LAST_GOOD_FOLDER: Final = "last-good"
OUTSIDE_FOLDER: Final = "absolute"
"""The folder of a snapshot for included files that lie outside of the main file's folder."""
PARENT_FOLDER: Final = "(parent)"
"""Stands for `..` in a snapshot."""
_DATA_KEY: Final = re.compile(r"""^\s*data\s*=\s*(?:"([^"\n]+)"|'([^'\n]+)')""", re.MULTILINE)
_ignores_environment: Final = ContextVar("ignores_environment", default=False)


def current_environment(snapshot_folder: Path | None = None) -> str:
    """The name of the environment, "" for none; for a snapshot the one that it ran in."""
    if snapshot_folder is None:
        return "" if _ignores_environment.get() else os.environ.get(ENVIRONMENT_VARIABLE, "")
    place = snapshot_folder / ENVIRONMENT_FILE
    return place.read_text() if place.is_file() else ""


@contextmanager
def optional_environment(file: Path) -> Iterator[None]:
    """Ignores the environment in the block, unless it has a file beside this one. A configuration that esb writes for
    itself is loaded this way, because the variable is meant for the user's project."""
    token = _ignores_environment.set(not overlay_path(file, current_environment()).is_file())
    try:
        yield
    finally:
        _ignores_environment.reset(token)


def describe_environment(name: str) -> str:
    return f"the environment {name}" if name else "no environment"


def suggest_environment(name: str) -> str:
    return f"use --env {name}" if name else "leave out --env and ESB_ENV"


def overlay_path(file: Path, environment: str) -> Path:
    """Returns the path of the file that overrides a configuration in one environment, such as `routes.prod.toml`."""
    return file.parent / f"{file.stem}.{environment}{file.suffix}"


def files_matching(folder: Path, pattern: str) -> list[Path]:
    """The files that match a pattern of `include`, sorted."""
    named = os.path.normpath(pattern)
    if named.strip("/") in ("", "."):  # the folder itself, which glob cannot match
        return []
    if Path(pattern).is_absolute():
        found = Path("/").glob(pattern.lstrip("/"))
    else:
        found = folder.glob(named)
    return [path for path in sorted(found) if path.is_file()]


def companion_files(folder: Path) -> Iterator[Path]:
    """The contracts, stylesheets and lookups in a configuration's folder, sorted. Samples of contracts do not count."""
    for name in COMPANION_FOLDERS:
        found = (path for path in sorted((folder / name).rglob("*")) if path.parent.suffix != SAMPLES_SUFFIX)
        found = (path for path in found if not path.name.startswith(_LOCK_PREFIXES))
        yield from (path for path in found if path.is_file() and path.suffix != PARTIAL_SUFFIX)


def included_companions(names: Iterable[str], folder: Path, snapshot_folder: Path) -> dict[str, Path]:
    """Returns the contracts, stylesheets and lookups in the folders of these included files, by their names.

    A snapshot of an earlier version lacks them, and then they come from `folder`.
    """
    found: dict[str, Path] = {}
    for place in sorted({Path(name).parent for name in names} - {Path()}):
        base = (snapshot_folder if any(companion_files(snapshot_folder / place)) else folder) / place
        found |= {str(place / path.relative_to(base)): path for path in companion_files(base)}
    return found


def relative_name(path: Path, folder: Path) -> str:
    """The name under which a file's text is stored."""
    if path.is_absolute() and not path.is_relative_to(folder):
        folder = folder.resolve()
    return str(path.relative_to(folder)) if path.is_relative_to(folder) else str(path)


def find_config(given: Path | None, environ: Mapping[str, str]) -> Path:
    """Returns the main file: `-f`, else `$ESB_CONFIG`, else `./routes.toml`, else `/etc/esb/routes.toml`. A folder
    stands for the routes.toml in it. Raises ConfigError when there is none."""
    variable = environ.get("ESB_CONFIG")
    named = Path(variable) if given is None and variable else given
    if named is not None:
        place = named / "routes.toml" if named.is_dir() else named
        if place.is_file():
            return place
        hint = f"this is the path from {'-f' if given is not None else 'ESB_CONFIG'}. Correct it there"
        raise ConfigError(Problem("E103", f"configuration not found: {place}", hint))
    for place in (Path("routes.toml"), SYSTEM_WIDE):
        if place.is_file():
            return place
    hint = f"{SYSTEM_WIDE} does not exist either. Create one with esb init shop, or name one with -f or ESB_CONFIG"
    raise ConfigError(Problem("E103", "there is no routes.toml here", hint))


def plugins_folder(file: Path, text: str | None = None) -> Path | None:
    """The folder of plugins that the configuration names. Plugins are loaded before the configuration. None when it
    names none, or is not valid TOML. `text` replaces the text of the file."""
    named = read_bus_section(file, text).get("plugins")
    return file.parent / named if isinstance(named, str) and named else None


def read_bus_section(file: Path, text: str | None = None) -> Mapping[str, Any]:
    """The section `[bus]`; {} when the file cannot be read."""
    found = read_head(file, text).get("bus", {})
    return found if isinstance(found, Mapping) else {}


def read_head(file: Path, text: str | None = None) -> Mapping[str, Any]:
    """Reads only the top-level keys `esb`, `bus`, `include` and `secrets` of a configuration file. Returns {} if it
    cannot be read.
    """
    try:
        return _parse_head(syntax.decode(file.read_bytes(), str(file)) if text is None else text)
    except OSError, ConfigError:
        return {}


@lru_cache(4)
def _parse_head(text: str) -> Mapping[str, Any]:
    """Parses a TOML text and returns only the keys `esb`, `bus`, `include` and `secrets`. It is cached: each status
    asks for them, and parsing a large file takes longer than the rest of a status.
    """
    return {key: value for key, value in syntax.parse(text, "").items() if key in ("esb", "bus", "include", "secrets")}


def data_folder(file: Path) -> Path:
    """The folder of the store. It is also found in a file that is not valid TOML."""
    environment = current_environment()
    named = read_bus_section(overlay_path(file, environment)).get("data") if environment else None
    if named is None:
        named = read_bus_section(file).get("data")
    if named is None:
        text = file.read_bytes().decode("utf-8", "replace") if file.is_file() else ""
        found = _DATA_KEY.search(text)
        named = (found[1] or found[2]) if found else DEFAULT_DATA
    return file.parent / str(named)


def included_files(file: Path, text: str | None = None) -> list[Path]:
    """The included files; [] when the main file cannot be parsed. `text` stands in for that of the main file."""
    patterns = read_head(file, text).get("include", [])
    named = [str(item) for item in patterns] if isinstance(patterns, list) else [str(patterns)]
    return [path for pattern in named for path in files_matching(file.parent, pattern)]


def snapshot_name(name: str) -> str:
    """Returns the path that a file has within a snapshot. `..` and absolute paths are rewritten to stay inside the
    folder.
    """
    path = Path(*(PARENT_FOLDER if part == ".." else part for part in Path(name).parts))
    return str(Path(OUTSIDE_FOLDER, *path.parts[1:]) if path.is_absolute() else path)
