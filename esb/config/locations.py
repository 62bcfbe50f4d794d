"""Finds the configuration and its data on disk, reads the keys that are needed before loading, and keeps snapshots of
configurations that ran."""

from __future__ import annotations

import hashlib
import re
import shutil
from collections.abc import Callable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from esb.config.durable_write import fsync_folder, fsync_tree, write_whole
from esb.config.model import BusSettings, Config
from esb.config.sections.config_files import (
    COMPANION_FOLDERS,
    companion_files,
    compute_hashes,
    files_matching,
    is_format,
    relative_name,
)
from esb.config.sections.environments import ENVIRONMENT_FILE, current_environment, overlay_path
from esb.config.stored_tables import read_stored_tables
from esb.config.toml import syntax
from esb.errors import ConfigError, Problem
from esb.message.config_format import LATEST_FORMAT
from esb.plugin.local_files import folder_files
from esb.plugin.registry import Registry, is_unchanged

SYSTEM_WIDE: Final = Path("/etc/esb/routes.toml")
_LAST_GOOD_FOLDER: Final = "last-good"
_REJECTED_FILE: Final = "rolled-back"
"""Holds the hash of the files on disk at a rollback, and its reason."""
_OUTSIDE_FOLDER: Final = "absolute"
"""The folder of a snapshot for included files that lie outside of the main file's folder."""
_DATA_KEY: Final = re.compile(r"""^\s*data\s*=\s*(?:"([^"\n]+)"|'([^'\n]+)')""", re.MULTILINE)


def bus_data_folder(data: Path) -> Path:
    """The data folder of the whole bus, also when `data` is the folder of one of its workers."""
    if data.parent.name != "workers" or not data.name.isdigit():
        return data
    is_project = not (data.parent / "count").exists() and any(data.parent.glob("*.toml"))
    return data if is_project else data.parent.parent


def former_shared_folder(data: Path) -> Path | None:
    """The folder in which earlier versions kept the shared files of a bus whose data folder lies in a folder named
    `workers`. None for other buses, and when that is the data folder of another bus."""
    former = data.parent.parent
    is_in_use = (former / _LAST_GOOD_FOLDER).exists() or bus_data_folder(data) != data
    return former if data.parent.name == "workers" and not is_in_use else None


def find_config(given: Path | None, environ: Mapping[str, str]) -> Path:
    """Returns the main file: `-f`, else `$ESB_CONFIG` (or its older name `$ESB_TABLE`), else `./routes.toml`, else
    `/etc/esb/routes.toml`. A folder stands for the routes.toml in it. Raises ConfigError when there is none."""
    variable = next((name for name in ("ESB_CONFIG", "ESB_TABLE") if environ.get(name)), None)
    named = given if given is not None else Path(environ[variable]) if variable else None
    if named is not None:
        place = named / "routes.toml" if named.is_dir() else named
        if place.is_file():
            return place
        hint = f"this is the path from {'-f' if given is not None else variable}"
        raise ConfigError(Problem("E103", f"configuration not found: {place}", hint))
    for place in (Path("routes.toml"), SYSTEM_WIDE):
        if place.is_file():
            return place
    hint = f"name one with -f or ESB_CONFIG, or create one with esb init shop; {SYSTEM_WIDE} does not exist either"
    raise ConfigError(Problem("E103", "there is no routes.toml here", hint))


def plugins_folder(file: Path, text: str | None = None) -> Path | None:
    """The folder of plugins that the configuration names. Plugins are loaded before the configuration. None when it
    names none, or is not valid TOML. `text` replaces the text of the file."""
    named = _read_bus_section(file, text).get("plugins")
    return file.parent / named if isinstance(named, str) and named else None


def library_folders(file: Path) -> list[Path]:
    """The shared folders that the configuration names; [] when it names none, or is not valid TOML."""
    named = _read_bus_section(file).get("library")
    return [file.parent / folder for folder in named if isinstance(folder, str)] if isinstance(named, list) else []


