"""Finds the running configuration, or the last one that ran, to compare the one on disk with it."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.cli.client import NoResponse, call_http
from esb.cli.config_files import load_config_plugins, load_last_good
from esb.cli.output import CommandError
from esb.config.locations import plugins_folder, restore_config
from esb.config.model import Config
from esb.errors import ConfigError, EsbError, StoreError
from esb.plugin.registry import Registry
from esb.routing.dry_run.replan import load_definition
from esb.store import open_reader
from esb.store.operator.config_history import find_applied, requested_plan
from esb.store.outbox.engine_queries import definition
from esb.store.sqlite.locations import find_stores


class PlanBasis(Struct, frozen=True):
    """The configuration with its plugins. `running` says whether the bus runs, `exact` whether its plugins are those on
    disk, because their code is not stored. `file` is the file from which the bus reads its configuration."""

    config: Config
    registry: Registry
    running: bool
    exact: bool
    file: Path


@contextmanager
def open_running_config(file: Path | None, wanted: Config, registry: Registry) -> Iterator[PlanBasis]:
    """Gives the running configuration for the duration of the block. Ends with 1 when no configuration ever ran
    here."""
    running_hash, running_file = _query_running(wanted)
    if running_hash == wanted.hash:
        yield PlanBasis(wanted, registry, True, True, running_file)
        return
    with tempfile.TemporaryDirectory(prefix="esb-plan-") as folder:
        loaded = (
            None
            if running_hash is None
            else load_stored_config(running_hash, wanted, registry, Path(folder), running_file)
        )
        loaded = loaded or load_last_good(file)
        if loaded is None:
            text = (
                f"no configuration has run with the store in {wanted.data_folder} yet, so there is "
                "nothing to compare with; esb run"
            )
            raise CommandError(text, 1)
        config, plugins = loaded
        exact = running_hash in (None, config.hash)
        if not exact:
            config = replace(config, hash=running_hash, stable_hash=running_hash)
        yield PlanBasis(config, plugins, running_hash is not None, exact, running_file)


def _query_running(config: Config) -> tuple[str | None, Path]:
    """The hash and the file of the running configuration. The hash is None for a stopped bus."""
    try:
        found = asyncio.run(call_http(config, "GET", "/status", {}))
        return found["hash"], Path(found["table"])
    except NoResponse as error:
        raise CommandError(str(error), 3) from error
    except OSError:
        return None, config.file
    except EsbError as error:
        raise CommandError(f"{error.code} {error}", 2) from error


def load_stored_config(
    name: str, wanted: Config, registry: Registry, folder: Path, file: Path | None = None
) -> tuple[Config, Registry] | None:
    """A configuration by its hash, from any store that has it. None when no store has it or it can no longer be built.
    `file` is the file that it was read from, where that is not the wanted configuration's."""
    file = file or wanted.file
    for store in find_stores(wanted.data_folder).values():
        try:
            with open_reader(store) as reader:
                stored = reader.query(definition, name)
            if stored is not None:
                text = restore_config(stored, folder).texts[file.name]
                same_plugins = plugins_folder(file, text) == plugins_folder(wanted.file)
                plugins = registry if same_plugins else load_config_plugins(file, text)
                return load_definition(file, plugins, stored, folder), plugins
        except (StoreError, ConfigError):
            continue
    return None


@contextmanager
def open_planned_config(
    plan: str, running: PlanBasis, config: Config, registry: Registry
) -> Iterator[tuple[Config, Registry]]:
    """The configuration of a plan: the one on disk, or one that was applied since. Ends with 2 for any other plan."""
    wanted = config.hash if len(plan) >= 8 and requested_plan(running.config, config).hash.startswith(plan) else None
    wanted = wanted or _find_applied(plan, config)
    if wanted == config.hash:
        yield config, registry
        return
    with tempfile.TemporaryDirectory(prefix="esb-plan-") as folder:
        loaded = None if wanted is None else load_stored_config(wanted, config, registry, Path(folder))
        if loaded is None:
            raise CommandError(
                f"C432 there is no plan {plan}, neither for the configuration on disk nor for one that "
                "has run; esb plan",
                2,
            )
        yield loaded


def _find_applied(plan: str, config: Config) -> str | None:
    """The hash of the configuration that this plan applied, from the history."""
    for store in find_stores(config.data_folder).values():
        with open_reader(store) as reader:
            if applied := reader.query(find_applied, plan):
                return applied
    return None
