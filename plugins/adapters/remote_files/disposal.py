"""Moves or deletes a file on the server after its message is stored or refused."""

import asyncio
import re
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from posixpath import basename, join
from zoneinfo import ZoneInfo

from esb_plugins.adapters.remote_files.address import is_relative, resolve
from esb_plugins.adapters.remote_files.download import measure
from esb_plugins.adapters.remote_files.options import SourceOptions, address_of
from esb_plugins.adapters.remote_files.overlap import NameLocks, overlap
from esb_plugins.adapters.remote_files.pooling import count_files_at_once
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.adapters.remote_files.session import CHUNK_BYTES, Refused, Session, chunks_of
from esb_plugins.file_kit.bad_files import BadFiles
from esb_plugins.file_kit.file_names import display_name
from esb_plugins.file_kit.new_names import fit_name
from esb_plugins.file_kit.numbered_names import TooManyFiles, remote_names_to_try
from esb_plugins.file_kit.rejected_files import REFUSAL_LOG_TEXT, Rejections, has_rows_of, rejected_files
from esb_plugins.file_kit.source_rules import RECHECK_FACTOR, STILL_THERE, TODAY_PLACEHOLDER
from msgspec import Struct

from esb import Context, Incoming

MAX_PENDING_DELETES = 10_000
"""Files that wait to be deleted. They count towards the entries of a listing."""
MAX_COPIES = 100_000
"""Files that are remembered because they were copied to `done` or `bad`, and could not be deleted."""
_TOO_MANY = "has too many files of this name"


class Moved(Struct, frozen=True):
    """A file that is at `path` in `done`, and is checked for growth at the time `due`."""

    file: RemoteFile
    path: str
    message: str
    due: float


