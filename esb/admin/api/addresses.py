"""The addresses of the admin API, for the bus that opens them and for the commands that connect."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.config.model import Config
from esb.store.sqlite.locations import MAX_SOCKET_PATH_BYTES, SOCKET_NAME

Address = Path | str
"""The path of a Unix socket, or HOST:PORT."""


def admin_addresses(config: Config) -> list[Address]:
    """The socket in the data folder, then `[bus] admin` if that is another address."""
    own, named = config.data_folder / SOCKET_NAME, config.bus.admin
    if not named:
        return [own]
    if not named.startswith("unix:"):
        return [own, named]
    path = config.folder / named.removeprefix("unix:")
    return [own] if path.resolve() == own.resolve() else [own, path]


def page_address(config: Config) -> str:
    """The URL at which a browser opens the page, without a slash at its end; "" when none is known."""
    bus = config.bus
    if bus.page_url:
        return bus.page_url.rstrip("/")
    bound, _, port = bus.admin.rpartition(":")
    host = next(iter(bus.admin_hosts), bound)
    if not bus.admin or bus.admin.startswith("unix:") or host in ("", "0.0.0.0", "[::]"):
        return ""
    return f"{'http' if bus.admin_tls is None else 'https'}://{host}:{port}"


def format_address(address: Address) -> str:
    """An address as `[bus] admin` has it."""
    return f"unix:{address}" if isinstance(address, Path) else address


@contextmanager
def short_socket_path(path: Path) -> Iterator[str]:
    """A name of the socket that is short enough to bind and to connect, valid during the block. Raises OSError."""
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH_BYTES:
        yield str(path)
        return
    folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{folder}/{path.name}"
    finally:
        os.close(folder)
