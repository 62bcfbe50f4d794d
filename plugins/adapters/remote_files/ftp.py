"""A `Session` over FTP, with or without TLS. aioftp holds the control connection."""

import asyncio
import os
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from posixpath import basename, dirname, join
from typing import Any, Final

import aioftp
from aioftp.common import Code, SSLSessionBoundContext
from esb_plugins.adapters.remote_files import ftp_listing
from esb_plugins.adapters.remote_files.address import Address
from esb_plugins.adapters.remote_files.options import FtpOptions, address_of, is_implicit
from esb_plugins.adapters.remote_files.session import (
    CHUNK_BYTES,
    UNKNOWN_SIZE,
    Entry,
    Login,
    Refused,
    Sink,
    check_count,
    inside,
    read_secret,
    within,
)
from esb_plugins.file_kit.file_names import as_patterns
from esb_plugins.file_kit.large_listings import process_listing, share_loop
from msgspec.structs import replace

from esb import Context, SentSecrets, Tls, Unauthorized, Unavailable, keep_alive, one_line, unreachable

MAX_REPLY_LINES: Final = 1000
MAX_LINE_BYTES: Final = 4096
WIRE_ENCODING: Final = "latin-1"
"""Keeps any bytes, so that a name in another encoding than UTF-8 finds its file again."""
_EMPTY: Final = re.compile(
    r"\bno (?:files?|data ?sets?|members?|objects?|entries)\b|\b(?:files?|objects?) not found|\bis empty", re.IGNORECASE
)
_DENIED: Final = re.compile(r"denied|permission|not (?:allowed|authori[sz]ed)|no access", re.IGNORECASE)
_NO_SIZE: Final = re.compile(rf"{_DENIED.pattern}|not (?:supported|implemented)| mode\b", re.IGNORECASE)
"""In a refusal of SIZE that does not mean that the file is missing."""
_FAILED: Final = re.compile(r"failed to|unable to|could not|cannot (?:open|read)| denied|truncated", re.IGNORECASE)
"""In the positive reply that ends a listing. vsftpd answers so when it cannot open the folder."""
_NATIVE_ROOT: Final = re.compile(r"/('[^/]+'|[^/]+:\[[^/]+\])(?:/|$)")
"""The beginning of a path among the data sets of z/OS, or on OpenVMS. These systems take no paths with slashes."""
_LINE_END: Final = re.compile(rb"\r?\n")


