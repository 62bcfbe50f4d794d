"""The hooks by which the features and the admin API join a bus. They are private: plugins have their own.

A feature implements them in its `__init__.py`. No hook is called for each message; `engine/slots.py` serves that.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, ParamSpec, TypeVar

import pluggy

if TYPE_CHECKING:
    from aiohttp import web

    from esb.admin.api.http_api import Site
    from esb.admin.endpoints.endpoint import Endpoint
    from esb.admin.monitoring.status_part import StatusPart
    from esb.cli.cli_part import CliPart
    from esb.config.model import Config
    from esb.config.rules import Rules
    from esb.engine.bus import Bus
    from esb.engine.register.matching import Register
    from esb.engine.reload import ChangeSteps, PreparedChange
    from esb.engine.slots import Setup

P = ParamSpec("P")
R = TypeVar("R")

hook = pluggy.HookimplMarker("esb_features")
_spec = pluggy.HookspecMarker("esb_features")


@_spec
def esb_check(config: Config) -> Rules | None:
    """Returns the rules that a configuration must pass in `esb check`, in each change, and at a start."""


@_spec
def esb_register(config: Config) -> Awaitable[Register] | None:
    """Reads the register of the other nodes, before the bus is built. It is empty if they cannot be asked."""


@_spec
def esb_slots(setup: Setup) -> AbstractAsyncContextManager[None] | None:
    """Fills `setup.slots` before the bus is built. The block ends after the bus has stopped."""


@_spec
def esb_open(bus: Bus) -> AbstractAsyncContextManager[None] | None:
    """Adds parts, jobs and tasks to a bus that has not started yet. The block ends after the drain."""


@_spec
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps | None:
    """Returns the steps that prepare or refuse another configuration, and those that install it."""


@_spec
def esb_plan(before: Config, after: Config) -> Sequence[str] | None:
    """Returns warnings for a plan or a rollback. It may block, and the bus may be stopped."""


@_spec
def esb_keep_edits(config: Config) -> Mapping[str, bytes] | None:
    """Returns the files of tables on disk that lack edits, with the edits that `strict` keeps. Raises ConfigError."""


@_spec
def esb_endpoints() -> Sequence[Endpoint] | None:
    """Returns endpoints for the admin API."""


@_spec
def esb_serve(app: web.Application, site: Site) -> None:
    """Adds addresses that are no endpoints to an admin server, of a bus or of a supervisor."""


@_spec
def esb_pages() -> object:
    """Returns a `PagePart` with pages and menu entries. The feature `page` has that class, and calls this hook."""


@_spec
def esb_status() -> StatusPart | None:
    """Returns the fields and problems that the status gets, of a running or a stopped bus."""


@_spec
def esb_cli() -> CliPart | None:
    """Returns additions to the commands of the core."""


def call_hook(spec: Callable[P, R | None], /, *args: P.args, **kwargs: P.kwargs) -> list[R]:
    """Returns all results but None: that of the admin API, then in the order of `FEATURES`. Name each argument."""
    results: list[R] = getattr(_load_hooks().hook, spec.__name__)(*args, **kwargs)
    return results


async def enter_hook(
    spec: Callable[[R], AbstractAsyncContextManager[None] | None], argument: R, stack: AsyncExitStack
) -> None:
    """Like `call_hook`, and enters the block of each implementation before it calls the next one."""
    for implementation in reversed(getattr(_load_hooks().hook, spec.__name__).get_hookimpls()):
        await stack.enter_async_context(implementation.function(argument) or nullcontext())


@cache
def list_features() -> Sequence[str]:
    """The names of the features; none without their folder. A feature that cannot be imported is an error."""
    try:
        names: Sequence[str] = import_module("esb.features").FEATURES
    except ModuleNotFoundError:
        return ()
    return names


@cache
def _load_hooks() -> pluggy.PluginManager:
    manager = pluggy.PluginManager("esb_features")
    manager.add_hookspecs(sys.modules[__name__])
    for name in reversed(["admin", *(f"features.{name}" for name in list_features())]):  # pluggy calls the last first
        manager.register(import_module(f"esb.{name}"))
    manager.check_pending()
    return manager
