"""Keeps a copy of each file that waits on a server for its end, in case its sender overwrites it.

The source may have no right to write on the server, so the copies are in its checkpoint. Those that do not fit there
are files in the data folder.
"""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Collection
from pathlib import Path
from typing import Final
from urllib.parse import quote

from esb_plugins.adapters.remote_files.download import Fetched
from esb_plugins.adapters.remote_files.left_checkpoint import SavedCopy
from esb_plugins.adapters.remote_files.problems import Problems
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.adapters.remote_files.stored_files import StoredFiles
from esb_plugins.file_kit.end_wait import EndWait
from esb_plugins.file_kit.file_ends import open_content
from esb_plugins.file_kit.file_names import display_name
from esb_plugins.file_kit.large_listings import process_listing
from esb_plugins.file_kit.seen_content import REMOVED_LOG_TEXT, decide_fate, find_change
from esb_plugins.file_kit.source_rules import RECHECK_FACTOR
from msgspec import Struct
from msgspec.structs import replace

from esb import Accept, Context, Incoming, Problem, Refusal, StoreError, describe

MAX_SAVED_BYTES: Final = 4_000_000
"""The room for all copies in the checkpoint, which is always written whole."""
COPIES_FOLDER: Final = "waiting-files"
_MAY_BE_READ: Final = Problem("M470", "this file was overwritten while its node was away, and another may have read it")


class _Copy(Struct, eq=False):
    """The content that a waiting file had, as a message. With `is_replaced` that message is due."""

    file: RemoteFile
    message: Incoming
    seen_at: float
    is_replaced: bool = False
    missing_since: float | None = None

    @classmethod
    def restore(cls, saved: SavedCopy, data_folder: Path) -> _Copy:
        file = RemoteFile(
            os.fsdecode(saved.folder), os.fsdecode(saved.name), saved.size or len(saved.body), saved.mtime
        )
        body = data_folder / saved.path if saved.path else saved.body
        message = Incoming(
            body=body, about=saved.about, headers=saved.headers, source_id=saved.source_id, can_reject=False
        )
        return cls(file, message, saved.seen_at, saved.is_replaced)

    def as_saved(self, data_folder: Path) -> SavedCopy:
        body = self.message.body
        return SavedCopy(
            folder=os.fsencode(self.file.folder),
            name=os.fsencode(self.file.name),
            mtime=self.file.mtime,
            body=body if isinstance(body, bytes) else b"",
            path=str(body.relative_to(data_folder)) if isinstance(body, Path) else "",
            size=self.file.size,
            about=dict(self.message.about),
            headers=dict(self.message.headers),
            source_id=self.message.source_id,
            seen_at=self.seen_at,
            is_replaced=self.is_replaced,
        )


