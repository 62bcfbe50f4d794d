"""What the SFTP and FTP servers of the tests have in common: a process, and a folder that it may write to.

Under root they run as the user `daemon`, so that they need nothing outside their folder and permissions count. (OpenSSH
refuses `nobody` where that account is locked.)
"""

import contextlib
import os
import pwd
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec import Struct

ACCOUNT = pwd.getpwnam("daemon") if os.getuid() == 0 else pwd.getpwuid(os.getuid())


class FileServer(Struct, frozen=True, kw_only=True):
    """The server sees the folders below `root` under their own paths."""

    root: Path
    port: int

    def folder(self, name: str = "") -> Path:
        """A folder below `root` that the server may write to; without a name a new one."""
        path = self.root / name if name else Path(tempfile.mkdtemp(dir=self.root))
        path.mkdir(parents=True, exist_ok=True)
        for folder in (path, *path.parents):
            if self.root in folder.parents:
                hand_over(folder)
        return path

    def put(self, path: Path, content: bytes) -> None:
        """Adds a complete file, as a sender does."""
        part = self.folder(str(path.parent)) / ".sender"
        part.write_bytes(content)
        hand_over(part).rename(path)


def hand_over(path: Path) -> Path:
    """Gives a file or folder to the user of the servers."""
    os.chown(path, ACCOUNT.pw_uid, -1)
    return path


@contextlib.contextmanager
def server_folder() -> Iterator[Path]:
    """A temporary folder with the subfolder `files`. Those of pytest are closed to other users."""
    with tempfile.TemporaryDirectory(prefix="esb-server-") as name:
        (Path(name) / "files").mkdir()
        hand_over(Path(name) / "files")
        yield hand_over(Path(name))


@contextlib.contextmanager
def listening(command: Sequence[str], port: int, log: Path) -> Iterator[None]:
    """Runs a server during the block, which begins when its port takes connections."""
    user = {"user": ACCOUNT.pw_uid, "group": ACCOUNT.pw_gid, "extra_groups": []} if os.getuid() == 0 else {}
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=log.parent, process_group=0, **user
        )
    try:
        end = time.monotonic() + 120
        while not _takes_connections(port):
            assert process.poll() is None, f"{command[0]} ended: {log.read_text()}"
            assert time.monotonic() < end, f"{command[0]} does not listen: {log.read_text()}"
            time.sleep(0.02)
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _takes_connections(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
