"""Keeps a plugin under check from reaching the real system that its example names."""

import errno
import ipaddress
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest.mock import patch

REASON: Final = "the check opens no connection without --connect"


@contextmanager
def refuse_connections(refused: list[Any] | None = None, *, loopback: bool = False) -> Iterator[None]:
    """Refuses every connection and datagram of Python's sockets, and every host name lookup. `refused` gets the
    addresses. With `loopback` this machine can be reached."""
    addresses = [] if refused is None else refused
    look_up = socket.getaddrinfo

    def guard(call: Callable[..., Any]) -> Callable[..., Any]:
        def guarded(*arguments: Any) -> Any:
            address = arguments[-1]
            if loopback and (not isinstance(address, tuple) or _is_local(address[0])):
                return call(*arguments)
            addresses.append(address)
            raise ConnectionRefusedError(errno.ECONNREFUSED, REASON)

        return guarded

    def look_up_local(host: Any, *arguments: Any, **options: Any) -> Any:
        if _is_local(host):
            return look_up(host, *arguments, **options)
        addresses.append(host)
        raise socket.gaierror(socket.EAI_NONAME, REASON)

    guards: dict[str, Any] = {name: guard(getattr(socket.socket, name)) for name in ("connect", "connect_ex", "sendto")}
    with patch.multiple(socket.socket, **guards), patch.object(socket, "getaddrinfo", look_up_local):
        yield


def _is_local(host: str | bytes | None) -> bool:
    name = host.decode() if isinstance(host, bytes) else host or "localhost"
    try:
        address = ipaddress.ip_address(name)
    except ValueError:
        return name == "localhost"
    return address.is_loopback or address.is_unspecified
