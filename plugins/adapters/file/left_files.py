"""The source `file` with `after = "leave"`, which reads files and changes nothing in their folder.

The source for remote files already remembers which files it has read. This module lets it read a local folder."""

import os
import stat
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final, NoReturn

from esb_plugins.adapters.file.claimed_files import has_claimed
from esb_plugins.adapters.file.empty_folder import POLL_INTERVAL_S
from esb_plugins.adapters.file.file_events import FileEvents, shared_events
from esb_plugins.adapters.file.source_options import DEFAULT_SETTLED_S, FileOptions
from esb_plugins.adapters.remote_files import source as remote_source
from esb_plugins.adapters.remote_files.address import Address
from esb_plugins.adapters.remote_files.options import ObjectSourceOptions
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.adapters.remote_files.session import CHUNK_BYTES, Entry, InUse, Refused, Session, Sink
from esb_plugins.file_kit.end_wait import LastEvent
from esb_plugins.file_kit.source_rules import IS_LINK, NOT_A_FILE
from msgspec import Struct
from msgspec.structs import replace

from esb import Context, Size, Source, Unavailable, describe

_SHARED_OPTIONS: Final = ("match", "settled", "order", "trigger", "recursive", "unpack", "after")


class LeftOptions(ObjectSourceOptions, frozen=True, kw_only=True):
    """The options of the source `file`, for the source of remote files."""

    @property
    def settled_s(self) -> float:
        return DEFAULT_SETTLED_S if self.settled is None else self.settled

    @property
    def is_atomic(self) -> bool:
        return False


class LastEvents:
    """The last event of each file, as it was known right after the latest listing of its folder."""

    def __init__(self, events: FileEvents, base: Path) -> None:
        self._events = events
        self._base = base
        self._by_folder: dict[str, Mapping[str, LastEvent]] = {}

    def refresh(self, folder: str) -> None:
        """Reads the events of a folder. Blocks."""
        self._by_folder[folder] = self._events.in_folder(self._base / folder)

    def of(self, file: RemoteFile) -> LastEvent:
        return self._by_folder.get(file.folder, {}).get(file.name, "")


