"""Compares the files on disk with the running ones, and takes a rolled-back change out of them.

A draft begins from what runs, but is applied through the files. So each file that differs is either put back first, or
is somebody's edit and a conflict.
"""

import asyncio
import codecs
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.changes.superseded_files import SupersededFiles, read_superseded
from esb.admin.changes.unapplied_files import decode_files
from esb.admin.request_parsing import DraftOutdated
from esb.config import locations
from esb.config.durable_write import write_whole
from esb.config.file_paths import included_files, relative_name
from esb.config.model import Config
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.stored_tables import esb_drop_edits, version_of
from esb.config.toml import syntax
from esb.engine.bus import Bus
from esb.engine.store.outbox import engine_queries
from esb.errors import ConfigError, StoreError
from esb.hooks import call_hook


class DiskState(Struct, frozen=True, kw_only=True):
    """The files on disk as they are once the `restored` ones have their running contents again.

    `texts` are the files of the configuration, and `companions` its contracts, stylesheets and lookups. In `restored`,
    None stands for a file that is deleted. `edited` names the files with changes that have never run.
    """

    texts: Mapping[str, str]
    companions: Mapping[str, bytes]
    restored: Mapping[str, bytes | None]
    restores_companions: bool
    edited: Sequence[str]
    superseded: SupersededFiles
    edited_later: Sequence[str]
    """The edited files that may have a superseded change too."""

    def describe_restored(self) -> str:
        """Returns the warning for the plan of a draft, or "" if the draft changes no other text on disk."""
        if not self.restored:
            return ""
        names = ", ".join(f"{name} (is deleted)" if new is None else name for name, new in self.restored.items())
        state = "the rolled-back change" if self.superseded.cause == "rollback" else "what ran before the promotion"
        return f"the disk still has {state}. Applying this draft replaces it by what runs now, in {names}"


async def read_disk_state(bus: Bus) -> DiskState:
    """Compares the files on disk with the running and the superseded ones. Raises DraftOutdated."""
    config = bus.config
    definition = await bus.store.read(engine_queries.definition, config.hash)
    if definition is None:
        raise StoreError(f"the store lacks the configuration {config.hash[:12]}. Restart the bus")
    superseded = await read_superseded(bus)
    try:
        return await asyncio.to_thread(_compare, config, decode_files(definition), superseded)
    except (OSError, ConfigError) as error:
        raise DraftOutdated(f"the files on disk cannot be read: {error}") from error


def _compare(config: Config, running: Mapping[str, bytes], superseded: SupersededFiles) -> DiskState:
    texts = _read_texts(config, superseded)
    replaced = locations.read_replaced_tables(config)
    companions = locations.read_companion_files(replace(config, snapshot_folder=None, stored_tables=replaced))
    on_disk = texts | companions
    changed = [name for name in sorted({*running, *on_disk}) if running.get(name) != on_disk.get(name)]
    others = [name for name in changed if not superseded.has(name, on_disk.get(name))]
    # A new table has no effect until a text names it, so it stays.
    effective = [name for name in changed if name in running or not name.startswith(f"{LOOKUPS_FOLDER}/")]
    restored = {name: running.get(name) for name in effective if name not in others}
    later = [name for name in effective if name in others and superseded.differ_from(name, running.get(name))]
    text_names = {*texts, *config.file_texts}
    files = {name: content for name, content in {**on_disk, **restored}.items() if content is not None}
    return DiskState(
        texts={name: files[name].decode() for name in (*config.file_texts, *texts) if name in files},
        companions={name: content for name, content in files.items() if name not in text_names},
        restored=restored,
        restores_companions=not text_names.issuperset(restored),
        # A new contract or stylesheet is there for the draft that will name it.
        edited=[name for name in others if name in running or name in text_names or name in later],
        superseded=superseded,
        edited_later=later,
    )


def _read_texts(config: Config, superseded: SupersededFiles) -> dict[str, bytes]:
    """Reads the running files of the configuration, and the others that the main file includes once it is restored."""
    main = config.file.name
    is_restored = superseded.has(main, _read_text(config.file))
    included = included_files(config.file, config.file_texts[main] if is_restored else None)
    paths = {name: config.folder / name for name in config.file_texts}
    known = {path.resolve() for path in paths.values()}
    paths |= {relative_name(path, config.file.parent): path for path in included if path.resolve() not in known}
    return {name: _read_text(path) for name, path in paths.items() if path.is_file()}


def _read_text(path: Path) -> bytes:
    return syntax.decode(path.read_bytes(), str(path)).encode()


async def find_companions(bus: Bus) -> Path | None:
    """Returns a folder with the contracts, stylesheets and lookups that a draft gets, or None for those on disk.

    It calls `stage_companions`, and reads the disk only after a rollback or a promotion.
    """
    if not (await read_superseded(bus)).configs:
        return None
    return await asyncio.to_thread(stage_companions, bus.config, await read_disk_state(bus))


def stage_companions(config: Config, disk: DiskState) -> Path | None:
    """Returns a folder with the contracts, stylesheets and lookups that a draft gets, or None for those on disk."""
    if not disk.restores_companions:
        return None
    versions = sorted((name, version_of(content)) for name, content in disk.companions.items())
    folder = config.data_folder.absolute() / "tables" / f"{version_of(repr(versions).encode())}-draft"
    if not folder.is_dir():
        locations.delete_older_snapshots(folder, config)
        partial = folder.with_name(f"{secrets.token_hex(8)}-draft")
        locations.write_snapshot(partial, disk.companions, config.environment)
        if not folder.is_dir():  # another request may have been quicker
            partial.rename(folder)
    return folder


def restore_files(config: Config, restored: Mapping[str, bytes | None]) -> None:
    """Gives superseded files their running contents. Raises DraftOutdated."""
    if not restored:
        return
    try:
        call_hook(esb_drop_edits, config=config, files=restored)
        for name, content in sorted(restored.items(), key=lambda item: item[1] is None):
            _restore_file(config, name, content)
        locations.accept_files(config)
    except OSError as error:
        raise DraftOutdated(f"{error.filename} cannot be written: {error.strerror}") from error


def _restore_file(config: Config, name: str, content: bytes | None) -> None:
    path = config.folder / name
    if content is None:
        path.unlink(missing_ok=True)
        return
    if name in config.file_texts and path.is_file() and path.read_bytes().startswith(codecs.BOM_UTF8):
        content = codecs.BOM_UTF8 + content
    locations.extend_rejection(config, {path: content})  # a start must not run the files that are not restored yet
    path.parent.mkdir(parents=True, exist_ok=True)
    write_whole(path.resolve(), content)
