"""The configuration that a plan begins with: the running one, or the last one that ran."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.config.file_paths import plugins_folder
from esb.config.locations import last_good_files, restore_config
from esb.config.model import Config
from esb.config.with_plugins import load_config_plugins, load_definition, load_last_good
from esb.engine.register.naming import bind_offline
from esb.engine.store.config_changes import RecordedChange, read_history
from esb.engine.store.outbox.engine_queries import definition
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, EsbError, StoreError, StoreKeyMissing
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry
from esb.remedies import START_BUS


class NothingToCompare(EsbError):
    """No configuration that has run with this store is available."""

    code = "C404"


class PlanBasis(Struct, frozen=True):
    """The old configuration with which `esb plan` compares the new one, and its plugins.

    Its routes and targets have the names under which the store knows them. `running` says whether the bus runs. `exact`
    says whether its plugins are those on disk, because their code is not stored. `file` is the file from which the bus
    reads its configuration.
    """

    config: Config
    registry: Registry
    running: bool
    exact: bool
    file: Path


@contextmanager
def open_plan_basis(
    file: Path | None, wanted: Config, registry: Registry, running_hash: str | None, running_file: Path
) -> Iterator[PlanBasis]:
    """Yields the configuration with this hash for the duration of the block; without a hash, the last one that ran.
    Raises NothingToCompare."""
    if running_hash == wanted.hash:
        yield PlanBasis(bind_offline(wanted), registry, True, True, running_file)
        return
    stored = nullcontext() if running_hash is None else open_stored_config(running_hash, wanted, registry, running_file)
    with stored as loaded:
        config, plugins = loaded or load_last_good(file) or _load_from_other_file(wanted)
        if loaded is None:
            config = bind_offline(config)
        exact = running_hash in (None, config.hash)
        if not exact:
            config = replace(config, hash=running_hash)
        yield PlanBasis(config, plugins, running_hash is not None, exact, running_file)


def _load_from_other_file(wanted: Config) -> tuple[Config, Registry]:
    """The last configuration that ran with the same store, from a file beside the wanted one. Raises
    NothingToCompare."""
    data = wanted.data_folder
    names = last_good_files(data)
    loaded = load_last_good(wanted.file.with_name(names[0])) if len(names) == 1 else None
    if loaded is not None and loaded[0].data_folder == data:
        return loaded
    reason = (
        f"the last configuration that ran with the store in {data} cannot be loaded"
        if names
        else f"no configuration has run with the store in {data} yet"
    )
    raise NothingToCompare(f"{reason}, so there is nothing to compare with").with_remedies(START_BUS.of())


def load_previous_config(wanted: Config, registry: Registry) -> Config | None:
    """The configuration that the stores of a stopped bus ran last, without its companion files. None if it is the
    wanted one, or cannot be loaded."""
    changes: list[RecordedChange] = []
    for store in find_stores(wanted.data_folder).values():
        with suppress(StoreError):  # the start reports it
            changes += query_store(store, read_history, 1)
    last = max(changes, key=lambda change: change.at, default=None)
    if last is None or last.plan.after == wanted.hash:
        return None
    with open_stored_config(last.plan.after, wanted, registry) as loaded:
        return None if loaded is None else loaded[0]


@contextmanager
def open_stored_config(
    name: str, wanted: Config, registry: Registry, file: Path | None = None
) -> Iterator[tuple[Config, Registry] | None]:
    """Yields a configuration by its hash, from any store that has it. Its other files exist until the block ends.

    Yields None when no store has it or it can no longer be built. `file` is the file that it was read from, where that
    is not the wanted configuration's.
    """
    with tempfile.TemporaryDirectory(prefix="esb-plan-", dir=temporary_folder()) as folder:
        yield _load_stored(name, wanted, registry, Path(folder), file or wanted.file)


def _load_stored(
    name: str, wanted: Config, registry: Registry, folder: Path, file: Path
) -> tuple[Config, Registry] | None:
    for store in find_stores(wanted.data_folder).values():
        try:
            stored = query_store(store, definition, name)
            if stored is not None:
                text = restore_config(stored, folder).texts[file.name]
                same_plugins = plugins_folder(file, text) == plugins_folder(wanted.file)
                plugins = registry if same_plugins else load_config_plugins(file, text)
                return load_definition(file, plugins, stored, folder), plugins
        except StoreKeyMissing:
            raise
        except StoreError, ConfigError:
            continue
    return None
