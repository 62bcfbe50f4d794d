"""Keeps a start with another environment from sending the messages of a store to the addresses of that environment."""

import sqlite3
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from esb.config.file_paths import describe_environment, suggest_environment
from esb.config.locations import decode_environment
from esb.config.model import Config
from esb.config.tools.addresses import describe_environment_move
from esb.config.with_plugins import load_definition
from esb.engine.register.naming import bind_offline
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox import engine_queries
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, Problem, StoreError
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry


def refuse_other_addresses(config: Config, registry: Registry) -> None:
    """Raises ConfigError if a store last ran with another environment, in which its targets had other addresses. A
    store that cannot be read is left to the start, which reports it.

    The store itself is asked, and not the files beside it, because it may be the backup of another bus.
    """
    for store in find_stores(config.data_folder).values():
        with suppress(StoreError):
            definition = query_store(store, _read_last_definition)
            if definition is not None:
                _require_same_addresses(config, registry, store, definition)


def _read_last_definition(db: sqlite3.Connection) -> bytes | None:
    history = read_history(db, 1)
    return engine_queries.definition(db, history[0].plan.after) if history else None


def _require_same_addresses(config: Config, registry: Registry, store: Path, definition: bytes) -> None:
    last = decode_environment(definition)
    if last is None or last == config.environment:
        return
    with TemporaryDirectory(prefix="esb-start-", dir=temporary_folder()) as folder:
        try:
            before = load_definition(config.file, registry, definition, Path(folder))
        except ConfigError:
            move = f"it last ran with {describe_environment(last)}, whose configuration cannot be loaded for comparison"
        else:
            move = describe_environment_move(before, bind_offline(config))
    if move:
        message = f"not started: {store} belongs to another environment: {move}"
        hint = (
            f"{suggest_environment(last)}, or give each environment its own [bus] data. "
            "To send waiting and new messages to the new addresses, add --switch-env"
        )
        raise ConfigError(Problem("S574", message, hint))