def read_format_and_zone(file: Path) -> tuple[int, str]:
    """The format and `[bus] time_zone` of a configuration, which may have errors. The file of the environment may name
    another zone."""
    environment, version = current_environment(), _read_head(file).get("esb")
    overlay = _read_bus_section(overlay_path(file, environment)) if environment else {}
    zone = {**_read_bus_section(file), **overlay}.get("time_zone", BusSettings().time_zone)
    return version if is_format(version) else LATEST_FORMAT, str(zone)


def _read_bus_section(file: Path, text: str | None = None) -> Mapping[str, Any]:
    """The section `[bus]`; {} when the file cannot be read."""
    found = _read_head(file, text).get("bus", {})
    return found if isinstance(found, Mapping) else {}


def _read_head(file: Path, text: str | None = None) -> Mapping[str, Any]:
    """The keys `esb`, `bus` and `include`; {} when the file cannot be read."""
    try:
        return _parse_head(syntax.decode(file.read_bytes(), str(file)) if text is None else text)
    except (OSError, ConfigError):
        return {}


@lru_cache(4)
def _parse_head(text: str) -> Mapping[str, Any]:
    """Parses and caches these keys. Each status asks for them, and parsing a large file takes longer than the rest of a
    status."""
    return {key: value for key, value in syntax.parse(text, "").items() if key in ("esb", "bus", "include")}


def data_folder(file: Path) -> Path:
    """The folder of the store. It is also found in a file that is not valid TOML."""
    environment = current_environment()
    named = _read_bus_section(overlay_path(file, environment)).get("data") if environment else None
    if named is None:
        named = _read_bus_section(file).get("data")
    if named is None:
        text = file.read_bytes().decode("utf-8", "replace") if file.is_file() else ""
        found = _DATA_KEY.search(text)
        named = (found[1] or found[2]) if found else BusSettings().data
    return file.parent / str(named)


def hash_files(file: Path) -> str:
    """The SHA-256 (hex) of the configuration's files on disk, local plugins and companion files included. The files
    need not be valid. The hash does not depend on how the path of their folder is written."""
    return _hash_files(file, lambda path: relative_name(path, file.parent))


def list_config_files(file: Path) -> list[Path]:
    """The files of a configuration, with local plugins and companion files. They need not be valid, or exist."""
    plugins = plugins_folder(file)
    local = [] if plugins is None else folder_files(plugins)
    environment = current_environment()
    overlays = [overlay_path(file, environment)] if environment else []
    return [file, *_included_files(file), *overlays, *companion_files(file.parent), *local]


def _hash_files(file: Path, name_of: Callable[[Path], str], replaced: Mapping[Path, bytes] = {}) -> str:
    digest = hashlib.sha256()
    for path in list_config_files(file):
        try:
            content = replaced[path] if path in replaced else path.read_bytes()
        except OSError:
            content = b"?"
        digest.update(f"{name_of(path)}\0{len(content)}\0".encode() + content)
    return digest.hexdigest()


def _included_files(file: Path) -> list[Path]:
    """The included files; [] when the main file cannot be parsed."""
    patterns = _read_head(file).get("include", [])
    named = [str(item) for item in patterns] if isinstance(patterns, list) else [str(patterns)]
    return [path for pattern in named for path in files_matching(file.parent, pattern)]


def read_disk_texts(file: Path) -> dict[str, str]:
    """The texts of the main file, its includes and the environment, by the names that `Config.file_texts` has. Raises
    OSError and ConfigError."""
    overlays = [overlay_path(file, name)] if (name := current_environment()) else []
    paths: dict[Path, Path] = {}
    for path in (file, *overlays, *_included_files(file)):
        paths.setdefault(path.resolve(), path)
    return {relative_name(path, file.parent): syntax.decode(path.read_bytes(), str(path)) for path in paths.values()}


