"""A session of SMB 2 or 3. Its library blocks, so each session has a thread."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from esb_plugins.adapters.remote_files.address import Address
from esb_plugins.adapters.remote_files.options import SmbOptions, address_of
from esb_plugins.adapters.remote_files.session import (
    Entry,
    InUse,
    Login,
    Missing,
    Refused,
    Sink,
    check_count,
    read_secret,
    within,
)
from esb_plugins.adapters.remote_files.smb_share import NoEncryption, SmbShare
from smbprotocol.exceptions import SMBResponseException

from esb import Context, DeliveryError, EsbError, Unauthorized, Unavailable, describe, unreachable

CLOSE_TIMEOUT_S: Final = 1.0

_MISSING: Final = {0xC000000F: "no such file", 0xC0000034: "no such file or folder", 0xC000003A: "no such folder"}
_IN_USE: Final = {
    0xC0000043: "another program has it open",
    0xC0000054: "another program has locked a part of it",
    0xC0000056: "it is deleted, but another program still has it open",
}
_REFUSED: Final = {
    0xC0000022: "access is denied",
    0xC0000033: "the server does not allow this name",
    0xC0000035: "the name is in use",
    0xC0000044: "the quota is used up",
    0xC000007F: "the disk is full",
    0xC00000BA: "it is a folder",
    0xC00000CC: "there is no such share",
    0xC0000103: "it is not a folder",
    0xC0000121: "it is read-only",
    0xC0000257: "it lies behind a DFS link. Write the URL of the server and the share that the link leads to",
}
_LOGIN_REFUSED: Final = {
    0xC0000064: "", 0xC000006A: "", 0xC000006D: "", 0xC000006E: ": the account is restricted",
    0xC000006F: ": not at this hour", 0xC0000070: ": not from this machine", 0xC0000071: ": the password has expired",
    0xC0000072: ": the account is disabled", 0xC0000193: ": the account has expired",
    0xC0000224: ": the password must be changed", 0xC0000234: ": the account is locked",
    0xC0000418: ": NTLM is switched off",
}  # fmt: skip
_SESSION_ENDED: Final = {0xC0000008, 0xC00000C9, 0xC0000128, 0xC0000203, 0xC000035C}
"""The server has closed the file, the share or the session."""


class SmbSession:
    """A `Session` on an SMB share, which runs the blocking calls in a thread of its own.

    The thread belongs to no executor, because an executor's threads keep the process from ending.
    """

    def __init__(self, address: Address, timeout_s: float) -> None:
        self.home = f"/{address.share}"
        self._share = SmbShare(address)
        self._timeout_s = timeout_s
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._work, name="esb-smb", daemon=True)
        self._thread.start()

    async def log_in(self, password: str, encrypt: bool, seconds: float) -> None:
        """Logs in and connects to the share. Raises the errors of the library, NoEncryption and TimeoutError."""
        await within(seconds, self._in_thread(self._share.log_in, password, encrypt, seconds))

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        found: list[Entry] = []
        async with self._opened(self._share.open_folder, folder) as opened:
            while (more := await self._call(self._share.next_entries, opened)) is not None:
                found += more
                check_count(len(found))
        return found

    async def real_folder(self, folder: str, /) -> str:
        return folder.lower()

    async def size(self, path: str, /) -> int | None:
        with suppress(Missing):
            return await self._call(self._share.size, path)
        return None

    async def download(self, path: str, sink: Sink, /) -> None:
        offset = 0
        async with self._opened(self._share.open_to_read, path) as file:
            while chunk := await self._call(self._share.read, file, offset):
                offset += len(chunk)
                await sink(chunk)

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        async with self._opened(self._share.open_to_write, path, not offset) as file:
            async for chunk in chunks:
                await self._call(self._share.write, file, chunk, offset)
                offset += len(chunk)
            await self._call(self._share.sync_and_close, file)

    async def rename(self, path: str, new_path: str, /) -> None:
        await self._call(self._share.rename, path, new_path, False)

    async def replace(self, path: str, new_path: str, /) -> None:
        with suppress(Missing):  # Samba would replace a file that is open
            await self._call(self._share.check_unused, new_path)
        await self._call(self._share.rename, path, new_path, True)

    async def remove(self, path: str, /) -> None:
        await self._call(self._share.remove, path)

    async def make_folder(self, path: str, /) -> None:
        try:
            await self._call(self._share.make_folder, path)
        except Missing:
            if path.count("/") <= 2:
                raise
            await self.make_folder(path.rpartition("/")[0])
            await self._call(self._share.make_folder, path)

    async def ping(self) -> None:
        """Checks that the session is alive by opening the share. A server answers an echo also after it has ended the
        session.
        """
        with suppress(Refused):
            await self.size(self.home)

    async def reset(self) -> None:
        """Does nothing: the protocol has no working folder, and each operation closes its file."""

    async def aclose(self) -> None:
        self._calls.put(None)
        closed: Future[None] = Future()
        threading.Thread(target=_settle, args=(closed, self._disconnect), name="esb-smb", daemon=True).start()
        with suppress(TimeoutError):
            await within(CLOSE_TIMEOUT_S, asyncio.shield(asyncio.wrap_future(closed)))

    def _disconnect(self) -> None:
        self._share.disconnect()
        self._thread.join()

    @asynccontextmanager
    async def _opened(self, open_file: Callable[..., Any], *arguments: Any) -> AsyncIterator[Any]:
        """Opens a file or folder for the block, and closes it after success, Refused or an EsbError.

        After any other error the session is closed, and the file with it.
        """
        file = await self._call(open_file, *arguments)
        try:
            yield file
        except Refused, EsbError:
            await self._call(file.close)
            raise
        if file.connected:
            await self._call(file.close)

    async def _call[T](self, call: Callable[..., T], *arguments: Any) -> T:
        """Runs a blocking call in the session's thread, within the time limit. Raises Refused or OSError."""
        try:
            return await within(self._timeout_s, self._in_thread(call, *arguments))
        except SMBResponseException as error:
            raise _error_of(error.status) from error
        except OSError:
            raise
        except Exception as error:  # the library raises whatever has ended its receiving thread
            raise ConnectionError(f"the connection has failed: {describe(error)[:200]}") from error

    def _in_thread[T](self, call: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        result: Future[T] = Future()
        self._calls.put(partial(_settle, result, partial(call, *arguments)))
        return asyncio.wrap_future(result)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()


def _settle[T](result: Future[T], call: Callable[[], T]) -> None:
    """Runs a call, and puts its result or error into the future, unless the future was cancelled."""
    if result.set_running_or_notify_cancel():
        try:
            result.set_result(call())
        except Exception as error:
            result.set_exception(error)


def _error_of(status: int) -> Exception:
    """Returns the exception for an SMB status code."""
    if status in _SESSION_ENDED:
        return ConnectionResetError(f"the server has ended the session (status 0x{status:08X})")
    if status in _MISSING:
        return Missing(_MISSING[status])
    if status in _IN_USE:
        return InUse(_IN_USE[status])
    return Refused(_REFUSED.get(status, f"the server answers with the status 0x{status:08X}"))


async def log_in(options: SmbOptions, context: Context) -> Login:
    """Connects to an SMB share, and returns the session after the login. Raises Unavailable or Unauthorized."""
    address = address_of(options)
    password = read_secret(options.password, context) or ""
    session = SmbSession(address, float(options.answer_timeout))
    try:
        await session.log_in(password, options.encrypt, float(options.connect))
    except BaseException as error:
        await session.aclose()
        if isinstance(error, Exception):
            raise _login_error(error, address, float(options.connect)) from error
        raise
    return session


def _login_error(error: Exception, address: Address, seconds: float) -> DeliveryError:
    cause = error.__cause__ if isinstance(error, ValueError) else error
    if isinstance(cause, OSError):
        return unreachable(cause, address.server, seconds, host=address.host)
    if isinstance(error, NoEncryption):
        return Unavailable(f"{address.server} cannot encrypt. Allow SMB 3 there, or write encrypt = false", code="D413")
    refusal = f'{address.server} refuses the login of "{address.user}"'
    if not isinstance(error, SMBResponseException):
        if "guest" in str(error):
            return Unauthorized(f"{refusal}: it knows the user only as a guest")
        return Unavailable(f"no SMB 2 or 3 with {address.server}: {describe(error)[:200]}")
    if error.status in _LOGIN_REFUSED:
        return Unauthorized(refusal + _LOGIN_REFUSED[error.status])
    return Unavailable(f'the share "{address.share}" of {address.server} cannot be used: {_error_of(error.status)}')
