"""Files that differ from a configuration that has run: for the status, and for the log of a start."""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from time import time
from typing import Final

import msgspec

from esb.admin.changes.approvals import ChangeState
from esb.config.file_paths import current_environment, describe_environment, overlay_path, plugins_folder
from esb.config.head import read_file_versions
from esb.config.locations import (
    StoredConfig,
    differs_from_disk,
    read_companion_files,
    read_disk_texts,
    read_replaced_tables,
)
from esb.config.model import Config
from esb.config.tools.leftovers import describe_leftovers
from esb.config.with_plugins import load_definition
from esb.engine.bus import Bus
from esb.engine.store.outbox import engine_queries
from esb.errors import ConfigError, counted
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import is_unchanged

log = logging.getLogger("esb.config")

MAX_NAMED_FILES: Final = 5
WATCH_DELAY_S: Final = 15.0
"""With `reload = "watch"` a younger change is about to be applied."""
FILE_TIME_STEP_S: Final = 2.0
"""Within this time a file may change again without getting another time."""


async def describe_unapplied(bus: Bus) -> str:
    """Names the files on disk that have changed and are not applied; "" when there are none."""
    config = bus.config
    try:
        names = await _list_unapplied(bus, config)
    except (OSError, ConfigError) as error:
        return f"the files on disk cannot be read: {error}"
    return await asyncio.to_thread(_describe_names, config, names) if names else ""


async def _list_unapplied(bus: Bus, config: Config) -> list[str]:
    """Returns the names of the files on disk that differ from the running ones.

    Reads the files only after they have changed, because each health check asks.
    """
    state = bus.parts[ChangeState]
    now = time()
    versions = await asyncio.to_thread(read_file_versions, config.file, current_environment())
    if state.unapplied[0] == (config.hash, versions):
        return state.unapplied[1]
    names: list[str] = []
    if await asyncio.to_thread(differs_from_disk, config, bus.registry):
        definition = await bus.store.read(engine_queries.definition, config.hash)
        names = [] if definition is None else await asyncio.to_thread(_compare_disk, bus, config, definition)
    if not state.files_lock.locked() and all(item.changed_at < now - FILE_TIME_STEP_S for item in versions.values()):
        state.unapplied = (config.hash, versions), names
    return names


def _compare_disk(bus: Bus, config: Config, definition: bytes) -> list[str]:
    """Compares the files on disk with a stored configuration, and names the changed ones. Raises OSError and
    ConfigError.
    """
    stored = read_replaced_tables(config)
    beside = read_companion_files(msgspec.structs.replace(config, snapshot_folder=None, stored_tables=stored))
    on_disk = StoredConfig(read_disk_texts(config.file), beside)
    names = _list_changed(decode_files(definition), _join_files(on_disk))
    if config.bus.plugins and not is_unchanged(bus.registry, plugins_folder(config.file)):
        names.append(f"{config.bus.plugins}/")
    return names


def _describe_names(config: Config, names: list[str]) -> str:
    age_s = min(_read_ages(config.folder, names), default=None)
    if config.bus.reload == "watch" and age_s is not None and abs(age_s) < WATCH_DELAY_S:
        return ""
    more = f" and {counted(len(names) - MAX_NAMED_FILES, 'more file')}" if names[MAX_NAMED_FILES:] else ""
    when = "" if age_s is None else f" {_format_age(age_s)}"
    return f"{', '.join(names[:MAX_NAMED_FILES])}{more} changed{when} and {'are' if names[1:] else 'is'} not applied"


def _read_ages(folder: Path, names: list[str]) -> Iterator[float]:
    for name in names:
        with suppress(OSError):
            if (folder / name).is_file():
                yield time() - (folder / name).stat().st_mtime


def _format_age(seconds: float) -> str:
    units = (("d", 86400), ("h", 3600), ("min", 60))
    return next((f"{seconds // size:.0f} {unit} ago" for unit, size in units if seconds >= size), "just now")


def _decode(definition: bytes) -> StoredConfig:
    return msgspec.msgpack.decode(definition, type=StoredConfig)


def decode_files(definition: bytes) -> dict[str, bytes]:
    """Returns all files of a stored configuration by name, its texts included."""
    return _join_files(_decode(definition))


def _join_files(config: StoredConfig) -> dict[str, bytes]:
    return {name: text.encode() for name, text in config.texts.items()} | config.beside


def _list_changed(before: Mapping[str, bytes], after: Mapping[str, bytes]) -> list[str]:
    """Returns the names of the files that differ."""
    return [name for name in sorted({*before, *after}) if before.get(name) != after.get(name)]


async def log_start_changes(bus: Bus, last: str) -> str:
    """Logs how the files differ from those of the configuration with the hash `last`, and returns that text. It has
    line numbers but no content, which may be hidden."""
    old = await bus.store.read(engine_queries.definition, last)
    new = await bus.store.read(engine_queries.definition, bus.config.hash)
    if old is None or new is None:
        return ""
    if text := _describe_changes(bus.config.file, _decode(old), _decode(new)):
        log.warning("this start applies changes to configuration %s: %s", last[:12], text)
        # The old configuration may need a plugin or a file that is gone.
        with suppress(ConfigError, OSError), TemporaryDirectory(prefix="esb-start-", dir=temporary_folder()) as folder:
            earlier = await asyncio.to_thread(load_definition, bus.config.file, bus.registry, old, Path(folder))
            log_leftovers(earlier, bus.config)
    return text


def _describe_changes(file: Path, old: StoredConfig, new: StoredConfig) -> str:
    before = _join_files(old)
    after = _join_files(new)
    texts = {name: f"{name} {_compare(before.get(name), after.get(name))}" for name in _list_changed(before, after)}
    if old.environment != new.environment:
        texts.pop(overlay_path(file, old.environment).name, None)
        texts[overlay_path(file, new.environment).name] = (
            f"{describe_environment(new.environment)} in place of {describe_environment(old.environment)}"
        )
    return "the plugins have changed" if before == after else "; ".join(texts.values())


def log_leftovers(before: Config, after: Config) -> None:
    """Logs the state that a change leaves at other systems, because a start and a reload show no plan."""
    for line in describe_leftovers(before, after):
        log.warning("%s", line)


def _compare(before: bytes | None, after: bytes | None) -> str:
    if before is None or after is None:
        return "is new" if before is None else "is removed"
    old = before.splitlines()
    new = after.splitlines()
    if b"\0" in after or old == new:
        return "has changed"
    first = next((n for n, (a, b) in enumerate(zip(old, new, strict=False)) if a != b), min(len(old), len(new)))
    added = (Counter(new) - Counter(old)).total()
    removed = (Counter(old) - Counter(new)).total()
    return f"differs from line {first + 1} ({counted(added, 'line')} new, {removed} removed)"
