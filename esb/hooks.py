"""Calls the hooks by which the features and the admin API join a bus. They are private: plugins have their own.

Each hook is declared with `hook_spec` in the layer whose types it takes. A feature
implements them with `hook` in its `__init__.py`. No hook is called for each message; `engine/slots.py` serves that.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from functools import cache
from importlib import import_module
from typing import cast

import pluggy

hook = pluggy.HookimplMarker("esb_features")
hook_spec = pluggy.HookspecMarker("esb_features")


def call_hook[**P, R](spec: Callable[P, R | None], /, *args: P.args, **kwargs: P.kwargs) -> list[R]:
    """Calls all implementations of a hook, and returns their results that are not None.

    The result of the admin API comes first, and the others follow in the order of `FEATURES`. Pass each argument by
    name.
    """
    caller = _find_caller(spec.__name__)
    results: list[R] = [] if caller is None else caller(*args, **kwargs)
    return results


async def enter_hook[R](
    spec: Callable[[R], AbstractAsyncContextManager[None] | None], argument: R, stack: AsyncExitStack
) -> None:
    """Calls all implementations of a hook, and enters the context manager of each in `stack` before it calls the
    next.
    """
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
    """Returns pluggy's caller for a hook, or None if nothing implements the hook."""
    return getattr(_load_hooks().hook, name, None)


@cache
def _load_hooks() -> pluggy.PluginManager:
    """Returns the plugin manager, with the hook implementations of the admin API and of all features.

    The declarations are not registered, because importing them would load every layer. A test compares them with the
    implementations.
    """
    manager = pluggy.PluginManager("esb_features")
    for name in reversed(["admin", *(f"features.{name}" for name in list_features())]):  # pluggy calls the last first
        manager.register(import_module(f"esb.{name}"))
    return manager
