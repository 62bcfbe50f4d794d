"""Starts `esb` as a fork of a process that has imported it, which costs a tenth of a new Python.

Forks share their imports and their hash seed. A test of the start itself, of imports or of memory uses
`subprocess.Popen`. With ESB_TEST_FORK=0 every process is a new Python.
"""

import atexit
import marshal
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import IO

from support.paths import SUPPORT

BIN = Path(sys.executable).parent
ESB = [str(BIN / "esb")]
_spent_s: list[float] = []
_starting = threading.Lock()


def is_enabled() -> bool:
    return os.environ.get("ESB_TEST_FORK") != "0"


def processor_time_s() -> float:
    """The processor time of the forks that `Fork` has seen end."""
    return sum(_spent_s)


def bin_folder() -> Path:
    """A folder for the beginning of PATH, with an `esb` that asks the fork server."""
    with _starting:
        return _start_server() if is_enabled() else BIN


@cache
def _start_server() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="esb-forks-"))
    client = (SUPPORT / "forked_esb.py").read_text()
    address = str(folder / "socket")
    for name, call in {"esb": f"run({address!r}, {ESB[0]!r})", "forked-python": f"python({address!r})"}.items():
        (folder / name).write_text(f"#!{sys.executable} -IS\n{client}\n{call}\n")
        (folder / name).chmod(0o755)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        command = [sys.executable, "-m", "support.fork_server", str(listener.fileno())]
        server = subprocess.Popen(
            command, cwd=SUPPORT.parent, env=environment, stdin=subprocess.PIPE, pass_fds=[listener.fileno()]
        )
    atexit.register(shutil.rmtree, folder)
    atexit.register(server.communicate)
    return folder


class Fork:
    """The part of `subprocess.Popen` that tests use. The process leads a process group of its own."""

    def __init__(self, arguments: Sequence[str], folder: Path, env: Mapping[str, str], files: Sequence[int]) -> None:
        self.args = arguments
        self.returncode: int | None = None
        self._reading = threading.Lock()
        self._server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        weakref.finalize(self, self._server.close)  # the server then kills a process that nobody has waited for
        self._server.connect(str(bin_folder() / "socket"))
        socket.send_fds(self._server, [marshal.dumps((list(map(str, arguments)), str(folder), dict(env)))], files)
        self.pid: int = marshal.loads(self._server.recv(100))

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        with suppress(ValueError):  # the socket is closed: the end has been read
            watch = select.poll()
            watch.register(self._server, select.POLLIN)
            if not watch.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
        with self._reading:
            if self.returncode is None:
                self.returncode, spent_s = marshal.loads(self._server.recv(100))
                self._server.close()
                _spent_s.append(spent_s)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def start(
    command: Sequence[str], folder: Path, env: Mapping[str, str], log: IO[bytes], *, fork: bool = True
) -> Fork | subprocess.Popen[bytes]:
    """Starts a command in a process group of its own, as a fork when it is `esb` or Python.

    Not in a session: Linux shares the processors out by session, and a few busy servers would leave all tests together
    as little as one of them."""
    if not (fork and is_enabled() and command[0] in (ESB[0], sys.executable)):
        return subprocess.Popen(
            command, cwd=folder, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
        )
    with Path(os.devnull).open("rb") as nothing:
        arguments = command[1:] if command[0] == sys.executable else command
        return Fork(arguments, folder, env, [nothing.fileno(), log.fileno(), log.fileno()])


def python() -> str:
    """A Python that runs `-m esb...` as a fork."""
    return str(bin_folder() / "forked-python") if is_enabled() else sys.executable


def esb() -> list[str]:
    """The command for a short `esb`, whose process id is of no interest."""
    return [str(bin_folder() / "esb")]
