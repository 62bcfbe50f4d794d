"""A `Session` over SFTP, with asyncssh."""

import asyncio
import logging
import os
import re
import stat
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from posixpath import dirname, join
from typing import Any, Final

import asyncssh
from asyncssh.constants import (
    FILEXFER_TYPE_DIRECTORY,
    FILEXFER_TYPE_REGULAR,
    FILEXFER_TYPE_SYMLINK,
    FILEXFER_TYPE_UNKNOWN,
)
from asyncssh.public_key import get_default_public_key_algs
from esb_plugins.adapters.remote_files.address import Address
from esb_plugins.adapters.remote_files.options import SftpOptions, address_of, pinned_fingerprints
from esb_plugins.adapters.remote_files.overlap import Turns
from esb_plugins.adapters.remote_files.session import (
    CHUNK_BYTES,
    UNKNOWN_SIZE,
    Entry,
    Login,
    Missing,
    Refused,
    Sink,
    check_count,
    inside,
    read_secret,
    within,
)
from esb_plugins.file_kit.file_modes import folder_mode
from esb_plugins.file_kit.large_listings import process_listing, share_loop
from esb_plugins.file_kit.source_rules import IS_LINK, NOT_A_FILE

from esb import Context, Secret, SecretMissing, Unauthorized, Unavailable, describe, keep_alive, read_pem, unreachable

_STATUS_NAMES: Final = {
    asyncssh.FX_NO_SUCH_FILE: "no such file",
    asyncssh.FX_PERMISSION_DENIED: "permission denied",
    asyncssh.FX_FAILURE: "failure",
    asyncssh.FX_OP_UNSUPPORTED: "operation unsupported",
}
_CONNECTION_ERRORS: Final = (asyncssh.SFTPConnectionLost, asyncssh.SFTPNoConnection, asyncssh.SFTPBadMessage)
_LONG_NAME: Final = re.compile(rb"([-dl])[-r][-w]")
_TYPES: Final = frozendict({b"-": FILEXFER_TYPE_REGULAR, b"d": FILEXFER_TYPE_DIRECTORY, b"l": FILEXFER_TYPE_SYMLINK})
_FIRST_READ_BYTES: Final = 16_384
_LEGACY_KEYS: Final = (b"ssh-rsa", b"ssh-dss")
_LEGACY_ALGORITHMS: Final[dict[str, Any]] = {
    "kex_algs": "+diffie-hellman-group-exchange-sha1,diffie-hellman-group1-sha1",
    "encryption_algs": "+aes256-cbc,aes192-cbc,aes128-cbc,3des-cbc",
    "mac_algs": "+hmac-sha1-96,hmac-md5,hmac-md5-96",
    "signature_algs": "+ssh-rsa,ssh-dss",
}
"""The plus sign puts them behind the usual ones, so a server that has a better one uses that."""

asyncssh.set_log_level(logging.WARNING)  # it has several lines for each connection at the level INFO