def differs_from_disk(config: Config, registry: Registry) -> bool:
    """Whether the files on disk would give another configuration or other plugins than these. Nothing is loaded."""
    folder, known = config.folder, {(config.folder / name).resolve() for name in config.file_texts}
    if config.environment != current_environment() or not is_unchanged(registry, plugins_folder(config.file)):
        return True
    try:
        texts = {name: syntax.decode((folder / name).read_bytes(), name) for name in config.file_texts}
        stored = read_stored_tables(folder, bus_data_folder(config.data_folder))
        found, _, _ = compute_hashes(config.file, folder, texts, registry, stored)
    except (OSError, ConfigError):
        return True
    return found != config.hash or any(path.resolve() not in known for path in _included_files(config.file))


class FilesNotice(Struct, frozen=True):
    """A text for the operator that is true while the files on disk have this hash."""

    files_hash: str = ""
    text: str = ""

    def text_for(self, file: Path) -> str:
        """The text, or "" when the files have changed."""
        return self.text if self.text and hash_files(file) == self.files_hash else ""


def reject_files(config: Config, reason: str) -> None:
    """Keeps the next start from loading the files on disk as they are now; the start reports `reason`. An empty
    reason accepts them again."""
    place = config.data_folder / _REJECTED_FILE
    if reason:
        write_whole(place, f"{hash_files(config.file)}\n{reason}")
    else:
        place.unlink(missing_ok=True)


def accept_files(config: Config) -> None:
    """Ends a rejection for this worker and for the whole bus."""
    for folder in {config.data_folder, bus_data_folder(config.data_folder)}:
        (folder / _REJECTED_FILE).unlink(missing_ok=True)


def extend_rejection(config: Config, replaced: Mapping[Path, bytes]) -> None:
    """Keeps rejected files rejected when some of them get these contents."""
    if reason := rejection_reason(config.file):
        after = _hash_files(config.file, lambda path: relative_name(path, config.folder), replaced)
        for folder in {config.data_folder, bus_data_folder(config.data_folder)}:
            write_whole(folder / _REJECTED_FILE, f"{hash_files(config.file)} {after}\n{reason}")


def copy_worker_snapshot(data: Path, worker_data: Path) -> None:
    """Copies the last good configuration and the rejection of one worker to the folder of the whole bus."""
    for name in (_LAST_GOOD_FOLDER, _REJECTED_FILE):
        last_good, partial = data / name, data / f".{name}.part"
        shutil.rmtree(partial, ignore_errors=True)
        if (worker_data / name).is_dir():
            shutil.copytree(worker_data / name, partial)
            _replace_folder(last_good, partial)
        elif (worker_data / name).is_file():
            write_whole(last_good, (worker_data / name).read_bytes())
        else:
            last_good.unlink(missing_ok=True)


def rejection_reason(file: Path) -> str:
    """The reason not to load the files on disk; "" when they are accepted or have changed since."""
    place = data_folder(file) / _REJECTED_FILE
    files, _, reason = place.read_text().partition("\n") if place.is_file() else ("", "", "")
    # Earlier versions hashed absolute paths.
    return reason if files and {hash_files(file), _hash_files(file.absolute(), str)} & {*files.split()} else ""


class ConfigSnapshot(Struct, frozen=True):
    """A saved configuration: its texts by name relative to the main file's folder, and the folder with the contracts
    of that time."""

    texts: Mapping[str, str]
    folder: Path


