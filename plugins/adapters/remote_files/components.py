"""Declares the sources and targets. The library of a protocol is imported at the first login."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.remote_files import source, target
from esb_plugins.adapters.remote_files.address import resolve
from esb_plugins.adapters.remote_files.options import (
    SFTP_REQUESTS,
    FtpOptions,
    FtpSourceOptions,
    FtpTargetOptions,
    ServerOptions,
    SftpOptions,
    SftpSourceOptions,
    SftpTargetOptions,
    SmbOptions,
    SmbSourceOptions,
    SmbTargetOptions,
    SourceOptions,
    TargetOptions,
    address_of,
    check_options,
    exclusive_names,
)
from esb_plugins.adapters.remote_files.pooling import open_sessions
from esb_plugins.adapters.remote_files.session import Login, Refused
from esb_plugins.file_kit.end_wait import long_wait_warnings
from esb_plugins.file_kit.target_rules import overwritten_key, path_pattern, path_warnings, waiting_order
from esb_plugins.file_kit.unpacking import file_fields
lazy from esb_plugins.adapters.remote_files import ftp, ftp_peer, sftp, sftp_peer, smb, smb_peer

from esb import (
    Component,
    Context,
    Location,
    Move,
    Remote,
    Sample,
    Script,
    Secret,
    Source,
    SourcePeer,
    Target,
    Unavailable,
    Verdict,
    check_egress,
    describe,
)

CHECK_INTERVAL_S: Final = 0.01
SECRET: Final = "5a3c1e0f7b9d2468ace013579bdf0246:9f8e7d6c5b4a39281706f5e4d3c2b1a0"
"""The password. NTLM takes this form as its hashes, which the SMB server needs to sign."""

OnRename = Callable[[Path], Move]
"""Gets the file that is to be renamed, and returns the move of the server."""


def _server(protocol: str, folder: Path, on_rename: OnRename) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    """Serves the subfolder `server`, and yields the options that lead to it."""
    (folder / "server").mkdir()
    if protocol == "sftp":
        return sftp_peer.serve(folder / "server", on_rename)
    if protocol == "smb":
        return smb_peer.serve(folder / "server", on_rename, bytes.fromhex(SECRET.partition(":")[2]))
    return ftp_peer.serve(folder / "server", on_rename)


def target_peer(protocol: str, script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    """A stand-in for the server, for `esb plugin check`. A file has arrived when it is renamed."""
    return _server(protocol, script.folder, lambda path: script.receive(path.read_bytes()))


@asynccontextmanager
async def source_peer(protocol: str, folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays the server and the sender for `esb plugin check`: drops a file, and waits until it is in `done` or
    `bad`.
    """
    numbers = count(1)

    async def send(message: bytes) -> Verdict:
        name = f"{next(numbers)}.edi"
        (folder / "part").write_bytes(message)
        (folder / "part").rename(folder / "server" / name)
        while not (folder / "server" / "done" / name).exists():
            if (folder / "server" / "bad" / name).exists():
                return "no"
            await asyncio.sleep(CHECK_INTERVAL_S)
        return "yes"

    async with _server(protocol, folder, lambda path: "yes") as options:
        yield SourcePeer({**options, "settled": "10ms", "every": "50ms"}, send)


async def log_in(options: ServerOptions, context: Context) -> Login:
    """Checks that the host is allowed, and logs in with the protocol of the options.

    Raises Unavailable or Unauthorized.
    """
    address = address_of(options)
    check_egress(address.host, address.port)
    protocol_login = await context.thread(_import_login, options, context)  # the import would block the event loop
    session: Login = await protocol_login()
    return session


def _import_login(options: ServerOptions, context: Context) -> Callable[[], Awaitable[Login]]:
    """Imports the module of the protocol, and returns its login call."""
    if isinstance(options, SftpOptions):
        return partial(sftp.log_in, options, context)
    if isinstance(options, SmbOptions):
        return partial(smb.log_in, options, context)
    assert isinstance(options, FtpOptions)
    return partial(ftp.log_in, options, context)


@asynccontextmanager
async def open_source(options: SourceOptions, context: Context) -> AsyncIterator[Source]:
    check_options(options)
    async with (
        open_sessions(partial(log_in, options, context), options, context) as sessions,
        source.open_source(options, sessions.begin_poll, context) as opened,
    ):
        yield opened


@asynccontextmanager
async def open_target(options: TargetOptions, context: Context) -> AsyncIterator[Target]:
    check_options(options)
    async with open_sessions(partial(log_in, options, context), options, context) as sessions:
        yield target.RemoteTarget(options, sessions, context)


async def probe(options: ServerOptions, context: Context) -> str:
    """Logs in; a source also lists its folder. Raises DeliveryError."""
    address = address_of(options)
    async with aclosing(await log_in(options, context)) as session:
        if isinstance(options, SourceOptions):
            try:
                await session.entries(resolve(address.folder, session.home), lambda name: False)
            except (Refused, OSError) as error:
                raise Unavailable(f"{address} cannot be listed: {describe(error)}") from error
    return f"logged in at {address.server} as {address.user}"


async def real_location(options: SourceOptions, context: Context) -> Location:
    """Returns the server and the real path of a source's folder.

    It logs in, because only the server knows its links and the user's folder. SMB needs no login. Raises DeliveryError.
    """
    address = address_of(options)
    if isinstance(options, SmbOptions):
        return Location(address.server, address.folded(address.folder))
    async with aclosing(await log_in(options, context)) as session:
        try:
            return Location(address.server, await session.real_folder(resolve(address.folder, session.home)))
        except OSError as error:
            raise Unavailable(f"{address} cannot be looked up: {describe(error)}") from error


