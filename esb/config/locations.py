"""Compares a configuration with its files on disk, and keeps snapshots of configurations that ran."""

import hashlib
import shutil
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from esb.config.durable_write import fsync_folder, fsync_tree, write_whole
from esb.config.file_paths import (
    COMPANION_FOLDERS,
    ENVIRONMENT_FILE,
    LAST_GOOD_FOLDER,
    OUTSIDE_FOLDER,
    PARENT_FOLDER,
    companion_files,
    current_environment,
    data_folder,
    included_companions,
    included_files,
    overlay_path,
    plugins_folder,
    read_bus_section,
    relative_name,
    snapshot_name,
)
from esb.config.model import Config
from esb.config.sections.files.config_files import compute_hashes
from esb.config.stored_tables import read_kept_tables, read_stored_tables
from esb.config.toml import syntax
from esb.errors import ConfigError
from esb.groups import first_of_each
from esb.message.part_names import Names
from esb.plugin.local_files import folder_files
from esb.plugin.registry import Registry, is_unchanged

MAX_SNAPSHOTS: Final = 10
"""The older folders of one kind that stay, because work in progress may still use their configurations."""
_REJECTED_FILE: Final = "rolled-back"
"""Holds the hash of the files on disk at a rollback, and its reason."""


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
    is_in_use = (former / LAST_GOOD_FOLDER).exists() or bus_data_folder(data) != data
    return former if data.parent.name == "workers" and not is_in_use else None


def library_folders(file: Path) -> list[Path]:
    """The shared folders that the configuration names; [] when it names none, or is not valid TOML."""
    named = read_bus_section(file).get("library")
    return [file.parent / folder for folder in named if isinstance(folder, str)] if isinstance(named, list) else []


def read_time_zone(file: Path) -> str | None:
    """`[bus] time_zone` of a configuration, which may have errors. The file of the environment may name another one."""
    environment = current_environment()
    overlay = read_bus_section(overlay_path(file, environment)) if environment else {}
    zone = {**read_bus_section(file), **overlay}.get("time_zone")
    return None if zone is None else str(zone)


def hash_files(file: Path) -> str:
    """The SHA-256 (hex) of the configuration's files on disk, local plugins and companion files included. The files
    need not be valid. The hash does not depend on how the path of their folder is written."""
    return _hash_files(list_config_files(file), file.parent)


def list_config_files(file: Path) -> list[Path]:
    """The files of a configuration, with local plugins and companion files. They need not be valid, or exist."""
    names = [relative_name(path, file.parent) for path in included_files(file)]
    return [*_list_main_files(file), *included_companions(names, file.parent, file.parent).values()]


def _list_main_files(file: Path) -> list[Path]:
    """Lists the files of a configuration, except for the companion files beside included files."""
    plugins = plugins_folder(file)
    local = [] if plugins is None else folder_files(plugins)
    overlays = [overlay_path(file, name)] if (name := current_environment()) else []
    return [file, *included_files(file), *overlays, *companion_files(file.parent), *local]


def _hash_files(paths: list[Path], folder: Path | None, replaced: Mapping[Path, bytes] = {}) -> str:
    digest = hashlib.sha256()
    for path in paths:
        try:
            content = replaced[path] if path in replaced else path.read_bytes()
        except OSError:
            content = b"?"
        digest.update(f"{relative_name(path, folder) if folder else path}\0{len(content)}\0".encode() + content)
    return digest.hexdigest()


def read_disk_texts(file: Path) -> dict[str, str]:
    """The texts of the main file, its includes and the environment, by the names that `Config.file_texts` has. Raises
    OSError and ConfigError."""
    overlays = [overlay_path(file, name)] if (name := current_environment()) else []
    paths = first_of_each((file, *overlays, *included_files(file)), Path.resolve)
    return {relative_name(path, file.parent): syntax.decode(path.read_bytes(), str(path)) for path in paths}


def read_replaced_tables(config: Config) -> dict[str, bytes]:
    """Returns the edited tables, such as lookups, that a start would read from the data folder instead of their files,
    by name.

    Raises ConfigError.
    """
    data = bus_data_folder(config.data_folder)
    return read_stored_tables(config.folder, data) | read_kept_tables(config, data)


def differs_from_disk(config: Config, registry: Registry) -> bool:
    """Whether the files on disk would give another configuration or other plugins than these. Nothing is loaded."""
    folder = config.folder
    known = {(config.folder / name).resolve() for name in config.file_texts}
    if config.environment != current_environment() or not is_unchanged(registry, plugins_folder(config.file)):
        return True
    try:
        texts = {name: syntax.decode((folder / name).read_bytes(), name) for name in config.file_texts}
        stored = read_replaced_tables(config)
        found, *_ = compute_hashes(config.file, folder, texts, registry, stored)
    except OSError, ConfigError:
        return True
    return found != config.hash or any(path.resolve() not in known for path in included_files(config.file))


