"""SFTP and FTP servers inside the process of a test, which behave as the test says."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import asyncssh
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.remote_folders import COMPONENTS

from esb import Accepted


class _AnyPassword(asyncssh.SSHServer):
    def password_auth_supported(self) -> bool:
        return True

    def validate_password(self, username: str, password: str) -> bool:
        return True


@asynccontextmanager
async def sftp_server(
    root: Path, kind: type[asyncssh.SFTPServer] = asyncssh.SFTPServer, key_type: str = "ssh-ed25519", **settings: Any
) -> AsyncIterator[dict[str, Any]]:
    """Serves `root`, and yields the options that lead to it."""
    key = asyncssh.generate_private_key(key_type)
    async with asyncssh.listen(
        "127.0.0.1",
        0,
        server_factory=_AnyPassword,
        server_host_keys=[key],
        sftp_factory=lambda channel: kind(channel, chroot=os.fsencode(root)),
        config=None,
        **settings,
    ) as server:
        url = f"sftp://a@127.0.0.1:{server.get_port()}/"
        yield {"url": url, "host_key": key.get_fingerprint(), "password": "secret:login"}


Listing = Sequence[str] | str
"""The lines of a listing, or the reply instead of them."""


class FtpServer:
    """Keeps its files in a dict, by the last part of their path. `replies` overrides the answer to a command or a verb.
    `commands` has all that it got."""

    def __init__(self, files: dict[str, bytes], listing: Callable[[], Listing], replies: Mapping[str, str] = {}):
        self.files = files
        self.listing = listing
        self.replies = {"PWD": '257 "/"', "END": "226 complete", **replies}
        self.commands: list[str] = []

    @asynccontextmanager
    async def serving(self, path: str = "/~") -> AsyncIterator[dict[str, Any]]:
        self._connections: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()
        async with (
            await asyncio.start_server(lambda *ends: self._connections.put_nowait(ends), "127.0.0.1", 0) as data,
            await asyncio.start_server(self._session, "127.0.0.1", 0) as control,
        ):
            self._data_port = data.sockets[0].getsockname()[1]
            try:
                yield {"url": f"ftp://a@127.0.0.1:{control.sockets[0].getsockname()[1]}{path}"}
            finally:
                while not self._connections.empty():
                    self._connections.get_nowait()[1].close()

    async def _session(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            writer.write(b"220 ready\r\n")
            while (command := (await reader.readline()).decode().strip()) not in ("", "QUIT"):
                self.commands.append(command)
                writer.write(f"{await self._answer(command, writer)}\r\n".encode())
        writer.close()

    async def _answer(self, command: str, control: asyncio.StreamWriter) -> str:
        verb, _, path = command.partition(" ")
        name, scripted = path.rpartition("/")[2], self.replies.get(command) or self.replies.get(verb)
        if verb in ("MLSD", "LIST", "NLST", "RETR", "STOR"):
            reader, writer = await self._connections.get()
            try:
                return scripted or await self._transfer(verb, name, control, reader, writer)
            finally:
                writer.close()
        if scripted:
            return scripted
        if verb in ("SIZE", "DELE") and name not in self.files:
            return "550 no such file"
        if verb == "DELE":
            del self.files[name]
        return {
            "USER": "230 logged in",
            "EPSV": f"229 passive (|||{self._data_port}|)",
            "SIZE": f"213 {len(self.files.get(name, b''))}",
            "MDTM": "213 20260304101500",
        }.get(verb, "250 done")

    async def _transfer(
        self,
        verb: str,
        name: str,
        control: asyncio.StreamWriter,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> str:
        lines = {"MLSD": lambda: "500 unknown", "LIST": self.listing}.get(verb, lambda: list(self.files))()
        if isinstance(lines, str):
            return lines
        control.write(b"150 begins\r\n")
        if verb == "STOR":
            self.files[name] = await reader.read()
        else:
            writer.write(self.files[name] if verb == "RETR" else "".join(f"{line}\r\n" for line in lines).encode())
        return self.replies["END"]


@asynccontextmanager
async def opened_at(kind: str, server: Mapping[str, Any], services: Any = None, clock: Any = None, **given: Any):
    component = COMPONENTS[kind, server["url"].partition(":")[0]]
    options = options_of(component, **{**server, **({"settled": "0s"} if kind == "source" else {}), **given})
    context = make_context(services or FakeServices(secrets={"login": "x"}), every=0.02, clock=clock)
    async with component.open(options, context) as opened:
        yield opened


class Polled(FakeAccept):
    """A source whose polls a test starts one by one. Knows a source id again, and keeps the checkpoint."""

    def __init__(self, answers: Sequence[Any] = ()) -> None:
        super().__init__(answers)
        self.services = FakeServices(secrets={"login": "x"})
        self.source: Any = None

    async def __call__(self, message: Any, /) -> Any:
        known = [item for item in self.taken if item.incoming.source_id == message.source_id]
        accepted = Accepted(id="known", duplicate=True) if known else await super().__call__(message)
        if message.checkpoint is not None:
            self.services.cursors["route.orders", ""] = message.checkpoint
        return accepted

    @asynccontextmanager
    async def reading(self, server: Mapping[str, Any], clock: Any = None, **given: Any) -> AsyncIterator[Polled]:
        async with opened_at("source", server, self.services, clock, **given) as self.source:
            await self.source.load_checkpoint()
            yield self

    async def poll(self) -> str:
        """Returns the health after one poll."""
        await self.source._poll_and_report(self)
        return " ".join(self.services.healths[-1][1:]).strip() if self.services.healths else ""

    @property
    def bodies(self) -> list[bytes]:
        return [item.body for item in self.taken]
