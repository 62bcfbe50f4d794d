"""The target `read_file`: responds with the content of a file below a folder, and changes nothing."""

import errno
import mimetypes
import os
import stat
from base64 import b64encode
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from posixpath import dirname
from typing import Any, Final
from unicodedata import normalize

from esb_plugins.file_kit import file_names
from esb_plugins.file_kit.new_names import check_name
from msgspec import Struct

from esb import (
    Component,
    Context,
    Delivery,
    Encoding,
    OptionError,
    Reach,
    Receipt,
    Rejected,
    Reply,
    Size,
    Template,
    Unavailable,
    hook,
)

_MEDIA_TYPES: Final = mimetypes.MimeTypes()
"""Python's own list, so that the result does not depend on the files of this machine."""
_UTF_8_MARK: Final = b"\xef\xbb\xbf"
_UTF_16_MARKS: Final = (b"\xff\xfe", b"\xfe\xff")


class ReadFileOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the target `read_file`.

    `name` is the path of the file below `folder`. `newest` has patterns in its place.
    """

    folder: str
    name: Template | None = None
    newest: str | tuple[str, ...] = ()
    encoding: Encoding | None = None
    base64: bool = False
    max_size: Size = Size(10_000_000)


class FileReader:
    """Answers each delivery with the content of a file below the folder.

    A missing file gives the status 404. A missing folder raises Unavailable.
    """

    def __init__(self, options: ReadFileOptions, context: Context) -> None:
        self._options = options
        self._context = context

    async def deliver(self, delivery: Delivery) -> Receipt:
        name = delivery.values.get("name")
        if name is not None:
            for part in name.split("/"):
                check_name(part)
        wanted = name or " ".join(file_names.as_patterns(self._options.newest))
        delivery.exchange.request(f"{self._options.folder}/{wanted}")
        try:
            found: tuple[str, bytes] | None = await self._context.thread(self._read, name)
        except OSError as error:
            if error.errno in (errno.EACCES, errno.ELOOP) and name is not None:
                raise Rejected(f"{name} cannot be read: {error.strerror}", code="D501") from error
            raise Unavailable(f"{self._options.folder} cannot be read: {error.strerror}", code="D501") from error
        if found is None:
            return Receipt(note="no such file", reply=Reply(status=404, media_type=""))
        return Receipt(note=f"{len(found[1])} bytes of {found[0]}", reply=self._reply(*found))

    def _read(self, name: str | None) -> tuple[str, bytes] | None:
        """Returns the name and the content of the named file, or without `name` of the newest matching file.

        Returns None when there is no such file. Blocks.
        """
        self._context.mounts.require(self._context.folder / self._options.folder / dirname(name or ""))
        folder = (self._context.folder / self._options.folder).resolve(strict=True)
        os.scandir(folder).close()
        names = self._newest(folder) if name is None else (name, normalize("NFC", name), normalize("NFD", name))
        for spelling in dict.fromkeys(names):
            path = Path(os.path.realpath(folder / spelling))
            if not path.is_relative_to(folder):
                raise Rejected(f"{spelling} is a link that leads out of the folder", code="D501")
            try:
                return file_names.display_name(spelling), self._read_whole(path)
            except FileNotFoundError, NotADirectoryError:
                continue
        return None

    def _newest(self, folder: Path) -> list[str]:
        """Returns the name of the newest file that matches `newest`, as a list of one name or none."""
        with os.scandir(folder) as entries:
            matching = [item for item in entries if file_names.matches(item.name, self._options.newest)]
            ages = [(item.stat().st_mtime_ns, item.name) for item in matching if item.is_file()]
        return [max(ages)[1]] if ages else []

    def _read_whole(self, path: Path) -> bytes:
        """Reads a regular file of at most `max_size`. Raises Unavailable if it changes meanwhile."""
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)  # a pipe would wait for its writer
        try:
            before = os.fstat(descriptor)
            if not stat.S_ISREG(before.st_mode):
                raise Rejected(f"{path.name} is not a file", code="D501")
            if before.st_size > (limit := self._options.max_size):
                raise Rejected(f"{path.name} has more than {limit}. Raise the option max_size to read it", code="D501")
            with open(descriptor, "rb", closefd=False) as file:
                content = file.read(before.st_size + 1)
            if len(content) != before.st_size or os.fstat(descriptor).st_mtime_ns != before.st_mtime_ns:
                raise Unavailable(f"{path.name} was changed while it was read", code="D501")
            return content
        finally:
            os.close(descriptor)

    def _reply(self, name: str, content: bytes) -> Reply:
        """Builds the reply for a file, with the media type that its name and its byte order mark suggest."""
        headers = {"esb-file": name} if name.isprintable() else {}
        if self._options.base64:
            return Reply(body=b64encode(content), media_type="text/plain", headers=headers)
        media, packing = _MEDIA_TYPES.guess_type(name)
        has_mark = content.startswith((_UTF_8_MARK, *_UTF_16_MARKS))
        if packing or not media:
            media = "text/plain" if has_mark or self._options.encoding else "application/octet-stream"
        encoding = self._options.encoding
        if media.startswith("text/") and has_mark:
            is_wide = not content.startswith(_UTF_8_MARK)
            content, encoding = (content, Encoding("utf-16")) if is_wide else (content[len(_UTF_8_MARK) :], None)
        return Reply(body=content, media_type=f"{media}; charset={encoding}" if encoding else media, headers=headers)


def _check(options: ReadFileOptions) -> None:
    if (options.name is None) == (not options.newest):
        raise OptionError("name", "read_file needs either name or newest", 'write name = "{body}" or newest = "*.csv"')
    for pattern in file_names.as_patterns(options.newest):
        try:
            file_names.check_pattern(pattern)
        except ValueError as error:
            raise OptionError("newest", "this pattern can match no file", 'write for example "*.csv"') from error


@asynccontextmanager
async def _open(options: ReadFileOptions, context: Context) -> AsyncIterator[FileReader]:
    async with context.mounts.watch(context.folder / options.folder):
        yield FileReader(options, context)


async def _probe(options: ReadFileOptions, context: Context) -> str:
    await context.thread(context.mounts.require, context.folder / options.folder)
    try:
        names: list[str] = await context.thread(os.listdir, context.folder / options.folder)
    except OSError as error:
        raise Unavailable(f"{options.folder} cannot be read: {error.strerror}", code="D501") from error
    return f"{options.folder} has {len(names)} entries"


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="target",
            name="read_file",
            about="Responds with a file below a folder, for the step enrich or a waiting sender",
            options=ReadFileOptions,
            main="folder",
            open=_open,
            check=_check,
            probe=_probe,
            reach=lambda options: Reach(reads=[options.folder]),
            traits=lambda options: ["reads"],
            takes_fields=lambda options: (),
            responds=lambda options: "yes",
            trusted=True,
            idempotent="yes",
            example='[target.terms]\nread_file = "terms"\nname = "{body}.txt"',
        )
    ]