@dataclass(eq=False, repr=False)
class SftpSession:
    """A `Session` on an SFTP server. `_seconds` limits each wait for an answer."""

    _connection: asyncssh.SSHClientConnection
    _client: asyncssh.SFTPClient
    home: str
    _seconds: float
    _mode: int | None = None
    _turns: Turns = field(default_factory=Turns)

    @property
    def is_overloaded(self) -> bool:
        return self._turns.is_overloaded

    def with_mode(self, mode: int, /) -> SftpSession:
        return replace(self, _mode=mode)

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        found = []
        for item in await self._turns.ask(partial(self._listing, folder)):
            found.append(item if isinstance(item, Entry) else await self._entry(folder, item, is_dated))
            await share_loop(len(found))
        return await process_listing(len(found), inside, folder, found)

    async def _listing(self, folder: str) -> list[Any]:
        """Returns an `Entry` for each ordinary file, and the items of asyncssh for the others.

        Thousands of those items would make the garbage collector hold up the event loop."""
        listing = self._client.scandir(os.fsencode(folder))
        found: list[Any] = []
        while (item := await self._call(anext(listing, None))) is not None:
            is_ordinary = item.attrs.type == FILEXFER_TYPE_REGULAR and item.attrs.size is not None
            found.append(await self._entry(folder, item, lambda name: False) if is_ordinary else item)
            check_count(len(found))
            await share_loop(len(found))
        return found

    async def _entry(self, folder: str, item: Any, is_dated: Callable[[str], bool]) -> Entry:
        """Builds an `Entry` from an item of a listing.

        Every attribute is optional. A missing type is taken from the long name, or asked for.
        """
        name = os.fsdecode(item.filename)
        attrs = item.attrs
        kind = item.attrs.type
        if name in (".", "..") or ("/" in name and kind == FILEXFER_TYPE_UNKNOWN):
            return Entry(name)
        if kind == FILEXFER_TYPE_UNKNOWN:
            letters = _LONG_NAME.match(os.fsencode(item.longname or ""))
            if letters:
                kind = _TYPES[letters[1]]
        if kind == FILEXFER_TYPE_UNKNOWN or (kind == FILEXFER_TYPE_REGULAR and attrs.size is None and is_dated(name)):
            with suppress(Refused):
                asked = await self._ask(self._client.lstat, join(folder, name))
                kind = asked.type if kind == FILEXFER_TYPE_UNKNOWN else kind
                attrs = asked if asked.size is not None and attrs.size is None else attrs
        if kind == FILEXFER_TYPE_UNKNOWN:
            kind = await self._guess_type(join(folder, name))
        if kind in (FILEXFER_TYPE_REGULAR, FILEXFER_TYPE_DIRECTORY):
            size = UNKNOWN_SIZE if attrs.size is None else attrs.size
            return Entry(name, size, attrs.mtime or 0, kind == FILEXFER_TYPE_DIRECTORY)
        if kind == FILEXFER_TYPE_UNKNOWN:
            return Entry(name, problem="the server does not say whether it is a file or a folder")
        return Entry(name, problem=IS_LINK if kind == FILEXFER_TYPE_SYMLINK else NOT_A_FILE)

    async def _guess_type(self, path: str) -> int:
        """Guesses whether a path is a file or a folder, by trying to list it.

        Only a folder can be listed, but some servers list a file as empty.
        """
        try:
            is_empty = not await self._listing(path)
        except Refused:
            return FILEXFER_TYPE_REGULAR
        return FILEXFER_TYPE_UNKNOWN if is_empty else FILEXFER_TYPE_DIRECTORY

    async def real_folder(self, folder: str, /) -> str:
        with suppress(Refused):
            return os.fsdecode(await self._call(self._client.realpath(os.fsencode(folder))))
        return folder

    async def size(self, path: str, /) -> int | None:
        try:
            size = (await self._ask(self._client.lstat, path)).size
        except Missing:
            return None
        return UNKNOWN_SIZE if size is None else size

    async def download(self, path: str, sink: Sink, /) -> None:
        """Gives the content of a file to `sink`, in chunks that grow.

        It begins with one request, so that a small file causes few requests behind its end.
        """
        is_whole = False
        try:
            async with self._open(path, "rb") as file:
                offset = 0
                count = min(file.read_len or _FIRST_READ_BYTES, CHUNK_BYTES)
                while not is_whole:
                    if chunk := await self._read(file, offset, count):
                        await sink(chunk)
                    is_whole = len(chunk) < count
                    offset, count = offset + count, min(8 * count, CHUNK_BYTES)
        except ConnectionError:
            if not is_whole:  # otherwise only the closing has failed, at which some servers delete the file
                raise

    async def _read(self, file: Any, offset: int, count: int) -> bytes:
        """Reads `count` bytes of an open file from `offset` on.

        Returns fewer bytes only at the end of the file. Some servers refuse a request behind the end; then the reported
        size is the only sign of it.
        """
        try:
            return await self._call(_read_range(file, offset, count))
        except Refused as error:
            with suppress(Refused):
                size = (await self._call(file.stat())).size
                if size and offset <= size < offset + count:
                    return await self._call(_read_range(file, offset, size - offset))
            raise error

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        if self._mode is not None and not self._mode & stat.S_IWUSR:
            with suppress(Refused):  # an earlier attempt may have left a file that cannot be written
                await self._turns.ask(partial(self._set_mode, path, self._mode | stat.S_IWUSR))
        async with self._open(path, "r+b" if offset else "wb", permissions=self._mode) as file:
            if self._mode is not None:
                await self._set_mode_or_remove(path, self._mode)
            async for chunk in chunks:
                await self._call(file.write(chunk, offset))
                offset += len(chunk)
            await self._call(_if_supported(file.fsync()))

    async def rename(self, path: str, new_path: str, /) -> None:
        await self._ask(self._client.rename, path, new_path)

    async def replace(self, path: str, new_path: str, /) -> None:
        if not await self._ask(lambda old, new: _if_supported(self._client.posix_rename(old, new)), path, new_path):
            if await self.size(new_path) is not None:
                await self.remove(new_path)
            await self.rename(path, new_path)

    async def remove(self, path: str, /) -> None:
        await self._ask(self._client.remove, path)

    async def make_folder(self, path: str, /) -> None:
        if await self.size(path) is not None:
            return
        if self._mode is not None and dirname(path) != path:
            await self.make_folder(dirname(path))
        await self._ask(partial(self._client.makedirs, exist_ok=True), path)
        if self._mode is not None:
            created = await self._ask(self._client.stat, path)
            await self._turns.ask(partial(self._set_mode, path, folder_mode(self._mode, created.permissions or 0)))

    async def _set_mode(self, path: str, mode: int) -> None:
        """Sets the permissions of a file or folder. Raises Refused.

        This needs a request of its own, because the server applies its umask when it creates a file or folder.
        """
        try:
            await self._call(self._client.chmod(os.fsencode(path), mode))
        except Refused as error:
            raise error.within("its mode cannot be set", "If the server allows none, leave mode out") from error

    async def _set_mode_or_remove(self, path: str, mode: int) -> None:
        """Sets the permissions of a new file, and removes the file if the server refuses that.

        An empty file would be in the way of the next attempt.
        """
        try:
            await self._set_mode(path, mode)
        except Refused:
            with suppress(Refused):
                await self._call(self._client.remove(os.fsencode(path)))  # the open file has the turn
            raise

    async def ping(self) -> None:
        await self._call(self._client.realpath(b"."))

    async def reset(self) -> None:
        """Does nothing: the protocol has no working folder, and each operation closes its file."""

    async def aclose(self) -> None:
        self._connection.abort()
        await self._connection.wait_closed()

    @asynccontextmanager
    async def _open(self, path: str, mode: str, permissions: int | None = None) -> AsyncIterator[Any]:
        """Opens a file for the block.

        The file is not closed after a fault of the connection, because that would wait for the server again.
        """
        attrs = asyncssh.SFTPAttrs(permissions=permissions)

        async def open_file() -> Any:
            return await self._call(self._client.open(os.fsencode(path), mode, attrs, encoding=None))

        async with self._turns.beginning_with(open_file) as file:
            try:
                yield file
            except Refused:
                with suppress(Refused):
                    await self._call(file.close())
                raise
            await self._call(file.close())

    async def _ask[T](self, request: Callable[..., Awaitable[T]], *paths: str) -> T:
        """Makes a request about these paths as an operation of its own. Raises like `_call`."""
        return await self._turns.ask(lambda: self._call(request(*map(os.fsencode, paths))))

    async def _call[T](self, request: Awaitable[T]) -> T:
        """Awaits a request within the time limit. Raises Refused for a refusal, and OSError for a broken connection."""
        try:
            return await within(self._seconds, request)
        except asyncssh.Error as error:
            if isinstance(error, asyncssh.SFTPError) and not isinstance(error, _CONNECTION_ERRORS):
                raise to_refusal(error) from error
            raise ConnectionError(error.reason[:200]) from error


