"""The `Component` of a source with `PortOptions`, and of a target with `PoolOptions`."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

from esb.network.frames import Frames
from esb.network.options import PoolOptions, PortOptions
from esb.network.pool import ConnectionPool
from esb.plugin.component import Component
from esb.plugin.context import Context
from esb.plugin.declarations.location import Location


def port_source[Port: PortOptions](
    name: str,
    about: str,
    options: type[Port],
    open: Callable[[Port, Context], AbstractAsyncContextManager[Any]],
    **fields: Any,
) -> Component[Port]:
    """A source that serves a port and answers its senders. `fields` are further fields of the `Component`, at least
    `example`."""
    usual: dict[str, Any] = {
        "main": "address",
        "check": options.check,
        "exclusive_names": options.exclusive_names,
        "locations": lambda given: [] if given.dial else [Location(given.address)],
    }
    fields = {**usual, "single_node": options.single_node, "answers": True, "calls": options.calls, **fields}
    return Component(kind="source", name=name, about=about, options=options, open=open, **fields)


def pool_target[Pool: PoolOptions](
    name: str,
    about: str,
    options: type[Pool],
    open: Callable[[Pool, Context], AbstractAsyncContextManager[Any]],
    **fields: Any,
) -> Component[Pool]:
    """A target that keeps connections. Its probe only connects: a protocol with a login gives a `probe` of its own.
    `fields` are further fields of the `Component`, at least `example`."""
    fields = {"main": "address", "check": options.check, "probe": _connect, "calls": options.calls, **fields}
    fields.setdefault("locations", lambda given: [Location(given.address)])
    return Component(kind="target", name=name, about=about, options=options, open=open, **fields)


async def _connect(options: PoolOptions, context: Context) -> str:
    async with ConnectionPool(options, Frames(), context) as pool:
        return await pool.probe()
