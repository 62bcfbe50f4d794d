"""The addresses of the admin API, for the bus that opens them and for the commands that connect."""

import logging
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.config.durable_write import write_whole
from esb.config.file_paths import LOCAL_ADMIN
lazy from esb.config.head import ConfigHead
lazy from esb.config.model import Config

log = logging.getLogger("esb.admin")

Address = Path | str
"""The path of a Unix socket, or HOST:PORT."""
LOCAL_HOST = "127.0.0.1"
PORT_FILE = "page.port"
"""The file in the data folder with the port that `admin = "local"` has chosen."""
ACTOR_HEADER = "Esb-Actor"
"""The account that runs a command, for the journal. It is used only on the socket."""
API_HEADER = "Esb-Api"
"""Marks each response since esb 2.0, so that a command can refuse an older bus."""
JOURNAL_PATH = "/worker/journal"
"""Takes a record from a supervisor, or from a command that has read the store itself. Only on the socket."""
DISK_PATH = "/worker/disk"
"""Tells a command the errors of the configuration on disk. Only on the socket."""
LINK_PATH = "/page/link/{actor}"
"""The path that gives a link to the page. Only the socket in the data folder grants it."""
SOCKET_NAME = "admin.sock"
MAX_SOCKET_PATH_BYTES = 107
"""Longest path of a socket, in bytes (Linux)."""


def open_local_port(config: Config) -> socket.socket:
    """Listens on the port of the last run, so that bookmarks stay right, or else on any free one."""
    last = read_local_port(config)
    try:
        listener = socket.create_server((LOCAL_HOST, last))
    except OSError:
        listener = socket.create_server((LOCAL_HOST, 0))
    if (port := listener.getsockname()[1]) != last:
        try:
            write_whole(config.data_folder / PORT_FILE, f"{port}\n")
        except OSError as error:
            log.warning("the port of the page cannot be saved, so that links in notifications miss it: %s", error)
    return listener


def admin_addresses(config: Config | ConfigHead) -> list[Address]:
    """The socket in the data folder, then `[bus] admin` if that is another fixed address."""
    own = config.data_folder / SOCKET_NAME
    named = config.bus.admin
    if named in ("", LOCAL_ADMIN):
        return [own]
    if not named.startswith("unix:"):
        return [own, named]
    path = config.folder / named.removeprefix("unix:")
    return [own] if path.resolve() == own.resolve() else [own, path]


def read_local_port(config: Config) -> int:
    """The port that `admin = "local"` had last; 0 when none is known."""
    try:
        port = int((config.data_folder / PORT_FILE).read_text())
    except OSError, ValueError:
        return 0
    return port if 0 < port <= 65_535 else 0


def page_address(config: Config, listening: str = "") -> str:
    """The URL at which a browser opens the page, without a slash at its end; "" when none is known. `listening` is a
    HOST:PORT that counts in place of `[bus] admin`."""
    bus = config.bus
    if bus.page_url:
        return bus.page_url.rstrip("/")
    address = listening or bus.admin
    if address == LOCAL_ADMIN:
        address = f"{LOCAL_HOST}:{last}" if (last := read_local_port(config)) else ""
    bound, _, port = address.rpartition(":")
    host = next(iter(bus.admin_hosts), bound)
    if not address or address.startswith("unix:") or host in ("", "0.0.0.0", "[::]"):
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
