"""An SFTP server on the loopback that takes any password, for `esb plugin check`."""

import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import asyncssh

from esb import Move


class _AnyPassword(asyncssh.SSHServer):
    """An SSH server that accepts every password."""

    def password_auth_supported(self) -> bool:
        return True

    def validate_password(self, username: str, password: str) -> bool:
        return True


@asynccontextmanager
async def serve(root: Path, on_rename: Callable[[Path], Move]) -> AsyncIterator[Mapping[str, Any]]:
    """Serves `root` over SFTP, and yields the options that lead to it. `on_rename` decides how a rename is answered."""

    class Files(asyncssh.SFTPServer):
        """Serves the files, and lets `on_rename` answer each rename."""

        def __init__(self, channel: asyncssh.SSHServerChannel[bytes]) -> None:
            super().__init__(channel, chroot=os.fsencode(root))

        async def rename(self, oldpath: bytes, newpath: bytes) -> None:
            move = on_rename(Path(os.fsdecode(self.map_path(oldpath))))
            if move == "yes":
                super().rename(oldpath, newpath)
                return
            if move == "close":
                self.connection.abort()
            if move != "later":
                await self.connection.wait_closed()
            raise asyncssh.SFTPFailure("not now")

        def symlink(self, oldpath: bytes, newpath: bytes) -> None:
            raise asyncssh.SFTPOpUnsupported("no links")

    key = asyncssh.generate_private_key("ssh-ed25519")
    async with asyncssh.listen(
        "127.0.0.1", 0, server_factory=_AnyPassword, server_host_keys=[key], sftp_factory=Files, config=None
    ) as server:
        url = f"sftp://check@127.0.0.1:{server.get_port()}/"
        yield {"sftp": url, "host_key": key.get_fingerprint(), "key": None, "password": "secret:login"}