class Disposal:
    """Moves read files to `done` or `bad` on the server, or deletes them, and checks later whether they have grown.

    It never replaces a file in `done` or `bad`. `grown` has the paths of files in `bad` that were read too early, with
    the reason. `pending` counts the files that wait to be deleted. Each method raises Refused, OSError or StoreError.
    """

    def __init__(self, options: SourceOptions, context: Context) -> None:
        self._options = options
        self._folded = address_of(options).folded
        self._log = context.logger("remote_files")
        self._clock = context.clock
        self._thread = context.thread
        self._zone = ZoneInfo(context.time_zone)
        self._moved: deque[Moved] = deque()
        self._existing: set[str] = set()
        self._copies: dict[RemoteFile, str] = {}
        self._done_names = NameLocks()
        """Held from the test of a name until the file has it: `a-2.csv` may be listed, or be the second `a.csv`."""
        self._writing_bad = asyncio.Lock()
        self._making_folder = asyncio.Lock()
        self.bad_files = BadFiles(context)
        self.grown: dict[str, str] = {}
        self.pending = 0

    def is_own_folder(self, path: str, parent: str, home: str) -> bool:
        """Whether a subfolder of `parent` is `done` or `bad`, of any day."""
        for name in (self._options.done, self._options.bad):
            own = resolve(name.removeprefix("./").partition("/")[0] if is_relative(name) else name, home, parent)
            pattern = re.escape(self._folded(own)).replace(re.escape(TODAY_PLACEHOLDER), r"\d{4}-\d\d-\d\d")
            if re.fullmatch(pattern, self._folded(path)):
                return True
        return False

    async def finish(self, session: Session, file: RemoteFile, message: str) -> None:
        """Moves or deletes a file that is stored as this message, with the size that was read."""
        if self._options.after == "move":
            path = await self._move_to_done(session, file)
            if not file.version:  # an object cannot grow
                due = self._clock.now() + RECHECK_FACTOR * self._options.settled_s
                self._moved.append(Moved(file, path, message, due))
        elif self._options.after == "delete":
            if await _true_size(session, file.path, file.size) not in (file.size, None):
                raise Refused(f"it has changed since it was stored as message {message}, and is read again")
            if (
                file.claim
                and self._options.settled_s
                and self._options.trigger is None
                and self.pending < MAX_PENDING_DELETES
            ):
                await self._move(session, file, file.path, file.pending_delete_path)  # its sender may only have paused
                self.pending += 1
            else:
                await remove_file(session, file.path)

    async def _move_to_done(self, session: Session, file: RemoteFile) -> str:
        """Moves a file to the first free name in `done`, and returns its new path."""
        if (copy := self._copies.get(file.identity)) is not None:
            await self._move(session, file, file.path, copy)
            return copy
        folder = await self._folder(session, self._options.done, file)
        with suppress(TooManyFiles):
            async for path in remote_names_to_try(join(folder, file.name), partial(_is_used, session)):
                async with self._done_names.lock_for(path):
                    if not await _is_used(session, path):
                        await self._move(session, file, file.path, path)
                        return path
        raise Refused(f"{folder} {_TOO_MANY}")

    async def _move(self, session: Session, file: RemoteFile, path: str, new_path: str) -> None:
        """Moves a file that is at `path`. Raises Refused if it is still there.

        A server may move by copying and deleting. If only the deletion fails, the next attempt makes no further copy.
        """
        try:
            if file.identity in self._copies:
                await session.remove(path)
            else:
                await session.rename(path, new_path)
            await _require_gone(session, path)
        except Refused:
            if await _exists(session, new_path) and len(self._copies) < MAX_COPIES:
                self._copies[file.identity] = new_path
            raise
        self._copies.pop(file.identity, None)

    async def recheck_pending(
        self, session: Session, pending: RemoteFile, name: str, size: int, quiet_s: float
    ) -> None:
        """Deletes a file that has not changed for long, or moves it to `bad` if it has grown. It was stored with this
        `name` and `size`."""
        is_due = quiet_s >= RECHECK_FACTOR * self._options.settled_s
        found = pending.size
        if is_due and not 0 < size <= found:
            found = (await measure(session, pending.path))[0]
        if found > size:
            await self._refuse_grown(
                session, RemoteFile(pending.folder, name, size, pending.mtime), pending.path, found
            )
        elif is_due:
            await remove_file(session, pending.path)
        else:
            self.pending += 1

    async def refuse(
        self, session: Session, file: RemoteFile, reason: str, path: str = "", *, is_held: bool = False
    ) -> str:
        """Moves a file, which is at `path` if that is given, to `bad` with its reason. Returns its new path."""
        copy = self._copies.get(file.identity)
        async with self._writing_bad:
            new_path = copy or await self._write_reason(session, file, file.name, reason, is_held)
            await self._move(session, file, path or file.path, new_path)
        self._log.warning(REFUSAL_LOG_TEXT, display_name(new_path))
        return new_path

    async def return_member(
        self, session: Session, archive: RemoteFile, name: str, member: Incoming, reason: str, *, is_held: bool
    ) -> None:
        """Writes a member of an archive into `bad`, with its reason."""
        assert isinstance(member.body, Path)
        async with self._writing_bad:
            path = await self._write_reason(session, archive, fit_name(name, ""), reason, is_held)
            await session.upload(path, self._chunks(member.body))
        self._log.warning(REFUSAL_LOG_TEXT, display_name(path))

    async def return_rows(
        self,
        session: Session,
        file: RemoteFile,
        name: str,
        parts: Rejections,
        *,
        extends: bool = False,
    ) -> None:
        """Writes the rejected rows of a file, or of its member of this name, into `bad`. With `extends` they replace
        the newest file of that name, if they include its rows."""
        if not parts.rejected:
            return
        async with self._writing_bad:
            for bad_name, content in rejected_files(name, parts.rejected, parts.format, parts.spelling).items():
                folder = await self._folder(session, self._options.bad, file)
                newest, path = await _last_paths(session, folder, bad_name)
                if extends and newest and await _is_included(session, newest, content):
                    path = newest
                    await session.remove(path)
                await session.upload(path, chunks_of(content))

    async def _write_reason(self, session: Session, file: RemoteFile, name: str, reason: str, is_held: bool) -> str:
        """Writes the reason for a refused file into `bad`, and returns the path that the file is to get there."""
        folder = await self._folder(session, self._options.bad, file)
        _, path = await _last_paths(session, folder, name)
        await session.upload(join(folder, fit_name(basename(path), ".reason.txt")), chunks_of(f"{reason}\n".encode()))
        if not is_held:
            await self.bad_files.add(join(file.folder, name), path)
        return path

    async def _chunks(self, path: Path) -> AsyncIterator[bytes]:
        with await self._thread(path.open, "rb") as file:
            while chunk := await self._thread(file.read, CHUNK_BYTES):
                yield chunk

    async def recheck_bad(self, session: Session) -> None:
        """Clears the reported problem of each refused file that is no longer in the folder `bad`."""

        async def exists(path: str) -> bool:
            try:
                return await session.size(path) is not None
            except Refused:
                return True

        await self.bad_files.recheck(exists)

    async def recheck(self, session: Session) -> None:
        """Moves files that have grown in `done` to `bad`: their sender had paused for longer than `settled`."""
        self._existing.clear()
        self.grown = {path: reason for path, reason in self.grown.items() if await session.size(path) is not None}
        await overlap(self._take_due(), partial(self._recheck_moved, session), count_files_at_once(self._options))

    def _take_due(self) -> Iterator[Moved]:
        while self._moved and self._moved[0].due <= self._clock.now():
            yield self._moved.popleft()

    async def _recheck_moved(self, session: Session, moved: Moved) -> None:
        size = await _true_size(session, moved.path, moved.file.size)
        if size is not None and size > moved.file.size:
            await self._refuse_grown(session, moved.file, moved.path, size, f"message {moved.message}")

    async def _refuse_grown(
        self, session: Session, file: RemoteFile, path: str, size: int, message: str = "its message"
    ) -> None:
        """Moves a file that has grown since it was read to `bad`, and records it in `grown`."""
        reason = (
            f"the upload was not finished: {message} has only {file.size} of {size} bytes."
            " Raise settled, or use trigger"
        )
        self._log.warning("%s: %s", display_name(path), reason)
        self.grown[path] = reason
        new_path = await self.refuse(session, file, reason, path)
        self.grown[new_path] = self.grown.pop(path)

    async def _folder(self, session: Session, name: str, file: RemoteFile) -> str:
        """Returns the path of `done` or `bad` for a file, and creates the folder if necessary."""
        today = datetime.fromtimestamp(self._clock.now(), self._zone).date().isoformat()
        folder = resolve(name.replace(TODAY_PLACEHOLDER, today), session.home, file.folder)
        async with self._making_folder:
            if folder not in self._existing:
                await session.make_folder(folder)
                self._existing.add(folder)
        return folder