class FilesNotice(Struct, frozen=True):
    """A notice for the operator about the configuration files.

    It is valid only while the files on disk have this hash.
    """

    files_hash: str = ""
    text: str = ""

    def text_for(self, file: Path) -> str:
        """Returns the text of the notice, or "" if the configuration files have changed since it was made."""
        return self.text if self.text and hash_files(file) == self.files_hash else ""


def reject_files(config: Config, reason: str) -> None:
    """Keeps the next start from loading the configuration files as they are now, as after a rollback. That start
    reports `reason`.

    An empty reason accepts them again.
    """
    place = config.data_folder / _REJECTED_FILE
    if reason:
        write_whole(place, f"{hash_files(config.file)}\n{reason}", is_shared=True)  # each worker writes it
    else:
        place.unlink(missing_ok=True)


def accept_files(config: Config) -> None:
    """Lets the next start load the files on disk again after a rollback, for this worker and for the whole bus."""
    for folder in {config.data_folder, bus_data_folder(config.data_folder)}:
        (folder / _REJECTED_FILE).unlink(missing_ok=True)


def extend_rejection(config: Config, replaced: Mapping[Path, bytes]) -> None:
    """Keeps a rollback of the configuration in force although some of its files are about to change. The next start
    refuses the rolled-back files on disk, also after they have got the contents in `replaced`.
    """
    if reason := rejection_reason(config.file):
        after = _hash_files(list_config_files(config.file), config.folder, replaced)
        for folder in {config.data_folder, bus_data_folder(config.data_folder)}:
            write_whole(folder / _REJECTED_FILE, f"{hash_files(config.file)} {after}\n{reason}")


def copy_worker_snapshot(data: Path, worker_data: Path) -> None:
    """Copies one worker's last good configuration, and its record of rolled-back files, to the data folder of the
    bus.
    """
    if worker_data.name == "0":  # that is its own folder
        return
    for name in (LAST_GOOD_FOLDER, _REJECTED_FILE):
        last_good = data / name
        partial = data / f".{name}.part"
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
    # Earlier versions hashed fewer files, and some their absolute paths.
    forms = ((file, file.parent), (file.absolute(), None))
    earlier = (_hash_files(_list_main_files(main), folder) for main, folder in forms)
    return reason if files and {hash_files(file), *earlier} & {*files.split()} else ""


class ConfigSnapshot(Struct, frozen=True):
    """A saved configuration: its texts by name relative to the main file's folder, and the folder with the contracts
    of that time."""

    texts: Mapping[str, str]
    folder: Path


def save_last_good(config: Config) -> None:
    """Saves the running configuration with its companion files in data/last-good. The former copy is replaced only
    when the new one is complete."""
    last_good = config.data_folder / LAST_GOOD_FOLDER
    partial = config.data_folder / f".{LAST_GOOD_FOLDER}.part"
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    (partial / ENVIRONMENT_FILE).write_text(config.environment)
    source = config.folder if config.snapshot_folder is None else config.snapshot_folder
    for folder in COMPANION_FOLDERS:
        if (source / folder).is_dir():
            shutil.copytree(source / folder, partial / folder, ignore=shutil.ignore_patterns(".*.part"))
    for path in partial.rglob("*"):  # the copy of a read-only folder could not be replaced
        path.chmod(path.stat().st_mode | 0o200)
    texts = {snapshot_name(name): text.encode() for name, text in config.file_texts.items()}
    write_files(partial, {**_read_included_companions(config), **texts, **config.stored_tables})
    _replace_folder(last_good, partial)


def write_files(folder: Path, files: Mapping[str, str | bytes]) -> None:
    """Writes files by their paths below a folder, and makes the folders between. Nothing is synced."""
    for name, content in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)


def _read_included_companions(config: Config) -> dict[str, bytes]:
    """Reads the contracts, stylesheets and lookups beside included files, by name. Leaves out the files outside the
    configuration's folder, which no step can read.
    """
    files = included_companions(config.file_texts, config.folder, config.snapshot_folder or config.folder)
    return {name: path.read_bytes() for name, path in files.items() if snapshot_name(name) == name}


def _former(folder: Path) -> Path:
    """The path to which the old copy of a folder is moved when the folder is replaced."""
    return folder.with_name(f".{folder.name}.old")


def _replace_folder(folder: Path, new: Path) -> None:
    """Replaces `folder` with `new`. After a kill or a power failure at any moment, `folder` or else its former copy is
    complete.
    """
    fsync_tree(new)
    if folder.exists():
        shutil.rmtree(_former(folder), ignore_errors=True)
        folder.rename(_former(folder))
    new.rename(folder)
    fsync_folder(folder.parent)


class StoredConfig(Struct, frozen=True):
    """A configuration as the store keeps it, under its hash: its texts by name, its companion files, the
    environment that it ran in, and the stored names that its renamed parts had."""

    texts: dict[str, str]
    beside: dict[str, bytes]
    environment: str = ""
    names: Names = Names()