def to_refusal(error: asyncssh.SFTPError) -> Refused:
    """Returns the refusal for a status of the server. Any other text than its usual name is the server's own words."""
    name = _STATUS_NAMES.get(error.code, f"status {error.code}")
    is_usual = error.reason.lower() == name
    kind = Missing if isinstance(error, asyncssh.SFTPNoSuchFile | asyncssh.SFTPNoSuchPath) else Refused
    return kind(error.reason[:200], summary=error.reason if is_usual else name)


async def _read_range(file: Any, offset: int, count: int) -> bytes:
    """Reads a range of a file with parallel requests. Raises Refused for a gap between two answers.

    `file.read` would fill such a gap with zeros.
    """
    content = bytearray()
    for start, piece in sorted([answer async for answer in await file.read_parallel(count, offset) if answer[1]]):
        if start != offset + len(content):
            raise Refused(f"the server sends no bytes at offset {offset + len(content)}, but later ones")
        content += piece
    return bytes(content)


async def _if_supported(request: Awaitable[None]) -> bool:
    """Awaits a request that needs an SFTP extension. Returns False if the server does not have it."""
    try:
        await request
    except asyncssh.SFTPOpUnsupported:
        return False
    return True


class _HostKeyCheck(asyncssh.SSHClient):
    """Accepts the pinned keys only, and adds any other key to `unknown`."""

    def __init__(self, pinned: frozenset[str], unknown: list[asyncssh.SSHKey]) -> None:
        self._pinned = pinned
        self._unknown = unknown

    def validate_host_public_key(self, host: str, addr: str, port: int, key: asyncssh.SSHKey) -> bool:
        if key.get_fingerprint() not in self._pinned:
            self._unknown.append(key)
        return key.get_fingerprint() in self._pinned


