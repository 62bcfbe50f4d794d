"""Follows the first start of the workers for the service manager, which listens only to their supervisor.

The supervisor is the service manager of its workers: each reports to a socket of its own, by the same protocol."""

import asyncio
import os
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from esb.cli.service_manager import SOCKET_VARIABLE, ServiceManager

MAX_REPORT_BYTES: Final = 4096
_CREDENTIALS: Final = struct.Struct("iII")
"""The process, the user and the group of a sender, as the kernel names them."""


class StartReports:
    """Knows which workers are still at their first start, and passes on their requests for more time."""

    def __init__(self, manager: ServiceManager, numbers: Sequence[int]) -> None:
        self._manager = manager
        self._starting = set(numbers)
        self._all_started = asyncio.Event()
        self.ready: set[int] = set()
        """The workers that have been ready."""

    @contextmanager
    def listening(self, number: int) -> Iterator[Mapping[str, str] | None]:
        """Receives the reports of a worker during the block, and yields the environment for that worker. Yields None
        if no manager wants the reports."""
        if not self._manager.is_listening:
            yield None
            return
        loop = asyncio.get_running_loop()
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
            receiver.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            receiver.bind("")  # the kernel chooses a name that has no file
            loop.add_reader(receiver, self._receive, receiver, number)
            try:
                yield {**os.environ, SOCKET_VARIABLE: f"@{os.fsdecode(receiver.getsockname()[1:])}"}
            finally:
                loop.remove_reader(receiver)
                self._end_start(number)

    async def wait(self) -> None:
        """Returns when each worker has been ready or has ended."""
        await self._all_started.wait()

    def _receive(self, receiver: socket.socket, number: int) -> None:
        report, ancillary, _, _ = receiver.recvmsg(MAX_REPORT_BYTES, socket.CMSG_SPACE(_CREDENTIALS.size))
        _, user, _ = _CREDENTIALS.unpack(ancillary[0][2])
        if user != os.getuid():  # every user of the machine can write to this socket
            return
        if report.startswith(b"EXTEND_TIMEOUT_USEC="):
            self._manager.extend_start()
        elif b"READY=1" in report.split(b"\n"):
            self.ready.add(number)
            self._end_start(number)

    def _end_start(self, number: int) -> None:
        self._starting.discard(number)
        if not self._starting:
            self._all_started.set()
