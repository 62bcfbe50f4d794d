"""A server of SMB 2.1 on the loopback that takes any login, for `esb plugin check`. The layouts are those of [MS-SMB2]
and [MS-NLMP], section 2.2."""

import asyncio
import hmac
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from struct import pack, unpack_from
from typing import Any, Final

from esb import Move, serve_streams

_HEADER: Final = "<4sHHIHHIIQIIQ16x"
_MORE_PROCESSING = 0xC0000016
_NO_MORE_FILES = 0x80000006
_END_OF_FILE = 0xC0000011
_NOT_FOUND = 0xC0000034
_IN_USE = 0xC0000043
_NOT_SUPPORTED: Final = 0xC00000BB
_RENAME = 10
_DELETE = 13
_OPEN_IF = 3
_CHALLENGE: Final = pack("<8sIHHII16xHHI8x4x", b"NTLMSSP", 2, 0, 0, 56, 0xA2888205, 4, 4, 56)
_MAX_BYTES: Final = 65_536


class Status(Exception):
    """Makes the mock SMB server answer the current request with the status code in its argument."""


class Unanswered(Exception):
    """Ends a request without a response."""


class PeerConnection:
    """The server's side of one SMB connection.

    The method for each command gets a whole request, and returns the body of its response.
    """

    def __init__(self, root: Path, on_rename: Callable[[Path], Move], nt_hash: bytes) -> None:
        self._nt_hash = nt_hash
        self._session_key = b""
        self._root = root
        self._on_rename = on_rename
        self._open: dict[bytes, Path] = {}
        self._listed: set[bytes] = set()
        self._numbers = count(1)

    def respond(self, request: bytes) -> bytes:
        _, _, charge, _, command, credits, _, _, number, _, _, _ = unpack_from(_HEADER, request)
        commands = {
            0: self._negotiate,
            1: self._log_in,
            3: self._connect,
            5: self._create,
            6: self._close,
            7: self._flush,
            8: self._read,
            9: self._write,
            14: self._list,
            17: self._set,
        }
        try:
            body = commands.get(command, self._refuse)(request)
            status = _MORE_PROCESSING if body.endswith(_CHALLENGE) and command == 1 else 0
        except (Status, FileNotFoundError) as error:
            status = error.args[0] if isinstance(error, Status) else _NOT_FOUND
            body = pack("<H7x", 9)
        flags = 9 if self._session_key else 1  # a response, and signed
        head = pack(_HEADER, b"\xfeSMB", 64, charge, status, command, credits or 1, flags, 0, number, 0, 1, 1)
        return head[:48] + hmac.digest(self._session_key, head + body, "sha256")[:16] + body

    def _refuse(self, request: bytes) -> bytes:
        raise Status(_NOT_SUPPORTED)

    def _negotiate(self, request: bytes) -> bytes:
        sizes = (_MAX_BYTES,) * 3
        return pack("<4H16x4I16xHHI", 65, 1, 0x210, 0, 0, *sizes, 128, 0, 0)

    def _log_in(self, request: bytes) -> bytes:
        token = request[request.index(b"NTLMSSP") :]
        if token[8] == 1:
            return pack("<4H", 9, 0, 72, len(_CHALLENGE)) + _CHALLENGE
        places = (unpack_from("<H2xI", token, at) for at in (20, 28, 36))
        proof, domain, user = (token[offset : offset + length] for length, offset in places)
        self._session_key = hmac.digest(hmac.digest(self._nt_hash, user.upper() + domain, "md5"), proof[:16], "md5")
        return pack("<4H", 9, 0, 72, 0)

    def _connect(self, request: bytes) -> bytes:
        return pack("<HB9xI", 16, 1, 0x1F01FF)

    def _create(self, request: bytes) -> bytes:
        disposition, options, offset, length = unpack_from("<IIHH", request, 100)
        path = self._path(request[offset : offset + length])
        if disposition == _OPEN_IF and not path.exists():
            path.mkdir() if options & 1 else path.touch()
        size = path.stat().st_size
        handle = next(self._numbers).to_bytes(16)
        self._open[handle] = path
        return pack("<H2xI40xQI4x16s8x", 89, 1, size, 0x80, handle)

    def _close(self, request: bytes) -> bytes:
        del self._open[request[72:88]]
        return pack("<H58x", 60)

    def _flush(self, request: bytes) -> bytes:
        return pack("<H2x", 4)

    def _read(self, request: bytes) -> bytes:
        length, offset, handle = unpack_from("<IQ16s", request, 68)
        if not (chunk := self._open[handle].read_bytes()[offset : offset + length]):
            raise Status(_END_OF_FILE)
        return pack("<HBxI8x", 17, 80, len(chunk)) + chunk

    def _write(self, request: bytes) -> bytes:
        start, length, offset, handle = unpack_from("<HIQ16s", request, 66)
        with self._open[handle].open("r+b") as file:
            file.seek(offset)
            return pack("<H2xI8x", 17, file.write(request[start : start + length]))

    def _list(self, request: bytes) -> bytes:
        handle = request[72:88]
        paths = [] if handle in self._listed else list(self._open[handle].iterdir())
        if not paths:
            raise Status(_NO_MORE_FILES)
        self._listed.add(handle)
        entries = b"".join(_entry(path, path is paths[-1]) for path in paths)
        return pack("<HHI", 9, 72, len(entries)) + entries

    def _set(self, request: bytes) -> bytes:
        kind, length, offset, handle = unpack_from("<BIH6x16s", request, 67)
        path = self._open[handle]
        if kind == _RENAME:
            self._rename(path, self._path(request[offset + 20 : offset + length]))
        elif kind == _DELETE:
            path.unlink()
        else:
            path.write_bytes(b"")
        return pack("<H", 2)

    def _rename(self, path: Path, new_path: Path) -> None:
        move = self._on_rename(path)
        if move != "yes":
            raise {"later": Status(_IN_USE), "close": ConnectionAbortedError()}.get(move, Unanswered())
        path.rename(new_path)

    def _path(self, name: bytes) -> Path:
        return self._root.joinpath(*(part for part in name.decode("utf-16-le").strip("\0").split("\\") if part != ".."))


def _entry(path: Path, is_last: bool) -> bytes:
    state = path.stat()
    name = path.name.encode("utf-16-le")
    padded = name + bytes(-(68 + len(name)) % 8)
    written = state.st_mtime_ns // 100 + 116_444_736_000_000_000
    attributes = 0x10 if path.is_dir() else 0x80
    return (
        pack("<I20xQ8xQ8xII4x", 0 if is_last else 68 + len(padded), written, state.st_size, attributes, len(name))
        + padded
    )


@asynccontextmanager
async def serve(root: Path, on_rename: Callable[[Path], Move], nt_hash: bytes) -> AsyncIterator[Mapping[str, Any]]:
    """Serves `root` over SMB, and yields the options that lead to it. `on_rename` decides how a rename is answered."""

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = PeerConnection(root, on_rename, nt_hash)
        while True:
            request = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
            with suppress(Unanswered):
                response = connection.respond(request)
                writer.write(len(response).to_bytes(4) + response)

    async with serve_streams(talk) as address:
        yield {"smb": f"smb://{address}/share", "encrypt": False}
