"""`[bus] admin = "local"`: the page on a free port of 127.0.0.1."""

from __future__ import annotations

import logging
import socket

from esb.admin.api.addresses import LOCAL_HOST, PORT_FILE, read_local_port
from esb.config.model import Config

log = logging.getLogger("esb.admin")


def open_local_port(config: Config) -> socket.socket:
    """Listens on the port of the last run, so that bookmarks stay right, or else on any free one."""
    last = read_local_port(config)
    try:
        listener = socket.create_server((LOCAL_HOST, last))
    except OSError:
        listener = socket.create_server((LOCAL_HOST, 0))
    if (port := listener.getsockname()[1]) != last:
        try:
            (config.data_folder / PORT_FILE).write_text(f"{port}\n")
        except OSError as error:
            log.warning("the port of the page cannot be saved, so that links in notifications miss it: %s", error)
    return listener
