"""Calls the hooks by which the features and the admin API join a bus. They are private: plugins have their own.

Each hook is declared with `hook_spec` in the layer whose types it takes; the architecture page lists them. A feature
implements them with `hook` in its `__init__.py`. No hook is called for each message; `engine/slots.py` serves that.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from functools import cache
from importlib import import_module
from typing import ParamSpec, TypeVar, cast

import pluggy

P = ParamSpec("P")
R = TypeVar("R")

hook = pluggy.HookimplMarker("esb_features")
hook_spec = pluggy.HookspecMarker("esb_features")


def call_hook(spec: Callable[P, R | None], /, *args: P.args, **kwargs: P.kwargs) -> list[R]:
    """Returns all results but None: that of the admin API, then in the order of `FEATURES`. Name each argument."""
    caller = _find_caller(spec.__name__)
    results: list[R] = [] if caller is None else caller(*args, **kwargs)
    return results


async def enter_hook(
    spec: Callable[[R], AbstractAsyncContextManager[None] | None], argument: R, stack: AsyncExitStack
) -> None:
    """Like `call_hook`, and enters the block of each implementation before it calls the next one."""
    caller = _find_caller(spec.__name__)
    if caller is None:
        return
    for implementation in reversed(caller.get_hookimpls()):
        block = cast(AbstractAsyncContextManager[None] | None, implementation.function(argument))
        await stack.enter_async_context(block or nullcontext())


@cache
def list_features() -> Sequence[str]:
    """The names of the features; none without their folder. A feature that cannot be imported is an error."""
    try:
        names: Sequence[str] = import_module("esb.features").FEATURES
    except ModuleNotFoundError:
        return ()
    return names


def _find_caller(name: str) -> pluggy.HookCaller | None:
    """Returns None for a hook that nothing implements."""
    return getattr(_load_hooks().hook, name, None)


@cache
def _load_hooks() -> pluggy.PluginManager:
    """Registers the implementations. A test compares them with the declarations, which would load every layer."""
    manager = pluggy.PluginManager("esb_features")
    for name in reversed(["admin", *(f"features.{name}" for name in list_features())]):  # pluggy calls the last first
        manager.register(import_module(f"esb.{name}"))
    return manager
