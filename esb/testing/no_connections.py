"""Keeps a plugin under check from reaching the real system that its example names."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn
from unittest.mock import patch


@contextmanager
def refuse_connections() -> Iterator[list[Any]]:
    """Refuses every connection and datagram of Python's sockets. Yields the list of the refused addresses."""
    addresses: list[Any] = []

    def refuse(*arguments: Any) -> NoReturn:
        addresses.append(arguments[-1])
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the check opens no connection without --connect")

    with patch.multiple(socket.socket, connect=refuse, connect_ex=refuse, sendto=refuse):
        yield addresses