class NegativeReply(Refused):
    """An FTP reply with an error code, 4xx or 5xx."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(f"{code} {one_line(text, 200)}", summary=code)
        self.code = code

    @property
    def is_unknown_command(self) -> bool:
        return self.code.startswith("50")

    @property
    def is_temporary(self) -> bool:
        return self.code.startswith("4")

    @property
    def is_empty_folder(self) -> bool:
        """Whether this refusal of a listing only means that there are no files."""
        return self.code in ("450", "550") and bool(_EMPTY.search(str(self))) and not _DENIED.search(str(self))


class _Client(aioftp.Client):
    """An aioftp client that refuses a reply with too many lines."""

    _lines = 0

    async def parse_response(self) -> tuple[Code, list[str]]:
        self._lines = 0
        return await super().parse_response()

    async def parse_line(self) -> tuple[Code, str]:
        self._lines += 1
        if self._lines > MAX_REPLY_LINES:
            raise ValueError(f"more than {MAX_REPLY_LINES} lines")
        return await super().parse_line()


class FtpSession:
    """A `Session` on an FTP or FTPS server.

    Transfers are passive. Data connections go to the host of the control connection, whatever address the server names.
    `server_name` is the name that its certificate must have.
    """

    def __init__(self, client: aioftp.Client, server_name: str, options: FtpOptions) -> None:
        self.home = "/"
        self._client = client
        self._server_name = server_name
        self._options = options
        self._seconds = float(options.answer_timeout)
        self._type = "TYPE A" if options.ascii else "TYPE I"
        self._unknown_commands: set[str] = set()
        self._last_reply = ""
        self._here = "./"
        self._has_left_home = False

    async def start(self, address: Address, password: str, explicit_tls: ssl.SSLContext | None) -> None:
        """Connects and logs in. Raises Unauthorized, Unavailable for a server without TLS, Refused and OSError."""
        await self._call(self._client.connect(address.host, address.port))
        keep_alive(self._client.stream.writer.get_extra_info("socket"))  # it is silent during a long transfer
        if explicit_tls is not None:
            try:
                await self._command("AUTH TLS", "234")
            except NegativeReply as error:
                raise Unavailable(f"no TLS with {address.server}: {error}", code="D413") from error
            await self._client.stream.writer.start_tls(explicit_tls, server_hostname=self._server_name)
        try:
            await self._call(self._client.login(_to_wire(address.user), _to_wire(password)))
        except Refused as error:
            if isinstance(error, NegativeReply) and error.is_temporary:
                raise
            reason = SentSecrets(password).hide(str(error))
            raise Unauthorized(f'{address.server} refuses the login of "{address.user}": {reason}') from None
        if address.scheme == "ftps":
            await self._command("PBSZ 0")
            await self._command("PROT P")
        with suppress(NegativeReply):
            await self._command("OPTS UTF8 ON")
        await self._command(self._type)
        for command in as_patterns(self._options.site):
            await self._command(f"SITE {command}")
        self.home = await self._present_folder()

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        await self._enter(folder)  # as an argument of LIST the name would be read as a pattern
        is_native = _is_native(folder)
        self._here = "" if is_native else "./"
        if is_native:
            await self._command("TYPE A")  # in binary mode the listing may come in EBCDIC
        try:
            listed = await self._list(is_dated)
        except Refused:
            if is_native:
                await self._command(self._type)
            raise
        if is_native:
            await self._command(self._type)
        found = await process_listing(len(listed), inside, folder, listed)
        return await process_listing(len(found), _without_sizes, found) if self._options.ascii else found

    async def real_folder(self, folder: str, /) -> str:
        """Enters a folder, and returns the path that the server reports for it, usually without links.

        Returns `folder` itself if the server refuses.
        """
        with suppress(Refused):
            await self._enter(folder)
            return await self._present_folder()
        return folder

    async def _present_folder(self) -> str:
        return join("/", str(self._client.parse_directory_response(await self._command("PWD"))))

    async def size(self, path: str, /) -> int | None:
        if _is_native(path):
            return await self._listed_size(path)
        try:
            reply = await self._command(f"SIZE {path}")
        except NegativeReply as error:
            if error.code == "550":
                with suppress(Refused):
                    return await self._listed_size(path) if _NO_SIZE.search(str(error)) else None
                return None
            if not error.is_unknown_command:
                raise
            return await self._listed_size(path)
        if not reply.isdecimal():
            raise Refused(f"the reply to SIZE is no number: {reply[:100]!r}")
        return UNKNOWN_SIZE if self._options.ascii else int(reply)

    async def download(self, path: str, sink: Sink, /) -> None:
        async with self._transfer(f"RETR {await self._argument(path)}") as (reader, _):
            while chunk := await self._call(reader.read(CHUNK_BYTES)):
                await sink(chunk)

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        async with self._transfer(f"STOR {await self._argument(path)}", offset) as (_, writer):
            try:
                if self._options.ascii:
                    chunks = _with_crlf(chunks)
                async for chunk in chunks:
                    writer.write(chunk)
                    await self._call(writer.drain())
                writer.close()
                await self._call(writer.wait_closed())
            except ConnectionError:
                await self._command(None)  # the reply has the reason, such as a full disk
                raise

    async def rename(self, path: str, new_path: str, /) -> None:
        await self._command(f"RNTO {await self._begin_rename(path, new_path)}")

    async def replace(self, path: str, new_path: str, /) -> None:
        argument = await self._begin_rename(path, new_path)
        try:
            await self._command(f"RNTO {argument}")
        except NegativeReply as error:
            if not error.code.startswith("55") or await self.size(new_path) is None:
                raise
            await self.remove(new_path)
            await self.rename(path, new_path)

    async def remove(self, path: str, /) -> None:
        await self._command(f"DELE {await self._argument(path)}")

    async def make_folder(self, path: str, /) -> None:
        if path == dirname(path) or await self._is_folder(path):
            return
        await self.make_folder(dirname(path))
        try:
            await self._command(f"MKD {await self._argument(path)}")
        except NegativeReply:
            if not await self._is_folder(path):  # another session may have been faster
                raise

    async def ping(self) -> None:
        await self._command("NOOP")

    async def reset(self) -> None:
        self._unknown_commands.discard("MLSD")  # a server may refuse it for one folder only
        if self._has_left_home:
            with suppress(NegativeReply):  # some forbid it; each operation names or enters its own folder
                await self._enter(self.home)
            self._has_left_home = False

    async def aclose(self) -> None:
        with suppress(OSError):
            writer = self._client.stream.writer
            if not writer.is_closing():
                writer.write(b"QUIT\r\n")
            await _abort(writer)

    async def _enter(self, folder: str) -> None:
        self._has_left_home = True
        steps = filter(None, folder.split("/")) if _is_native(folder) else (folder,)
        for step in steps:
            await self._command(f"CWD {step}")

    async def _argument(self, path: str) -> str:
        """Returns the text that names a file in a command.

        On z/OS and OpenVMS it enters the file's folder, and returns only the name.
        """
        if not _is_native(dirname(path)):
            return path
        await self._enter(dirname(path))
        return basename(path)

    async def _begin_rename(self, path: str, new_path: str) -> str:
        """Sends RNFR for a file, and returns the argument for the RNTO that must follow."""
        if _is_native(path) and dirname(path) != dirname(new_path):
            raise Refused("on this system files cannot be moved to another folder")
        await self._command(f"RNFR {await self._argument(path)}", "350")
        return basename(new_path) if _is_native(path) else new_path

    async def _list(self, is_dated: Callable[[str], bool]) -> list[Entry]:
        """The entries of the current folder."""
        if (facts := await self._if_known("MLSD", self._lines)) is not None:
            lines, problems = facts
            return await process_listing(len(lines), ftp_listing.parse_fact_lines, lines) + problems
        lines, problems = await self._lines("LIST")
        listed, unknown = await process_listing(len(lines), ftp_listing.parse_listing, lines, datetime.now(UTC))
        if unknown:
            listed += await self._list_names(listed, unknown)
        dated = []
        for entry in listed:
            needs_time = not entry.is_folder and not entry.problem and is_dated(entry.name)
            dated.append(await self._with_exact_time(entry) if needs_time else entry)
            await share_loop(len(dated))
        return dated + problems

    async def _list_names(self, listed: list[Entry], unknown: list[str]) -> list[Entry]:
        """The entries behind the lines of an unknown format, by NLST and SIZE. A line that has none of these names
        remains as a problem."""
        try:
            lines, problems = await self._lines("NLST")
        except Refused:
            lines = []
            problems = []
        known = {entry.name for entry in listed}
        names = [name for name in dict.fromkeys(line.removeprefix("./") for line in lines) if name not in known]
        found = [await self._entry_by_name(name) for name in names]
        return found + await process_listing(len(unknown), ftp_listing.unexplained, unknown, names) + problems

    async def _entry_by_name(self, name: str) -> Entry:
        """Builds the entry for a name in the current folder with the command SIZE.

        A name without a size is a subfolder if it can be entered.
        """
        try:
            reply = await self._command(f"SIZE {name}")
            return Entry(name, int(reply) if reply.isdecimal() else UNKNOWN_SIZE)
        except NegativeReply as error:
            if error.is_temporary:
                raise
        before = await self._command("PWD")
        try:
            await self._command(f"CWD {name}")
        except NegativeReply:
            return Entry(name, UNKNOWN_SIZE)
        if await self._command("PWD") == before:  # some servers confirm every CWD
            return Entry(name, UNKNOWN_SIZE)
        await self._command(f"CWD {self._client.parse_directory_response(before)}")
        return Entry(name, is_folder=True)

    async def _with_exact_time(self, entry: Entry) -> Entry:
        """Returns the entry with its exact modification time from MDTM, if the server gives it."""
        try:
            return replace(entry, mtime=ftp_listing.parse_time(await self._command(f"MDTM {self._here}{entry.name}")))
        except Refused as error:
            if isinstance(error, NegativeReply) and error.is_temporary:
                raise  # with another time the file would count as a new one
            return entry  # the file is gone, or the server knows no MDTM

    async def _is_folder(self, path: str) -> bool:
        try:
            await self._enter(path)
        except NegativeReply:
            return False
        return True

    async def _listed_size(self, path: str) -> int | None:
        """The size of a file from the listing, for servers without the command SIZE."""
        folder, _, name = path.rpartition("/")
        entries = await self.entries(folder or "/", lambda name: False) if await self._is_folder(folder or "/") else []
        names = (name, name.upper()) if _is_native(path) else (name,)
        return next((entry.size for entry in entries if entry.name in names), None)

    async def _if_known[T](self, command: str, send: Callable[[str], Awaitable[T]]) -> T | None:
        """Sends an optional command and returns its result, or None if the server does not offer it.

        A command that the server does not know is not sent again.
        """
        try:
            return None if command in self._unknown_commands else await send(command)
        except NegativeReply as error:
            if error.is_unknown_command:
                self._unknown_commands.add(command)
            elif error.code != "550":  # vsftpd answers so to a command that its configuration forbids
                raise
            return None

    async def _lines(self, command: str) -> tuple[list[str], list[Entry]]:
        """The lines of a listing, and a problem if the server says that they are not all."""
        lines: list[str] = []
        try:
            async with self._transfer(command) as (reader, _):
                while line := await self._call(reader.readline()):
                    lines.append(os.fsdecode(line.removesuffix(b"\n").removesuffix(b"\r")))
                    check_count(len(lines))
                    await share_loop(len(lines))
                    if len(line) > MAX_LINE_BYTES:
                        raise ConnectionError(f"a line of the listing has more than {MAX_LINE_BYTES} bytes")
        except NegativeReply as error:
            if lines or not error.is_empty_folder:
                raise
            return [], []
        lines = [line for line in lines if line]
        if not _FAILED.search(self._last_reply):
            return lines, []
        if not lines:
            raise Refused(f"it cannot be listed: {self._last_reply}")
        return lines, [Entry("", problem=f"the server answers {self._last_reply}")]

    @asynccontextmanager
    async def _transfer(
        self, command: str, offset: int = 0
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """The data connection of a command. Its TLS begins after the command, because most servers answer no earlier,
        and continues the TLS session of the control connection, as many servers demand."""
        control = self._client.stream.writer
        host = control.get_extra_info("peername")[0]
        secured = control.get_extra_info("ssl_object")
        reader, writer = await self._call(asyncio.open_connection(host, await self._passive_port()))
        try:
            if offset:
                await self._command(f"REST {offset}", "350")
            await self._command(command, "1xx")
            if secured is not None:
                context = SSLSessionBoundContext(
                    ssl.PROTOCOL_TLS_CLIENT, context=secured.context, session=secured.session
                )
                await self._call(writer.start_tls(context, server_hostname=self._server_name))
            yield reader, writer
            if not writer.is_closing():
                writer.close()
            await self._command(None)
        finally:
            await _abort(writer)

    async def _passive_port(self) -> int:
        try:
            if (reply := await self._if_known("EPSV", self._command)) is not None:
                port = self._client.parse_epsv_response(reply)[1]
            else:
                port = self._client.parse_pasv_response(await self._command("PASV"))[1]
        except ValueError, IndexError:
            port = 0
        if not 0 < port < 65536:
            raise ConnectionError("the server names no port for the data connection")
        return port

    async def _command(self, command: str | None, expected: str = "2xx") -> str:
        """Sends a command, or with None only waits for a reply. Returns the last line of the reply."""
        text = command and _to_wire(command)
        waits = () if expected == "1xx" else ("1xx",)
        code, lines = await self._call(self._client.command(text, expected, waits))
        self._last_reply = one_line(f"{code} {_from_wire(' '.join(line.strip(' -') for line in lines))}", 500)
        return _from_wire(lines[-1]).strip()

    async def _call[T](self, request: Awaitable[T]) -> T:
        """Awaits a request within the time limit. Raises Refused for a refusal, and OSError for a broken connection."""
        try:
            return await within(self._seconds, request)
        except aioftp.StatusCodeError as error:
            code = str(error.received_codes[-1])
            reply = NegativeReply(code, _from_wire(" ".join(line.strip() for line in error.info)))
            if code == "421" or not code.startswith(("4", "5")):
                raise ConnectionError(f"the server answers {reply}") from None
            raise reply from None
        except aioftp.errors.InvalidCommand:
            raise Refused("FTP cannot send a text with a line break") from None
        except OSError:  # ssl has errors that are a ValueError too
            raise
        except ValueError as error:
            raise ConnectionError(f"the reply is not FTP: {error}") from error


def _without_sizes(entries: list[Entry]) -> list[Entry]:
    return [replace(entry, size=UNKNOWN_SIZE) for entry in entries]


def _is_native(path: str) -> bool:
    """Whether a path belongs to z/OS data sets or to OpenVMS, which take no paths with slashes."""
    return _NATIVE_ROOT.match(path) is not None


async def _with_crlf(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Text with the line ends that ASCII mode demands."""
    rest = b""
    async for chunk in chunks:
        text = rest + chunk
        rest = b"\r" if text.endswith(b"\r") else b""
        yield _LINE_END.sub(b"\r\n", text.removesuffix(rest))
    yield rest