async def remove_file(session: Session, path: str) -> None:
    """Deletes a file. Raises Refused if it is still there."""
    await session.remove(path)
    await _require_gone(session, path)


async def _require_gone(session: Session, path: str) -> None:
    if await _exists(session, path):
        raise Refused(STILL_THERE)


async def _exists(session: Session, path: str) -> bool:
    """Whether the server shows a file. It may refuse to answer for one that is being deleted, or was replaced."""
    with suppress(Refused):
        return await session.size(path) is not None
    return False


async def _is_used(session: Session, path: str) -> bool:
    return await session.size(path) is not None


async def _true_size(session: Session, path: str, stored: int) -> int | None:
    """The size of a file of which `stored` bytes were read. A reported size of 0, or below `stored`, proves nothing:
    then the file is read again."""
    size = await session.size(path)
    if size is None or size >= max(stored, 1):
        return size
    return (await measure(session, path))[0]


async def _is_included(session: Session, path: str, content: bytes) -> bool:
    """Whether the file of rejected rows at `path` on the server has only rows that are in `content` too."""
    earlier = bytearray()

    async def add(chunk: bytes) -> None:
        earlier.extend(chunk[: max(0, len(content) + 1 - len(earlier))])

    await session.download(path, add)
    return len(earlier) <= len(content) and has_rows_of(content, bytes(earlier))


async def _last_paths(session: Session, folder: str, name: str) -> tuple[str, str]:
    """Returns the last used path and the next free path for a name that is numbered in a folder.

    The first is "" if the name is not in use. Raises Refused when no number is free.
    """
    is_used = partial(_is_used, session)
    newest = ""
    with suppress(TooManyFiles):
        async for path in remote_names_to_try(join(folder, name), is_used, earlier="last"):
            if not await is_used(path):
                return newest, path
            newest = path
    raise Refused(f"{folder} {_TOO_MANY}")