class SeenFiles:
    """Keeps the copies of the waiting files of one source, and submits those of overwritten files."""

    def __init__(self, context: Context, end_wait: EndWait, settled: float, problems: Problems) -> None:
        self._context = context
        self._end_wait = end_wait
        self._settled = settled
        self._problems = problems
        self._copies: dict[tuple[str, str], list[_Copy]] = {}
        self._listed: Collection[RemoteFile] = ()
        self._saved_bytes = 0
        self._copying = asyncio.Lock()
        self._is_changed = False
        self._data_folder = context.folder.absolute() / context.data_folder
        self._own_folder = self._data_folder / COPIES_FOLDER / quote(context.name, safe="")

    def __len__(self) -> int:
        return len(self._copies)

    def restore(self, stored: StoredFiles) -> None:
        """Takes over the copies of an earlier run, and removes the files that it has not saved as copies. Blocks.

        A copy whose file another node may have read gets a problem.
        """
        waited_before = self._context.clock.now() - RECHECK_FACTOR * self._settled
        for saved in stored.copies:
            if saved.path and not (self._data_folder / saved.path).exists():
                continue  # it has ended after the checkpoint, or is on another node
            copy = _Copy.restore(saved, self._data_folder)
            if self._context.runs_on_other_nodes and copy.seen_at <= waited_before:
                copy.message = replace(copy.message, problem=_MAY_BE_READ)
            self._add(copy)
        saved_paths = {self._data_folder / saved.path for saved in stored.copies}
        for path in set(self._own_folder.glob("*")) - saved_paths:
            path.unlink(missing_ok=True)

    async def note_listing(self, listed: Collection[RemoteFile], now: float, *, is_whole: bool) -> None:
        """Drops the copies of files that their sender has removed, if the listing `is_whole`.

        It waits for `settled` first, because some senders remove a file just before they write the next one.
        """
        self._listed = listed
        if not (self._copies and is_whole):
            return
        names = await process_listing(len(listed), _collect_names, listed)
        for copy in self._list_copies():
            if copy.is_replaced or (copy.file.folder, copy.file.name) in names:
                copy.missing_since = None
            elif copy.missing_since is None:
                copy.missing_since = now
            elif now - copy.missing_since > self._settled:
                self._context.logger("remote_files").warning(REMOVED_LOG_TEXT, display_name(copy.file.path))
                self._remove(copy)

    def has_waited(self, item: Fetched) -> bool:
        """Whether this content has waited long enough under an earlier modification time."""
        equal = [copy for copy in self._list_earlier(item.file) if copy.message.about["sha256"] == item.sha256]
        return any(self._end_wait.is_over(copy.seen_at) for copy in equal)

    async def note_claimed(self, item: Fetched) -> None:
        """Ends the earlier copies of a file that is renamed or about to be stored. Raises OSError."""
        await self._review(item, is_waiting=False)

    async def note_waiting(self, item: Fetched, listed: RemoteFile, identity: str) -> None:
        """Copies a download that waits as `listed`. `identity` begins its source ID. Raises OSError."""
        has_copy = await self._review(replace(item, file=listed), is_waiting=True)
        if has_copy:
            return
        source_id = f"{identity}/{item.name}/{item.sha256}"
        async with self._copying:
            fits = self._saved_bytes + item.size <= MAX_SAVED_BYTES
            body = await self._context.thread(_read_all if fits else self._copy_to_file, item.message.body)
            message = replace(item.message, body=body, source_id=source_id, can_reject=False)
            self._add(_Copy(listed, message, seen_at=self._context.clock.now()))
        self._is_changed = True

    async def submit_replaced(self, stored: StoredFiles, accept: Accept) -> None:
        """Submits the copies of overwritten files, and saves the others. Raises Refusal or StoreError.

        Call it before a file is stored, so that the file follows its earlier content and leaves no copy behind.
        """
        await self._save(stored)
        replaced = [copy for copy in self._list_copies() if copy.is_replaced]
        for copy in replaced:
            [outcome] = await accept.many([copy.message])
            if isinstance(outcome, Refusal | StoreError):
                raise outcome
            if isinstance(outcome, Exception):
                self._problems.add(copy.file.path, f"was overwritten, and its copy is not stored: {describe(outcome)}")
            else:
                self._remove(copy)
        await self._save(stored)

    async def _review(self, item: Fetched, *, is_waiting: bool) -> bool:
        """Keeps, drops or marks the earlier copies of a file. Returns whether one of them has its present content."""
        has_copy = False
        for copy in self._list_earlier(item.file):
            change = await self._context.thread(find_change, copy.message.body, item.message.body)
            has_copy = has_copy or change == "equal"
            fate = decide_fate(change, is_waiting=is_waiting)
            if fate == "drop":
                self._remove(copy)
            elif fate == "submit":
                copy.is_replaced = True
                self._is_changed = True
        return has_copy

    def _list_earlier(self, file: RemoteFile) -> list[_Copy]:
        """Returns the undecided copies of a file's name.

        A file that was claimed in an earlier poll is older than a listed file of its name, and says nothing about it.
        """
        copies = [copy for copy in self._copies.get((file.folder, file.name), ()) if not copy.is_replaced]
        unclaimed = replace(file, claim="")
        return [copy for copy in copies if copy.file == unclaimed or copy.file not in self._listed]

    async def _save(self, stored: StoredFiles) -> None:
        if not self._is_changed:
            return
        stored.copies = tuple(copy.as_saved(self._data_folder) for copy in self._list_copies())
        await self._context.save_checkpoint(await process_listing(len(stored), stored.checkpoint))
        self._is_changed = False

    def _copy_to_file(self, body: bytes | Path) -> Path:
        """Copies a content to a new file in the data folder, and returns its path when it is on disk."""
        self._own_folder.mkdir(parents=True, exist_ok=True)
        with open_content(body) as content, tempfile.NamedTemporaryFile(dir=self._own_folder, delete=False) as copy:
            try:
                shutil.copyfileobj(content, copy)
                copy.flush()
                os.fsync(copy.fileno())
            except OSError:
                Path(copy.name).unlink()
                raise
        return Path(copy.name)

    def _list_copies(self) -> list[_Copy]:
        return [copy for copies in self._copies.values() for copy in copies]

    def _add(self, copy: _Copy) -> None:
        self._copies.setdefault((copy.file.folder, copy.file.name), []).append(copy)
        if isinstance(copy.message.body, bytes):
            self._saved_bytes += len(copy.message.body)

    def _remove(self, copy: _Copy) -> None:
        key = (copy.file.folder, copy.file.name)
        self._copies[key].remove(copy)
        if not self._copies[key]:
            del self._copies[key]
        if isinstance(copy.message.body, bytes):
            self._saved_bytes -= len(copy.message.body)
        elif isinstance(copy.message.body, Path):
            copy.message.body.unlink(missing_ok=True)
        self._is_changed = True


def _collect_names(files: Collection[RemoteFile]) -> set[tuple[str, str]]:
    return {(file.folder, file.name) for file in files}


def _read_all(body: bytes | Path) -> bytes:
    with open_content(body) as content:
        return content.read()
