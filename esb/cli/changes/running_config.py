"""Finds the running configuration, or the last one that ran, to compare the one on disk with it."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

from esb.admin.changes.plan_basis import NothingToCompare, PlanBasis, open_plan_basis, open_stored_config
from esb.admin.store.config_history import find_applied, requested_plan
from esb.admin.store.data_folder import check_bus_keys
from esb.cli.bus_config import describe_other_environment
from esb.cli.client import NoResponse, call_http
from esb.cli.output import CommandError
from esb.cli.terminal import print_line
from esb.config.model import Config
from esb.engine.register.naming import bind_offline
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import EsbError
from esb.plugin.registry import Registry
lazy from esb.admin.monitoring.status import read_status


@contextmanager
def open_running_config(file: Path | None, wanted: Config, registry: Registry) -> Iterator[PlanBasis]:
    """Opens the running configuration, or the last one that ran, for the duration of the block.

    Ends with 1 if no configuration ever ran here. Raises StoreKeyMissing if the `wanted` configuration lacks the key of
    the store. That is checked first, because the running configuration would supply the key.
    """
    check_bus_keys(wanted.data_folder, wanted.data_folder)
    try:
        with open_plan_basis(file, wanted, registry, *_query_running(wanted)) as basis:
            yield basis
    except NothingToCompare as error:
        raise CommandError(str(error), 1) from error


def _query_running(config: Config) -> tuple[str | None, Path]:
    """The hash and the file of the running configuration. The hash is None for a stopped bus."""
    try:
        found = asyncio.run(call_http(config, read_status))
        if other := describe_other_environment(found):
            print_line(f"! {other}", err=True)
        return found["hash"], Path(found["table"])
    except NoResponse as error:
        raise CommandError(str(error), 3) from error
    except OSError:
        return None, config.file
    except EsbError as error:
        raise CommandError(error.format_for_terminal(), 2) from error


@contextmanager
def open_planned_config(
    plan: str, running: PlanBasis, config: Config, registry: Registry
) -> Iterator[tuple[Config, Registry]]:
    """The configuration of a plan: the one on disk, or one that was applied since. Ends with 2 for any other plan."""
    wanted = config.hash if len(plan) >= 8 and requested_plan(running.config, config).hash.startswith(plan) else None
    wanted = wanted or _find_applied(plan, config)
    if wanted == config.hash:
        yield bind_offline(config), registry
        return
    with nullcontext() if wanted is None else open_stored_config(wanted, config, registry) as loaded:
        if loaded is None:
            raise CommandError(
                f"C432 there is no plan {plan}, neither for the configuration on disk nor for one that "
                "has run. Make a new one: esb plan",
                2,
            )
        yield loaded


def _find_applied(plan: str, config: Config) -> str | None:
    """The hash of the configuration that this plan applied, from the history."""
    for store in find_stores(config.data_folder).values():
        if applied := query_store(store, find_applied, plan):
            return applied
    return None
