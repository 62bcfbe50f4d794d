"""TCP ports of the loopback for the servers that tests start.

They lie below those that the system gives to outgoing connections. Each process reserves its own part of them, also
against other test runs on the machine: a port that was found free stays free until its server listens, and while that
server is down.
"""

import atexit
import itertools
import os
import socket
from collections.abc import Iterator
from functools import cache

FIRST, PART, PARTS = 10_000, 1_000, 22
REFUSED_BY_BROWSERS = 10_080


@cache
def _own_ports() -> Iterator[int]:
    """The ports of a part that no other process has. A socket with the part's name reserves it until this process ends."""
    reservation = socket.socket(socket.AF_UNIX)
    atexit.register(reservation.close)
    for number in range(PARTS):
        begin = FIRST + (os.getpid() + number) % PARTS * PART
        try:
            reservation.bind(f"\0esb-test-ports-{begin}")
        except OSError:
            continue
        return itertools.cycle(port for port in range(begin, begin + PART) if port != REFUSED_BY_BROWSERS)
    raise OSError(f"all {PARTS} parts of the ports are reserved by other test processes")


os.register_at_fork(after_in_child=_own_ports.cache_clear)


def free_port() -> int:
    """One that nobody has, and that no other test is given."""
    for port in itertools.islice(_own_ports(), PART):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise OSError("no port of this process is free")