def _calls(options: ServerOptions, context: Context) -> list[Remote]:
    """Returns the server that the component connects to, and whether the connection is encrypted."""
    address = address_of(options)
    if isinstance(options, SmbOptions):  # NTLM only proves that it knows the password
        return [Remote(address.host, address.port, options.encrypt, login="proof")]
    return [Remote(address.host, address.port, is_encrypted=address.scheme != "ftp")]


def _locations(options: ServerOptions, names: str | Sequence[str], recursive: bool = False) -> list[Location]:
    address = address_of(options)
    return Location.of_files(
        address.server, address.folded(address.folder).replace("~", f"~{address.user}"), names, recursive
    )


def _example(section: str) -> str:
    head = 'esb = 2\n\n[defaults]\nowner = "integration@example.org"\n\n[secrets]\nlogin = "file:secrets/login"'
    return f"{head}\n\n{section}\n"


def _check_secret(secret: Secret, options: ServerOptions, context: Context) -> None:
    if isinstance(options, SftpOptions) and secret == options.key:
        sftp.check_key(secret, options.passphrase, context)


def _sample(protocol: str) -> Sample:
    return Sample(
        body=b"UNH+1+ORDERS:D:96A:UN'UNT+2+1'",
        other=b"UNH+2+ORDERS:D:96A:UN'UNT+2+2'",
        secret=SECRET,
        target_peer=partial(target_peer, protocol),
        moves=("yes", "later", "silence", "close"),
        source_peer=partial(source_peer, protocol),
    )


def _source(name: str, about: str, options: type[Any], library: str, server: str) -> Component[Any]:
    """Declares the source of one protocol. `server` has the TOML lines of its example."""
    keys = ", ".join([*server.splitlines(), 'match = "*.edi"'])
    return Component(
        kind="source",
        name=name,
        about=f"Fetches files from a folder on an {about} server",
        pooled=True,
        options=options,
        main="url",
        own_braces=("done", "bad"),
        source_fields=lambda options: [*file_fields(options.unpack), "path", "folder", "mtime"],
        calls=_calls,
        private_keys=("key", "passphrase") if name == "sftp" else (),
        open=open_source,
        traits=lambda options: ["polls", "runs at open", "waits"],  # some servers let a file be read only once
        trusted=True,
        check=check_options,
        check_secret=_check_secret,
        exclusive_names=exclusive_names,
        locations=lambda options: _locations(options, options.match, options.recursive),
        probe=probe,
        warnings=long_wait_warnings,
        needs={library: name},
        rereads=lambda options: options.after == "leave",
        real_location=real_location,
        placement="one node",
        sample=_sample(name),
        example=_example(f'[target.out]\nmemory = "out"\n\n[route.orders]\nfrom = {{ {keys} }}\nto = ["out"]'),
    )


def _target(name: str, about: str, options: type[Any], library: str, server: str) -> Component[Any]:
    """Declares the target of one protocol. `server` has the TOML lines of its example."""
    return Component(
        kind="target",
        name=name,
        about=f"Writes each delivery as a file into a folder on an {about} server",
        pooled=True,
        options=options,
        main="url",
        calls=_calls,
        private_keys=("key", "passphrase") if name == "sftp" else (),
        responds=lambda options: "no",
        locations=lambda options: _locations(options, path_pattern(options.url, options.name)),
        open=open_target,
        concurrency=SFTP_REQUESTS if name == "sftp" else None,
        trusted=True,
        check=check_options,
        check_secret=_check_secret,
        probe=probe,
        needs={library: name},
        idempotent="by id",
        safe_to_repeat=lambda options: options.receipts is not None,  # with `false` the user accepts a second file
        order_by=lambda options: waiting_order(options.url, options),
        overwrites=lambda options: overwritten_key(options.url, options),
        warnings=lambda options: path_warnings(options.url, options),
        sample=_sample(name),
        example=_example(f'[target.partner]\n{server}\nname = "{{message.id}}.edi"\nreceipts = "~/esb-receipts"'),
    )


_SFTP_SERVER: Final = (
    'sftp = "sftp://esb@files.example.org/orders"\n'
    'host_key = "SHA256:Zm3k0b1TqUuVq0n8yXc5wR7dLh2sJp9aGe4iKo6NfBA"\n'
    'key = "secret:login"'
)
_FTP_SERVER: Final = 'ftp = "ftps://esb@files.example.org/orders"\npassword = "secret:login"'
_SMB_SERVER: Final = 'smb = "smb://files.example.org/edi/orders"\nuser = "esb@example.org"\npassword = "secret:login"'

SOURCES: Final = (
    _source("ftp", "FTP or FTPS", FtpSourceOptions, "aioftp", _FTP_SERVER),
    _source("sftp", "SFTP", SftpSourceOptions, "asyncssh", _SFTP_SERVER),
    _source("smb", "SMB", SmbSourceOptions, "smbprotocol", _SMB_SERVER),
)
TARGETS: Final = (
    _target("ftp", "FTP or FTPS", FtpTargetOptions, "aioftp", _FTP_SERVER),
    _target("sftp", "SFTP", SftpTargetOptions, "asyncssh", _SFTP_SERVER),
    _target("smb", "SMB", SmbTargetOptions, "smbprotocol", _SMB_SERVER),
)
