"""The target `file`: writes one file per message, atomically, or appends each message as lines to a file."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from posixpath import dirname
from typing import Any, Final, Literal

from esb_plugins.adapters.file import durable_files
from esb_plugins.adapters.file.appending import AppendingTarget
from esb_plugins.adapters.file.peers import target_peer
from esb_plugins.adapters.file.rolling import Roll, check_roll
from esb_plugins.adapters.file.trace_context import write_context
from esb_plugins.file_kit.target_rules import (
    Compression,
    FilePaths,
    check_marker,
    compressed,
    fixed_folder,
    overwritten_key,
    path_pattern,
    path_warnings,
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
    Rejected,
    Sample,
    Unavailable,
)

_MAX_INLINE_BYTES: Final = 1_000_000
"""A larger body is written in chunks."""


class FileTargetOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """`exists` decides about a file name that is in use. `append` adds lines to one file; with `roll` a new file begins
    regularly."""

    folder: FolderTemplate
    name: NameTemplate = NameTemplate("{message.id}")
    exists: Literal["error", "replace", "number"] = "error"
    append: bool = False
    roll: Roll | None = None
    compression: Compression = "none"
    trigger: str | None = None


class FileTarget:
    """Writes to a temporary name, fsyncs and renames. A repeated delivery finds its own file and succeeds."""

    def __init__(self, options: FileTargetOptions, folder: Path, context: Context) -> None:
        self._options = options
        self._folder = folder
        self._paths = FilePaths("folder", options.folder, options.trigger)
        self._context = context

    async def deliver(self, delivery: Delivery) -> Receipt:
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
        durable_files.create_empty(path)

    def _make_parents(self, name: str) -> Path:
        self._context.mounts.require(self._folder / dirname(name))
        return durable_files.make_parents(self._folder, name)

    async def _write_data(self, name: str, delivery: Delivery) -> Receipt:
        self._record_file(delivery, name)
        try:
            if delivery.size > _MAX_INLINE_BYTES:
                return await self._write_streamed(name, delivery)
            return await self._run_in_thread(self._write, name, await delivery.body(), delivery)
        except FileExistsError as error:
            raise Rejected(f"{name} already exists", code="D471") from error
        except OSError as error:
            raise Unavailable(f"{name} cannot be written: {error.strerror or error}", code="D472") from error

    def _record_file(self, delivery: Delivery, name: str) -> str:
        """Records the file as the address of the delivery, and returns its name."""
        delivery.exchange.request(f"{self._folder}/{name}")
        return name

    async def _run_in_thread(self, call: Callable[..., Receipt], *arguments: Any) -> Receipt:
        receipt: Receipt = await self._context.thread(call, *arguments)
        return receipt

    async def _write_streamed(self, name: str, delivery: Delivery) -> Receipt:
        """Writes the body in chunks, so that it is never completely in memory."""
        folder = await self._context.thread(self._make_parents, name)
        file = await self._context.thread(durable_files.open_part, folder)
        try:
            async for piece in delivery.chunks():
                await self._context.thread(file.write, piece)
            await self._context.thread(durable_files.sync_part, file)
            return await self._run_in_thread(self._rename_part, Path(file.name), name, delivery)
        finally:
            file.close()
            Path(file.name).unlink(missing_ok=True)

    def _write(self, name: str, body: bytes, delivery: Delivery) -> Receipt:
        part = self._write_part(name, body)
        try:
            return self._rename_part(part, name, delivery)
        finally:
            part.unlink(missing_ok=True)

    def _write_part(self, name: str, body: bytes) -> Path:
        """The target's own folder nearly always exists, so it is created only when the write misses it."""
        if "/" not in name:
            self._context.mounts.require(self._folder)
            with suppress(FileNotFoundError, NotADirectoryError):
                return durable_files.write_part(self._folder, body)
        return durable_files.write_part(self._make_parents(name), body)

    def _rename_part(self, part: Path, name: str, delivery: Delivery) -> Receipt:
        """Renames a written temporary file to its final name."""
        self._context.mounts.require(part.parent)  # if the share goes after this, the rename fails
        write_context(part, delivery.trace_headers)
        number = self._options.exists == "number"
        # A crash between the rename and the commit repeats the delivery; then its own file exists already.
        if self._options.exists == "error" or delivery.maybe_sent:
            written = durable_files.find_copy(part, self._folder, name, number=number, earlier="all")
            if written is not None:
                durable_files.sync_folder(part.parent)  # the earlier attempt may have ended before this
                return Receipt(note=self._record_file(delivery, written))
        if self._options.exists == "replace":
            part.rename(self._folder / name)
            durable_files.sync_folder(part.parent)
            return Receipt(note=name)
        linked = durable_files.link_file(part, self._folder, name, number=number)
        return Receipt(note=self._record_file(delivery, str(linked.relative_to(self._folder))))


@asynccontextmanager
async def open_target(options: FileTargetOptions, context: Context) -> AsyncIterator[FileTarget | AppendingTarget]:
    check_options(options)
    folder = context.folder / fixed_folder(options.folder)
    if (up := way_up(options.folder)).parts:  # only this part is resolved, because a link below it may change
        folder = await context.thread((context.folder / up).resolve) / folder.relative_to(context.folder / up)
    pattern = path_pattern(options.folder, options.name)
    subfolders = "**/" if "**" in pattern else "*/" * pattern.count("/")
    await context.thread(durable_files.remove_stale_parts, folder, subfolders)
    async with context.mounts.watch(folder):
        if options.append:
            yield AppendingTarget(folder, FilePaths("folder", options.folder), options.roll, context)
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
    idempotent="by id",
)