def encode_config(config: Config) -> bytes:
    """Encodes the configuration for the store. `restore_config` needs nothing else."""
    return msgspec.msgpack.encode(
        StoredConfig(dict(config.file_texts), read_companion_files(config), config.environment, config.names)
    )


def read_companion_files(config: Config) -> dict[str, bytes]:
    """The contracts, stylesheets and lookups of a configuration, by name."""
    source = config.folder if config.snapshot_folder is None else config.snapshot_folder
    files = {str(path.relative_to(source)): path.read_bytes() for path in companion_files(source)}
    return {**files, **_read_included_companions(config), **config.stored_tables}


def decode_companion_files(content: bytes) -> Mapping[str, bytes]:
    """The contracts, stylesheets and lookups of a stored configuration, by name."""
    return msgspec.msgpack.decode(content, type=StoredConfig).beside


def decode_names(content: bytes) -> Names:
    """Returns the stored names of the renamed routes and targets in a stored configuration. A damaged configuration
    gives none, because it must not stop a start from the files.
    """
    try:
        return msgspec.msgpack.decode(content, type=StoredConfig).names
    except msgspec.DecodeError:
        return Names()


def decode_environment(content: bytes) -> str | None:
    """Returns the environment that a stored configuration ran in. A damaged configuration gives None, because it must
    not stop a start from the files.
    """
    try:
        return msgspec.msgpack.decode(content, type=StoredConfig).environment
    except msgspec.DecodeError:
        return None


def lacks_included_companions(content: bytes, config: Config) -> bool:
    """Whether an earlier version has stored this configuration without the contracts, stylesheets and lookups that lie
    beside its included files.
    """
    names = _read_included_companions(config).keys()
    return bool(names) and names.isdisjoint(decode_companion_files(content))


def restore_config(content: bytes, folder: Path) -> ConfigSnapshot:
    """Decodes a stored configuration for `load_earlier`. Its companion files are written to `folder`, which is
    emptied first."""
    definition = msgspec.msgpack.decode(content, type=StoredConfig)
    write_snapshot(folder, definition.beside, definition.environment)
    return ConfigSnapshot(definition.texts, folder)


def write_snapshot(folder: Path, companions: Mapping[str, bytes], environment: str) -> None:
    """Empties a folder, and writes the contracts, stylesheets and lookups of a configuration into it."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    write_files(folder, companions)
    (folder / ENVIRONMENT_FILE).write_text(environment)


def delete_older_snapshots(newest: Path, running: Config, in_use: Collection[Path] = ()) -> None:
    """Deletes the oldest saved copies of configurations. It takes only folders whose names have the same ending as
    `newest`, such as "-again", or like it have none.

    The folder of the running configuration stays, and so do those that are `in_use`.
    """
    kind = newest.name.partition("-")[2]
    kept = {newest, running.snapshot_folder, *in_use}
    others = [folder for folder in newest.parent.glob("*") if folder.name.partition("-")[2] == kind]
    with suppress(FileNotFoundError):  # another change deletes them at the same time
        by_age = sorted(set(others) - kept, key=lambda path: path.stat().st_mtime, reverse=True)
        for folder in by_age[MAX_SNAPSHOTS:]:
            shutil.rmtree(folder, ignore_errors=True)


def last_good_files(data: Path) -> list[str]:
    """The name of the main file of the configuration that ran last with this data folder. No name when none has run,
    several when the snapshot does not show which file it was."""
    folder = data / LAST_GOOD_FOLDER
    files = sorted(folder.glob("*.toml"))
    environment = current_environment(folder)
    parts = {part for file in files for part in included_files(file) if part != file}
    parts |= {overlay_path(file, environment) for file in files}
    return [file.name for file in files if file not in parts]


def read_last_good(file: Path) -> ConfigSnapshot | None:
    """The configuration that ran last from this file, or None. `load_earlier` loads it."""
    folder = data_folder(file) / LAST_GOOD_FOLDER
    if not folder.exists() and _former(folder).is_dir():
        folder = _former(folder)
    if not (folder / file.name).is_file():
        return None
    texts: dict[str, str] = {}
    included = set(included_files(folder / file.name))
    for path in sorted(filter(Path.is_file, folder.rglob("*"))):
        name = Path(str(path.relative_to(folder)).replace(PARENT_FOLDER, ".."))
        is_plain = name.suffix == ".toml" and set(name.parts).isdisjoint(COMPANION_FOLDERS)
        if is_plain or path in included or name.parts[0] in (OUTSIDE_FOLDER, ".."):
            own = Path("/", *name.parts[1:]) if name.parts[0] == OUTSIDE_FOLDER else name
            texts[str(own)] = path.read_bytes().decode()
    return ConfigSnapshot(texts, folder)