async def _abort(writer: asyncio.StreamWriter) -> None:
    writer.transport.abort()
    await asyncio.sleep(0)  # the socket is closed in the next turn of the event loop


def _to_wire(text: str) -> str:
    return os.fsencode(text).decode(WIRE_ENCODING)


def _from_wire(text: str) -> str:
    return text.encode(WIRE_ENCODING).decode(errors="replace")


async def log_in(options: FtpOptions, context: Context) -> Login:
    """Connects to an FTP server, and returns the session after the login. Raises Unavailable or Unauthorized."""
    address = address_of(options)
    tls = options.tls or Tls()
    password = read_secret(options.password, context) or ""
    make_context = partial(tls.client, legacy=options.legacy)
    secure = await context.thread(make_context, context.folder) if address.scheme == "ftps" else None
    name = tls.server_name or address.host
    implicit: dict[str, Any] = {"ssl": secure, "server_hostname": name} if is_implicit(options) else {}
    session = FtpSession(_Client(encoding=WIRE_ENCODING, **implicit), name, options)
    try:
        async with asyncio.timeout(options.connect):
            await session.start(address, password, None if implicit else secure)
    except BaseException as error:
        await session.aclose()
        if isinstance(error, Refused):
            raise Unavailable(f"{address.server} answers {error}") from error
        if isinstance(error, OSError):
            raise unreachable(error, address.server, options.connect, host=address.host) from error
        raise
    return session
