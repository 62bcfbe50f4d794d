"""The target `file`: writes one file per message, atomically, or appends each message as lines to a file."""

import os
import stat
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from posixpath import dirname
from typing import Any, Final

from esb_plugins.adapters.file import durable_files
from esb_plugins.adapters.file.appending import AppendingTarget
from esb_plugins.adapters.file.peers import target_peer
from esb_plugins.adapters.file.rolling import Roll, check_roll
from esb_plugins.adapters.file.trace_context import write_context
from esb_plugins.file_kit.earlier_files import EarlierContent, may_replace_earlier
from esb_plugins.file_kit.file_modes import parse_mode
from esb_plugins.file_kit.target_rules import (
    Compression,
    Exists,
    FilePaths,
    check_marker,
    compressed,
    fixed_folder,
    name_in_use,
    overwritten_key,
    path_pattern,
    path_warnings,
    waiting_order,
    way_up,
)
from msgspec import Struct

from esb import (
    Component,
    Context,
    Delivery,
    FolderTemplate,
    Location,
    NameTemplate,
    OptionError,
    Reach,
    Receipt,
    Sample,
    Unavailable,
)

_MAX_INLINE_BYTES: Final = 1_000_000
"""A larger body is written in chunks."""
_WRITER_ATTRIBUTE: Final = "user.esb.delivery"
"""The extended attribute that names the delivery which has written a file. It is set with `exists = "wait"`."""
_MESSAGE_ATTRIBUTE: Final = "user.esb.message"
"""The extended attribute that names the message of a file. It is set with `exists = "error"`."""


class FileTargetOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the target `file`.

    `exists` decides about a file name that is in use. `append` adds lines to one file; with `roll` a new file begins
    regularly."""

    folder: FolderTemplate
    name: NameTemplate = NameTemplate("{message.id}")
    exists: Exists = "error"
    append: bool = False
    roll: Roll | None = None
    compression: Compression = "none"
    trigger: str | None = None
    mode: str | None = None


class FileTarget:
    """Writes each delivery as a file that no reader ever sees incomplete.

    The file gets a temporary name, is synced and then renamed. A repeated delivery finds its own file and succeeds."""

    def __init__(self, options: FileTargetOptions, folder: Path, context: Context) -> None:
        self._options = options
        self._mode = parse_mode(options.mode)
        self._folder = folder
        self._paths = FilePaths("folder", options.folder, options.trigger)
        self._context = context
        self._replacing = threading.Lock()

    async def deliver(self, delivery: Delivery) -> Receipt:
        """Writes the file and then its marker, and returns when both are on disk. Raises DeliveryError."""
        name = self._paths.data_file(delivery)
        marker = self._paths.marker_file(name)
        receipt = await self._write_data(name, compressed(delivery, self._options.compression, self._context))
        if marker is not None:
            try:
                await self._context.thread(self._write_marker, self._folder / marker)
            except OSError as error:
                raise Unavailable(f"{marker} cannot be written: {error.strerror or error}", code="D472") from error
        return receipt

    def _write_marker(self, path: Path) -> None:
        self._context.mounts.require(path.parent)
        durable_files.create_empty(path, self._mode)

    def _make_parents(self, name: str) -> Path:
        """Creates the folders of a file, and returns the innermost. Raises Unavailable if the share is missing."""
        self._context.mounts.require(self._folder / dirname(name))
        return durable_files.make_parents(self._folder, name, self._mode)

    async def _write_data(self, name: str, delivery: Delivery) -> Receipt:
        """Writes the body under this name, and raises each error of the disk as a DeliveryError."""
        self._record_file(delivery, name)
        try:
            if self._options.exists == "wait":
                await self._context.thread(self._require_free, name, delivery)
            if delivery.size > _MAX_INLINE_BYTES:
                return await self._write_streamed(name, delivery)
            return await self._run_in_thread(self._write_whole, name, await delivery.body(), delivery)
        except FileExistsError as error:
            raise name_in_use(name, self._options.exists) from error
        except OSError as error:
            raise Unavailable(f"{name} cannot be written: {error.strerror or error}", code="D472") from error

    def _require_free(self, name: str, delivery: Delivery) -> None:
        """Raises Occupied while the file or its marker exists, unless an earlier attempt may have left the file."""
        path = self._folder / name
        self._context.mounts.require(path.parent)
        if _read_writer(path) == _writer_of(delivery) or self._may_lack_marker(name, delivery):
            return
        for used in filter(None, (name, self._paths.marker_file(name))):
            if os.path.lexists(self._folder / used):
                raise name_in_use(used, "wait")

    def _may_lack_marker(self, name: str, delivery: Delivery) -> bool:
        """Whether an earlier attempt may have written this file, and ended before it wrote the marker file.

        This applies only if the file has no extended attribute that names the delivery which wrote it.
        """
        marker = self._paths.marker_file(name)
        if marker is None or not (delivery.maybe_sent or delivery.attempt > 1):
            return False
        return not _read_writer(self._folder / name) and not os.path.lexists(self._folder / marker)

    def _link_if_free(self, part: Path, name: str, delivery: Delivery) -> Receipt:
        """Gives a temporary file its final name for `exists = "wait"`.

        Raises FileExistsError while the name is in use. A file with the same content may belong to the message before,
        so only its attribute proves that this delivery has written it."""
        if durable_files.find_copy(part, self._folder, name, number=False) is not None:
            if _read_writer(self._folder / name) == _writer_of(delivery):
                durable_files.sync_folder(part.parent)
                return Receipt(note=name)
            marker = self._paths.marker_file(name)
            if marker is not None and self._may_lack_marker(name, delivery):
                self._write_marker(self._folder / marker)
        linked = durable_files.link_file(part, self._folder, name, number=False)
        durable_files.signal_closed(linked)
        return Receipt(note=f"{name}; the receiver may have taken an earlier copy" if delivery.maybe_sent else name)

    def _record_file(self, delivery: Delivery, name: str) -> None:
        """Records the file as the address of the delivery."""
        delivery.exchange.request(f"{self._folder}/{name}")

    async def _run_in_thread(self, call: Callable[..., Receipt], *arguments: Any) -> Receipt:
        receipt: Receipt = await self._context.thread(call, *arguments)
        return receipt

    async def _write_streamed(self, name: str, delivery: Delivery) -> Receipt:
        """Writes the body in chunks, so that it is never completely in memory."""
        folder = await self._context.thread(self._make_parents, name)
        file = await self._context.thread(durable_files.open_part, folder, self._mode)
        try:
            async for piece in delivery.chunks():
                await self._context.thread(file.write, piece)
            await self._context.thread(durable_files.sync_part, file)
            return await self._run_in_thread(self._rename_part, Path(file.name), name, delivery)
        finally:
            file.close()
            Path(file.name).unlink(missing_ok=True)

    def _write_whole(self, name: str, body: bytes, delivery: Delivery) -> Receipt:
        """Writes a body that is in memory, and leaves no temporary file behind."""
        part = self._write_part(name, body)
        try:
            return self._rename_part(part, name, delivery)
        finally:
            part.unlink(missing_ok=True)

    def _write_part(self, name: str, body: bytes) -> Path:
        """Writes the body to a temporary file, and returns its path.

        The target's own folder nearly always exists, so it is created only when the write misses it."""
        if "/" not in name:
            self._context.mounts.require(self._folder)
            with suppress(FileNotFoundError, NotADirectoryError):
                return durable_files.write_part(self._folder, body, self._mode)
        return durable_files.write_part(self._make_parents(name), body, self._mode)

    def _set_attributes(self, part: Path, delivery: Delivery) -> None:
        """Sets the trace context, the writer and the mode of a file.

        The mode comes last, because it may forbid setting the others."""
        write_context(part, delivery.trace_headers)
        if self._options.exists == "wait":
            _set_attribute(part, _WRITER_ATTRIBUTE, _writer_of(delivery))
        elif self._options.exists == "error":
            _set_attribute(part, _MESSAGE_ATTRIBUTE, delivery.message_id.encode())
        if self._mode is not None:
            part.chmod(self._mode)

    def _rename_part(self, part: Path, name: str, delivery: Delivery) -> Receipt:
        """Gives a written temporary file its final name. The option `exists` decides about a name that is in use."""
        self._context.mounts.require(part.parent)  # if the share goes after this, the rename fails
        self._set_attributes(part, delivery)
        if self._options.exists == "wait":
            return self._link_if_free(part, name, delivery)
        may_number = self._options.exists == "number"
        # A crash between the rename and the commit repeats the delivery; then its own file exists already.
        if self._options.exists == "error" or delivery.maybe_sent:
            earlier_copy = durable_files.find_copy(part, self._folder, name, number=may_number, earlier="all")
            if earlier_copy is not None:
                durable_files.sync_folder(part.parent)  # the earlier attempt may have ended before this
                self._record_file(delivery, earlier_copy)
                return Receipt(note=earlier_copy)
        if self._options.exists == "replace":
            part.rename(self._folder / name)
            durable_files.sync_folder(part.parent)
            return Receipt(note=name)
        if delivery.earlier_digests and self._replace_earlier(part, name, delivery):
            durable_files.sync_folder(part.parent)
            return Receipt(note=name)
        linked = durable_files.link_file(part, self._folder, name, number=may_number)
        durable_files.signal_closed(linked)
        final_name = str(linked.relative_to(self._folder))
        self._record_file(delivery, final_name)
        return Receipt(note=final_name)

    def _replace_earlier(self, part: Path, name: str, delivery: Delivery) -> bool:
        """Renames a temporary file over the earlier file of its message. Returns false if there is no such file."""
        path = self._folder / name
        state = durable_files.read_state(self._folder, name)
        writer = _read_writer(path, _MESSAGE_ATTRIBUTE).decode(errors="replace")
        if state is None or not may_replace_earlier(delivery, self._options, writer):
            return False
        content = EarlierContent(delivery, self._options)
        try:
            with path.open("rb") as file:
                while chunk := file.read(_MAX_INLINE_BYTES):
                    content.add(chunk)
        except FileNotFoundError, PermissionError:
            return False
        with self._replacing:  # the name may have gone to another file during the read
            is_earlier = content.matches and durable_files.read_state(self._folder, name) == state
            if is_earlier:
                part.rename(path)
        return is_earlier


