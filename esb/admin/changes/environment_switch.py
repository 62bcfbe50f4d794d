"""Keeps a start with another environment from sending the waiting messages of the previous one to its own addresses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from esb.config.file_paths import LAST_GOOD_FOLDER, current_environment, describe_environment, suggest_environment
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.with_plugins import load_definition
from esb.engine.register.naming import bind_offline
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox import engine_queries
from esb.engine.store.reader import StoreReader, open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.staged.topic_events import read_subscriptions
from esb.errors import ConfigError, Problem, StoreError, counted
from esb.message.part_names import Names
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry

_LOGIN_OPTIONS: Final = frozenset({"password", "tls", "ca", "cert", "key", "host_key"})


def refuse_other_addresses(config: Config, registry: Registry) -> None:
    """Raises ConfigError if a start with another environment would send waiting messages to other addresses. A store
    that cannot be read is left to the start, which reports it.
    """
    snapshot = config.data_folder / LAST_GOOD_FOLDER
    if snapshot.is_dir() and current_environment(snapshot) == config.environment:
        return
    with suppress(StoreError):
        config = bind_offline(config)
    for store in find_stores(config.data_folder).values():
        with (
            suppress(StoreError),
            open_reader(store) as reader,
            TemporaryDirectory(prefix="esb-start-", dir=temporary_folder()) as folder,
        ):
            history = reader.query(read_history, 1)
            if not history:
                continue
            definition = reader.query(engine_queries.definition, history[0].plan.after)
            if definition:
                moved = _list_moved_targets(config, registry, definition, Path(folder))
                last = current_environment(Path(folder))
                if last == config.environment:
                    continue
                waiting = ", ".join(_describe_waiting(reader, moved, config.names))
                if waiting:
                    message = (
                        f"not started: {store} last ran with {describe_environment(last)}, and with "
                        f"{describe_environment(config.environment)} these may go to other addresses: {waiting}"
                    )
                    raise ConfigError(
                        Problem(
                            "S574",
                            message,
                            f"{suggest_environment(last)}, or give each environment its own [bus] data. "
                            "To send it to the new addresses, add --switch-env",
                        )
                    )


def _list_moved_targets(config: Config, registry: Registry, definition: bytes, folder: Path) -> list[str]:
    """The targets that had another address in a stored configuration; all, if that can no longer be loaded."""
    try:
        before = load_definition(config.file, registry, definition, folder)
    except ConfigError:
        return list(config.targets)
    return [
        name for name in config.targets if name in before.targets and _address(before, name) != _address(config, name)
    ]


def _address(config: Config, target: str) -> list[object]:
    """Returns everything that decides where a target sends: all options of its adapter but the login. A queue, a table
    or a recipient is an address too.
    """
    spec = config.targets[target]
    options = leaves(spec.options, all_fields=True)
    texts = {path: str(value) for path, value in options if _LOGIN_OPTIONS.isdisjoint(path[:1])}
    secrets = {name: origin for name, origin in config.secrets.items() if f"secret:{name}" in texts.values()}
    variables = {name: value for name, value in config.var.items() if f"var.{name}" in str(texts)}
    return [spec.component.name, texts, secrets, variables]


def _describe_waiting(reader: StoreReader, targets: list[str], names: Names) -> Iterator[str]:
    """Yields texts that count the deliveries for these targets, and the unfinished messages.

    A staged message or an unread event has no deliveries yet, and may go to any target.
    """
    for name, (count, _) in reader.query(engine_queries.waiting_by_target).items():
        if count and name in targets:
            yield f"{counted(count, 'delivery', 'deliveries')} for {names.shown('target', name)}"
    unfinished = reader.query(engine_queries.count_staged) + sum(item.lag for item in reader.query(read_subscriptions))
    if unfinished and targets:
        yield counted(unfinished, "unfinished message")