def save_last_good(config: Config) -> None:
    """Saves the running configuration with its companion files in data/last-good. The former copy is replaced only
    when the new one is complete."""
    last_good, partial = config.data_folder / _LAST_GOOD_FOLDER, config.data_folder / f".{_LAST_GOOD_FOLDER}.part"
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    for name, text in config.file_texts.items():
        path = partial / _snapshot_name(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(text.encode())
    (partial / ENVIRONMENT_FILE).write_text(config.environment)
    source = config.folder if config.snapshot_folder is None else config.snapshot_folder
    for folder in COMPANION_FOLDERS:
        if (source / folder).is_dir():
            shutil.copytree(source / folder, partial / folder, ignore=shutil.ignore_patterns(".*.part"))
    for path in partial.rglob("*"):  # the copy of a read-only folder could not be replaced
        path.chmod(path.stat().st_mode | 0o200)
    for name, content in config.stored_tables.items():
        (partial / name).write_bytes(content)
    _replace_folder(last_good, partial)


def _former(folder: Path) -> Path:
    return folder.with_name(f".{folder.name}.old")


def _replace_folder(folder: Path, new: Path) -> None:
    """After a kill or a power failure at any moment, `folder` or else its former copy is complete."""
    fsync_tree(new)
    if folder.exists():
        shutil.rmtree(_former(folder), ignore_errors=True)
        folder.rename(_former(folder))
    new.rename(folder)
    fsync_folder(folder.parent)


class StoredConfig(Struct, frozen=True):
    """A configuration as the store keeps it, under its hash: its texts by name, its companion files, and the
    environment that it ran in."""

    texts: dict[str, str]
    beside: dict[str, bytes]
    environment: str = ""


def encode_config(config: Config) -> bytes:
    """Encodes the configuration for the store. `restore_config` needs nothing else."""
    return msgspec.msgpack.encode(
        StoredConfig(dict(config.file_texts), read_companion_files(config), config.environment)
    )


def read_companion_files(config: Config) -> dict[str, bytes]:
    """The contracts, stylesheets and lookups of a configuration, by name."""
    source = config.folder if config.snapshot_folder is None else config.snapshot_folder
    files = {str(path.relative_to(source)): path.read_bytes() for path in companion_files(source)}
    return {**files, **config.stored_tables}


def decode_companion_files(content: bytes) -> Mapping[str, bytes]:
    """The contracts, stylesheets and lookups of a stored configuration, by name."""
    return msgspec.msgpack.decode(content, type=StoredConfig).beside


def restore_config(content: bytes, folder: Path) -> ConfigSnapshot:
    """Decodes a stored configuration for `load`. Its companion files are written to `folder`, which is emptied
    first."""
    definition = msgspec.msgpack.decode(content, type=StoredConfig)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    for name, content in definition.beside.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    (folder / ENVIRONMENT_FILE).write_text(definition.environment)
    return ConfigSnapshot(definition.texts, folder)


def _snapshot_name(name: str) -> str:
    path = Path(name)
    return str(Path(_OUTSIDE_FOLDER, *path.parts[1:])) if path.is_absolute() else name


def last_good_files(data: Path) -> list[str]:
    """The name of the main file of the configuration that ran last with this data folder. No name when none has run,
    several when the snapshot does not show which file it was."""
    folder = data / _LAST_GOOD_FOLDER
    files, environment = sorted(folder.glob("*.toml")), current_environment(folder)
    parts = {part for file in files for part in _included_files(file) if part != file}
    parts |= {overlay_path(file, environment) for file in files}
    return [file.name for file in files if file not in parts]


def read_last_good(file: Path) -> ConfigSnapshot | None:
    """The configuration that ran last from this file, or None. Load it with `load(file, registry,
    text_overrides=.texts, snapshot_folder=.folder)`."""
    folder = data_folder(file) / _LAST_GOOD_FOLDER
    if not folder.exists() and _former(folder).is_dir():
        folder = _former(folder)
    if not (folder / file.name).is_file():
        return None
    texts: dict[str, str] = {}
    for path in sorted(folder.rglob("*.toml")):
        name = path.relative_to(folder)
        if name.parts[0] not in COMPANION_FOLDERS:
            own = Path("/", *name.parts[1:]) if name.parts[0] == _OUTSIDE_FOLDER else name
            texts[str(own)] = path.read_bytes().decode()
    return ConfigSnapshot(texts, folder)