def _writer_of(delivery: Delivery) -> bytes:
    """Returns the value that marks a file as written by this delivery.

    It includes the id of the message, because the id of a delivery repeats when its `once` key is used again."""
    return f"{delivery.message_id} {delivery.id}".encode()


def _set_attribute(path: Path, name: str, value: bytes) -> None:
    """Sets an extended attribute of a file, if its file system has them."""
    if hasattr(os, "setxattr"):
        with suppress(OSError):
            os.setxattr(path, name, value)


def _read_writer(path: Path, attribute: str = _WRITER_ATTRIBUTE) -> bytes:
    """Returns the value that names the writer of a file. It is empty if the file or its attribute is missing."""
    if hasattr(os, "getxattr"):
        with suppress(OSError):
            return os.getxattr(path, attribute, follow_symlinks=False)
    return b""


@asynccontextmanager
async def open_target(options: FileTargetOptions, context: Context) -> AsyncIterator[FileTarget | AppendingTarget]:
    """Removes abandoned temporary files, and opens the target that writes whole files or the one that appends."""
    check_options(options)
    folder = context.folder / fixed_folder(options.folder)
    up = way_up(options.folder)
    if up.parts:  # only this part is resolved, because a link below it may change
        folder = await context.thread((context.folder / up).resolve) / folder.relative_to(context.folder / up)
    pattern = path_pattern(options.folder, options.name)
    subfolders = "**/" if "**" in pattern else "*/" * pattern.count("/")
    await context.thread(durable_files.remove_stale_parts, folder, subfolders)
    async with context.mounts.watch(folder):
        if options.append:
            paths = FilePaths("folder", options.folder)
            yield AppendingTarget(folder, paths, options.roll, context, mode=parse_mode(options.mode))
        else:
            yield FileTarget(options, folder, context)


def check_options(options: FileTargetOptions) -> None:
    """Raises OptionError for `..` within a folder, an invalid `roll` or `trigger`, and what `append` cannot do."""
    if ".." in Path(options.folder).parts[len(way_up(options.folder).parts) :]:
        raise OptionError("folder", "the folder can have .. only at its beginning", "shorten the path", code="E240")
    if options.roll is not None:
        if not options.append:
            raise OptionError("roll", "roll needs append", "write append = true beside it")
        check_roll(options.roll)
    if options.append and (options.trigger is not None or options.compression != "none"):
        option = "compression" if options.trigger is None else "trigger"
        hint = "collect the lines with a gather step, and leave append out"
        raise OptionError(option, f"{option} needs a complete file, but with append more lines can follow", hint)
    if options.append and options.exists == "wait":
        raise OptionError(
            "exists",
            'exists = "wait" has no effect with append, which adds to the file that exists and never waits',
            "leave out one of them",
        )
    mode = parse_mode(options.mode)
    if options.append and mode is not None and not mode & stat.S_IWUSR:
        raise OptionError("mode", "with this mode esb cannot append to its own file", 'begin with 6, as in "640"')
    check_marker(options)


TARGET = Component(
    kind="target",
    name="file",
    shares_connection_with=("read_file",),
    about="Writes each delivery as a file, or as a line of a file",
    options=FileTargetOptions,
    main="folder",
    reach=lambda options: Reach(writes=[fixed_folder(options.folder) or "."]),
    locations=lambda options: Location.of_files(
        "", fixed_folder(options.folder) or ".", path_pattern(options.folder, options.name)
    ),
    responds=lambda options: "no",
    open=open_target,
    trusted=True,
    check=check_options,
    traits=lambda options: ["folder", "appends", "rows"] if options.append else ["folder"],
    order_by=lambda options: waiting_order(options.folder, options),
    overwrites=lambda options: None if options.append else overwritten_key(options.folder, options),
    warnings=lambda options: path_warnings(options.folder, options),
    heads=lambda options: options.append,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        target_peer=target_peer,
        moves=("yes",),
    ),
    example='[target.archive]\nfile = "archive"\nname = "{message.id}.json"',
    idempotent="yes",  # it finds its own file, or the delivery in its journal
)