class ReadOnlyFolder:
    """Presents a local folder as a `Session` of the source for remote files.

    Paths are relative to the configuration's folder, so that a file is the same one on each node and after the
    configuration has moved. Inodes are not used: a share may have others each time it is mounted."""

    def __init__(
        self, folder: str, is_own_folder: Callable[[Path], bool], events: LastEvents, context: Context
    ) -> None:
        self._events = events
        self.home = os.path.normpath(folder)
        self._is_own_folder = is_own_folder
        self._context = context
        self._listed: dict[Path, dict[str, Entry]] = {}

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        """Lists a folder. The failure of a subfolder is raised as Refused, so that the other folders are still read."""
        path = self._context.folder / folder
        try:
            entries: list[Entry] = await self._context.thread(self._list_folder, path)
            await self._context.thread(self._events.refresh, folder)
        except (OSError, Unavailable) as error:
            if folder == self.home:
                raise
            raise Refused(describe(error)) from error
        return entries

    def _list_folder(self, folder: Path) -> list[Entry]:
        """Lists a folder without its subfolders `work`, `done` and `bad`.

        Unfinished files in `work` that no source reads are listed as a problem.
        """
        self._context.mounts.require(folder)
        entries = []
        listed = self._listed.setdefault(folder, {})
        with os.scandir(folder) as items:
            for item in items:
                with suppress(FileNotFoundError):
                    entry = _entry_of(item.name, item.stat(follow_symlinks=False))
                    listed.setdefault(item.name, entry)
                    if not (entry.is_folder and self._is_own_folder(folder / item.name)):
                        entries.append(entry)
        entries += [Entry(name, is_folder=True) for name in self._list_lost(folder)]
        if has_claimed(folder / "work") and not self._has_claiming_sibling(folder):
            entries.append(
                Entry(
                    "", problem='work has unfinished files, which a source reads only with after = "move" or "delete"'
                )
            )
        return entries

    def _list_lost(self, folder: Path) -> set[str]:
        """Returns the names of the subfolders that are missing because their network share is not mounted.

        They stay in the listing, so that their files are remembered.
        """
        lost = set()
        for share in self._context.mounts.list_below(folder):
            try:
                self._context.mounts.require(share)
            except Unavailable:
                lost.add(folder / share.relative_to(folder).parts[0])
        return {path.name for path in lost if path.name not in self._listed[folder] and not self._is_own_folder(path)}

    def _has_claiming_sibling(self, folder: Path) -> bool:
        """Whether another source moves or deletes the files of this folder, and so reads its `work`."""
        claiming = [other for other in self._context.siblings() if other.after != "leave"]
        return any(folder.is_relative_to(self._context.folder / other.folder) for other in claiming)

    async def real_folder(self, folder: str, /) -> str:
        """Returns the absolute path of a folder, without links."""
        return await find_real_folder(folder, self._context)

    async def size(self, path: str, /) -> int | None:
        """Returns the size of a file, or None if it is missing."""
        try:
            state: os.stat_result = await self._context.thread((self._context.folder / path).lstat)
        except FileNotFoundError:
            return None
        return state.st_size

    async def download(self, path: str, sink: Sink, /) -> None:
        """Gives the content of a file to `sink`, chunk by chunk.

        Raises InUse for a file that has changed since the listing, so that it settles again."""
        local_path = self._context.folder / path
        thread = self._context.thread
        with await thread(_open_for_reading, local_path) as file:
            while chunk := await thread(file.read, CHUNK_BYTES):
                await sink(chunk)
            state = await thread(os.fstat, file.fileno())
        if _entry_of(local_path.name, state) != self._listed.get(local_path.parent, {}).get(local_path.name):
            raise InUse("it changes while it is read")

    async def _refuse_change(self, *arguments: object) -> NoReturn:
        raise Refused("the folder is only read")

    upload = rename = replace = remove = make_folder = _refuse_change


async def find_real_folder(folder: str, context: Context) -> str:
    """Returns the absolute path, without links, of the folder that a source with this option reads."""
    real: str = await context.thread(os.path.realpath, context.folder / os.path.normpath(folder))
    return real


def _root_of(options: FileOptions, home: str) -> str:
    return os.path.normpath(options.folder)


def _entry_of(name: str, state: os.stat_result) -> Entry:
    """Returns the entry for a listing. Anything but a regular file or a folder has a `problem`."""
    if stat.S_ISREG(state.st_mode):
        return Entry(name, state.st_size, state.st_mtime)
    if stat.S_ISDIR(state.st_mode):
        return Entry(name, is_folder=True)
    return Entry(name, problem=IS_LINK if stat.S_ISLNK(state.st_mode) else NOT_A_FILE)


def _open_for_reading(path: Path) -> BinaryIO:
    """Opens a file without following a link or waiting for a FIFO. Raises Refused."""
    try:
        return os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")
    except OSError as error:
        raise Refused(error.strerror or str(error)) from error


@asynccontextmanager
async def open_source(
    folder: str, options: Struct, is_own_folder: Callable[[Path], bool], context: Context
) -> AsyncIterator[Source]:
    """Opens the source for remote files on a local folder. `is_own_folder` recognises the subfolders to leave out."""

    events = LastEvents(await shared_events(context), context.folder)

    async def begin_poll() -> Session:
        return ReadOnlyFolder(folder, is_own_folder, events, context)

    remote_options = LeftOptions(
        url=folder,
        address=Address(scheme="file", user="", host=str(context.folder / folder), port=0, folder="~"),
        base=str(context.folder),
        max_size=Size(sys.maxsize),
        **{name: getattr(options, name) for name in _SHARED_OPTIONS},
    )
    polling_context = replace(context, every=context.every or POLL_INTERVAL_S)
    async with (
        context.mounts.watch(context.folder / folder),
        remote_source.open_source(remote_options, begin_poll, polling_context, _root_of, events.of) as source,
    ):
        yield source
