"""The rules of all targets that write files: subfolders from values, `exists`, `compression` and `trigger`."""

import json
import re
import zlib
from collections.abc import AsyncIterator, Iterator
from functools import partial
from itertools import takewhile
from pathlib import Path
from posixpath import basename, join, split
from typing import Final, Literal, Protocol

from esb_plugins.file_kit.markers import Trigger, check_trigger
from esb_plugins.file_kit.new_names import check_name
from msgspec.structs import replace

from esb import Context, Delivery, FolderTemplate, NameTemplate, Occupied, OptionError, Rejected, Template

Compression = Literal["none", "gzip"]
Exists = Literal["error", "replace", "number", "wait"]

GZIP_WINDOW: Final = 31
_SERVER: Final = re.compile(r"smb://[^/]*/+[^/]*|\w+://[^/]*", re.IGNORECASE)
_VARIABLE_LEVEL: Final = re.compile(r"[^/{}]*[{}]")
_OPEN_BEGINNING: Final = re.compile(r"[./]*\{(?!today\}|\{).*\}.*/")


class WritingOptions(Protocol):
    """The options that every target which writes files has."""

    @property
    def name(self) -> NameTemplate: ...
    @property
    def exists(self) -> str: ...
    @property
    def compression(self) -> Compression: ...
    @property
    def trigger(self) -> str | None: ...


def fixed_folder(folder: str) -> str:
    """The path or URL up to the first level with a placeholder. All files of the target are below it."""
    below = _VARIABLE_LEVEL.search(folder, len(_server(folder))) if isinstance(folder, FolderTemplate) else None
    return folder[: below.start()] if below else str(folder)


def way_up(folder: str) -> Path:
    """Returns the leading `..` levels of a local path."""
    return Path(*takewhile(lambda level: level == "..", Path(folder).parts))


def _server(folder: str) -> str:
    """Returns the beginning of a URL that names the server, for SMB with the share; "" for a local path."""
    found = _SERVER.match(folder)
    return found[0] if found else ""


def path_pattern(folder: str, name: str) -> str:
    """Returns a pattern that matches the files which a target writes, for a `Location`.

    It is relative to the fixed folder, which is the part of the target's folder before any placeholder.
    """
    return join(folder.removeprefix(fixed_folder(folder)).replace("{source.folder}", "**"), name)


def overwritten_key(folder: str, options: WritingOptions) -> list[Template] | None:
    """Returns the templates that name the file which a delivery replaces, for `Component.overwrites`.

    Returns None unless `exists` is "replace".
    """
    if options.exists != "replace":
        return None
    return [text for text in (folder, options.name) if isinstance(text, Template)]


def waiting_order(folder: str, options: WritingOptions) -> str | None:
    """Returns the template of the file's path as the key for `Component.order_by`.

    So the deliveries that wait for one name keep their order. Returns None unless `exists` is "wait".
    """
    if options.exists != "wait":
        return None
    return join(folder.removeprefix(fixed_folder(folder)), options.name)


def name_in_use(name: str, exists: str) -> Occupied | Rejected:
    """The error for a delivery whose name another file has."""
    if exists == "wait":
        return Occupied(f"{name} still exists. Deliveries wait until the receiver has fetched it")
    cure = 'To overwrite such a file, write exists = "replace" in the target. With "number" it keeps both'
    return Rejected(f"{name} already exists. {cure}", code="D471")


class FilePaths:
    """Builds the paths of the data file and the marker file that a target writes for a delivery.

    They are relative to the part of the folder that has no placeholder. `folder` is the text of the option `main`.
    """

    def __init__(self, main: str, folder: str, trigger: str | None = None) -> None:
        fixed = fixed_folder(folder)
        self._main = main
        self._fixed_levels = None if fixed == folder else fixed.count("/")
        self._trigger = None if trigger is None else Trigger(trigger)

    def data_file(self, delivery: Delivery) -> str:
        """Returns the path of a delivery's file, relative to the fixed folder.

        Raises Rejected for a level that cannot be the name of a file.
        """
        levels = delivery.values["name"].split("/")
        if self._fixed_levels is not None:
            levels = [*filter(None, delivery.values[self._main].split("/")[self._fixed_levels :]), *levels]
        for level in levels:
            check_name(level)
        return "/".join(levels)

    def marker_file(self, data_file: str) -> str | None:
        """Returns the path of the marker file for a data file, or None without `trigger`.

        Raises Rejected, so call it before the data file is written.
        """
        if self._trigger is None:
            return None
        folder, name = split(data_file)
        if self._trigger.is_marker(name):
            raise Rejected(f"{name[:40]!r} cannot be a file's name: it would be taken for a trigger file", code="D470")
        marker = self._trigger.marker_name(name)
        check_name(marker.removeprefix("."))
        return join(folder, marker)


def compressed(delivery: Delivery, compression: Compression, context: Context) -> Delivery:
    """Returns the delivery with its body compressed as `compression` says. `size` stays that of the original body."""
    if compression == "none":
        return delivery
    stream = partial(_gzip_chunks, delivery, context)

    async def load() -> bytes:
        return b"".join([chunk async for chunk in stream()])

    return replace(delivery, content=None, load=load, stream=stream, media_type="application/gzip")


async def _gzip_chunks(delivery: Delivery, context: Context) -> AsyncIterator[bytes]:
    """Yields the body of a delivery, compressed with gzip.

    The header has no time, so that a repeated delivery recognises its file by the content.
    """
    packer = zlib.compressobj(wbits=GZIP_WINDOW)
    async for chunk in delivery.chunks():
        yield await context.thread(packer.compress, chunk)
    yield packer.flush()


def check_marker(options: WritingOptions) -> None:
    """Checks the option `trigger`, which names the marker file that declares a written file complete.

    Raises OptionError if the marker could release the wrong file.
    """
    if options.trigger is None:
        return
    check_trigger(options.trigger)
    if Trigger(options.trigger).is_shared and "{" in basename(options.name):
        text = "this is one trigger file for all files, but the target cannot know which is the last"
        raise OptionError("trigger", text, 'write "NAME.ok" or "STEM.ok"')
    if options.exists == "number":
        text = 'with exists = "number" a repeated delivery cannot know which file lacks its trigger file'
        raise OptionError("trigger", text, "leave exists out, and put {message.id} into name")


def check_server(url: str) -> None:
    """Raises OptionError for a placeholder in the part of a URL that names the server."""
    if "{" in _server(url):
        raise OptionError("", "the user, the server and the share take no placeholder", "write one target for each")


def path_warnings(folder: str, options: WritingOptions) -> Iterator[OptionError]:
    """Warns of a placeholder in the first folder, and of a compressed file whose name hides that."""
    if _OPEN_BEGINNING.match(f"{folder}/{options.name}"):
        text = "a value is the first folder of the path, so a message can choose a folder of esb or of the system"
        fixed = json.dumps(f"out/{folder.lstrip('./')}".rstrip("/"), ensure_ascii=False)
        answers = [(fixed, "or another fixed folder at the beginning")]
        yield OptionError("", text, "write this in place of the folder", code="W963", answers=answers)
    if options.compression == "gzip" and not options.name.lower().endswith(("gz", ".gzip")):
        text = "the file is packed, but a receiver cannot see that by its name"
        yield OptionError("compression", text, "let name end in .gz", code="W964")
