"""Starts a Python process that works for the bus and never outlives it."""

import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Pipe
from typing import Final

LENGTH_BYTES: Final = 4


def frame(payload: bytes) -> bytes:
    """Returns the payload with its length in front, so that the reader of a pipe knows where it ends."""
    return len(payload).to_bytes(LENGTH_BYTES) + payload


class ChildProcess:
    """A Python process with the import path of the bus.

    `streams` are its standard input, output and error, and it inherits no other file or socket. Raises OSError.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        streams: tuple[int, int, int | None],
        environment: Mapping[str, str],
        *,
        folder: str | None = None,
        has_own_session: bool = False,
    ) -> None:
        stdin, stdout, stderr = streams
        lifeline, self._lifeline = Pipe(duplex=False)
        with lifeline:
            self._process = subprocess.Popen(
                [sys.executable, "-P", *arguments],
                pass_fds=[lifeline.fileno()],
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                env={**environment, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
                cwd=folder,
                start_new_session=has_own_session,
            )
            self.pid = self._process.pid
            _kill_on_close(lifeline.fileno(), self.pid)

    def poll(self) -> int | None:
        """Returns the exit code, or None while the process runs."""
        return self._process.poll()

    def kill(self) -> None:
        """Ends the process without waiting for it."""
        self._process.kill()
        self._lifeline.close()

    def wait(self) -> int:
        """Blocks until the process has ended, and returns its exit code."""
        return self._process.wait()


def _kill_on_close(pipe: int, pid: int) -> None:
    """Lets the kernel end a process when the other end of its pipe is closed. A process that is stuck in a library or
    stopped would not notice that the bus was killed. Only Linux lets us choose the signal; elsewhere it is SIGIO."""
    fcntl.fcntl(pipe, fcntl.F_SETOWN, pid)
    if sys.platform == "linux":
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)