async def log_in(options: SftpOptions, context: Context) -> Login:
    """Connects to an SFTP server, and returns the session after the login. Raises Unavailable or Unauthorized."""
    address = address_of(options)
    password = read_secret(options.password, context)
    key = read_secret(options.key, context)
    keys = None if key is None else await context.thread(_read_key, key, read_secret(options.passphrase, context))
    try:
        async with asyncio.timeout(options.connect):
            connection = await _connect(address, pinned_fingerprints(options), password, keys, legacy=options.legacy)
            try:
                keep_alive(connection.get_extra_info("socket"))
                client = await connection.start_sftp_client()
                home = os.fsdecode(await client.realpath(b"."))
            except BaseException:
                connection.abort()
                raise
    except asyncssh.PermissionDenied as error:
        raise Unauthorized(f'{address.server} refuses the login of "{address.user}"') from error
    except asyncssh.Error as error:
        text = f"no SFTP with {address.server}: {describe(error)[:200]}"
        if isinstance(error, asyncssh.KeyExchangeFailed) and not options.legacy:
            hint = "If the server has only old algorithms, write legacy = true"
            raise Unavailable(f"{text}. {hint}", code="D413") from error
        raise Unavailable(text) from error
    except OSError as error:
        raise unreachable(error, address.server, options.connect, host=address.host) from error
    return SftpSession(connection, client, home, float(options.answer_timeout))


def check_key(key: Secret, passphrase: Secret | None, context: Context) -> None:
    """Raises Unauthorized if the key cannot be used. A key whose passphrase is missing here cannot be judged."""
    with suppress(SecretMissing):
        _read_key(context.secret(key), None if passphrase is None else context.secret(passphrase))


@lru_cache(maxsize=16)  # checking a private key is slow, and many partners may have the same
def _read_key(text: str, passphrase: str | None) -> list[asyncssh.SSHKey]:
    try:
        return [asyncssh.import_private_key(read_pem(text).key, passphrase)]
    except ValueError as error:
        reason = f"the secret of key is not a private key that can be used (OpenSSH or PEM format): {error}"
        raise Unauthorized(reason, code="D432") from None


async def _connect(
    address: Address, pinned: frozenset[str], password: str | None, keys: list[asyncssh.SSHKey] | None, *, legacy: bool
) -> asyncssh.SSHClientConnection:
    """Opens an SSH connection to a server with a pinned host key. Raises Unavailable if it has no such key.

    A server has one host key of each type and presents one of them, so after an unknown key the other types are asked
    for. Nothing of the user's own SSH configuration is used.
    """
    unknown: list[asyncssh.SSHKey] = []
    algorithms = list(dict.fromkeys([*get_default_public_key_algs(), *(_LEGACY_KEYS if legacy else ())]))
    while algorithms:
        try:
            return await asyncssh.connect(
                address.host,
                address.port,
                username=address.user,
                password=password,
                client_keys=keys,
                client_factory=lambda: _HostKeyCheck(pinned, unknown),
                known_hosts=([], [], []),
                server_host_key_algs=[name.decode() for name in algorithms],
                config=None,
                agent_path=None,
                gss_host=None,
                x509_trusted_certs=None,
                **(_LEGACY_ALGORITHMS if legacy else {}),
            )
        except asyncssh.HostKeyNotVerifiable, asyncssh.KeyExchangeFailed, asyncssh.ConnectionLost, ConnectionError:
            if not unknown:
                raise
            others = [name for name in algorithms if name not in unknown[-1].sig_algorithms]
            algorithms = others if others != algorithms else []
    raise Unavailable(
        f"the host key of {address.server} is not known. If the owner of the server confirms it, "
        f"change host_key to {unknown[0].get_fingerprint()}",
        code="D474",
    )
