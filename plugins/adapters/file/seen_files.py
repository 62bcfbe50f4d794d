"""Finds the files that wait for their end, and keeps a copy of each in case its sender overwrites it.

A copy is `work/.seen/NUMBER/NAME`. The number differs only among the copies of one name. When its file is overwritten,
the copy is claimed like a file, so that a crash neither loses nor doubles it.
"""

import math
import os
import shutil
import stat
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from esb_plugins.adapters.file import claimed_files, durable_files
from esb_plugins.adapters.file.durable_files import FileState, read_state
from esb_plugins.adapters.file.source_options import FileOptions
from esb_plugins.file_kit.end_wait import EndWait, NeededEnd
from esb_plugins.file_kit.file_ends import open_content
from esb_plugins.file_kit.file_names import display_name
from esb_plugins.file_kit.file_order import latest_readable
from esb_plugins.file_kit.seen_content import REMOVED_LOG_TEXT, Fate, decide_fate, find_change

from esb import Context

SEEN_FOLDER: Final = "work/.seen"
Listed = tuple[Path, FileState]
"""A watched folder, and a file in it."""


class _Demand(NamedTuple):
    """The reasons for which a file may have to wait: the end that it needs, and an older file that waits."""

    needed_end: NeededEnd
    is_behind: bool


class _Copied(NamedTuple):
    """The verdict on a copied file. It holds as long as the file has the same `demand`."""

    demand: _Demand
    is_unfinished: bool


class SeenFiles:
    """Keeps the copies of the waiting files of one source. Its methods block.

    After each `review`, `waiting` has the files that may be unfinished, and `replaced` the copies that it has
    claimed in each folder. `on_problem` gets the folder and the name of a file, and the reason why it is not read.
    """

    def __init__(
        self, context: Context, end_wait: EndWait, options: FileOptions, on_problem: Callable[[Path, str, str], None]
    ) -> None:
        self._context = context
        self._end_wait = end_wait
        self._settled = options.settled_s
        self._order = options.order
        self._on_problem = on_problem
        self._copied: dict[Listed, _Copied] = {}
        self._seen_at: dict[Path, float] = {}
        self._missing_since: dict[Path, float] = {}
        self.replaced: dict[Path, list[Path]] = {}
        self.waiting: set[Listed] = set()

    def review(self, folders: Iterable[Path], settled: Mapping[Listed, NeededEnd]) -> None:
        """Finds the `settled` files that lack their needed end, and claims the copies of overwritten files.

        It copies these files, and those that the option `order` keeps behind them.
        """
        now = self._context.clock.now()
        self.replaced = {}
        copies = {file: paths for folder in folders for file, paths in _list_copies(folder).items()}
        self._seen_at = {copy: self._seen_at.get(copy, now) for paths in copies.values() for copy in paths}
        before = self._copied
        self._copied = {}
        self.waiting = set()
        latest = math.inf
        for listed in sorted(settled, key=lambda listed: listed[1].mtime):
            folder, item = listed
            demand = _Demand(settled[listed], is_behind=item.mtime > latest)
            own_copies = copies.get((folder, item.name), ())
            if listed in before and before[listed].demand == demand:
                self._note_copied(listed, before[listed])
            elif any(demand) or own_copies:
                self._review_file(listed, own_copies, demand)
            if listed in self.waiting:
                latest = min(latest, latest_readable([item.mtime], self._order))
        self._drop_removed(copies, now)

    def _note_copied(self, listed: Listed, copied: _Copied) -> None:
        self._copied[listed] = copied
        if copied.is_unfinished:
            self.waiting.add(listed)

    def _review_file(self, listed: Listed, copies: Sequence[Path], demand: _Demand) -> None:
        """Adds a file to `waiting` if it may be cut off, or if it cannot be compared with its copies."""
        folder, item = listed
        try:
            lacks_end = self._end_wait.lacks_end(demand.needed_end, item.name, folder / item.name)
        except OSError:  # its sender may hold it locked; after the wait the handover reports it
            self.waiting.add(listed)
            return
        if not (lacks_end or demand.is_behind or copies):
            return
        try:
            self._update_copies(listed, copies, _Copied(demand, is_unfinished=lacks_end))
        except OSError as error:
            self._on_problem(folder, item.name, f"its copy in {SEEN_FOLDER} has failed: {error.strerror or error}")
            self.waiting.add(listed)

    def _update_copies(self, listed: Listed, copies: Sequence[Path], verdict: _Copied) -> None:
        """Keeps, drops or claims the earlier copies of a file, and copies it if it waits."""
        folder, item = listed
        path = folder / item.name
        changes = {copy: find_change(copy, path) for copy in copies}
        equal_since = [self._seen_at[copy] for copy, change in changes.items() if change == "equal"]
        if any(map(self._end_wait.is_over, equal_since)):
            verdict = verdict._replace(is_unfinished=False)
        is_waiting = verdict.is_unfinished or verdict.demand.is_behind
        part = _write_part(path, folder / SEEN_FOLDER) if is_waiting and not equal_since else None
        try:
            if read_state(folder, item.name) != item:
                self.waiting.add(listed)  # it has to settle again
                return
            for copy, change in changes.items():
                self._dispose(folder, copy, decide_fate(change, is_waiting=is_waiting))
            if part is not None:
                self._seen_at[_place_copy(part, item)] = self._context.clock.now()
        finally:
            if part is not None:
                part.unlink(missing_ok=True)
        if is_waiting:
            self._note_copied(listed, verdict)

    def _dispose(self, folder: Path, copy: Path, fate: Fate) -> None:
        if fate == "keep":
            return
        if fate == "drop":
            copy.unlink(missing_ok=True)
        elif state := read_state(copy.parent, copy.name):
            claimed = claimed_files.claim_files(copy.parent, folder / "work", [state], self._context.share.new_work_id)
            self.replaced.setdefault(folder, []).extend(claimed)
        with suppress(FileNotFoundError):  # another worker has removed the empty folder
            durable_files.sync_folder(copy.parent)

    def _drop_removed(self, copies: Mapping[tuple[Path, str], Sequence[Path]], now: float) -> None:
        """Drops the copies of files that their sender has removed.

        It waits for `settled` first, because some senders remove a file just before they write the next one.
        """
        before = self._missing_since
        missing = [(folder, name) for folder, name in copies if not os.path.lexists(folder / name)]
        self._missing_since = {folder / name: before.get(folder / name, now) for folder, name in missing}
        for folder, name in missing:
            if now - self._missing_since[folder / name] > self._settled:
                self._context.logger("file").warning(REMOVED_LOG_TEXT, display_name(name))
                for copy in copies[folder, name]:
                    self._dispose(folder, copy, "drop")


def _list_copies(folder: Path) -> dict[tuple[Path, str], list[Path]]:
    """Returns the copies by the folder and the name of their file, and removes the folders that have none."""
    seen = folder / SEEN_FOLDER
    if not os.path.lexists(seen):
        return {}
    copies: dict[tuple[Path, str], list[Path]] = {}
    for copy in sorted(seen.glob("*/*")):
        copies.setdefault((folder, copy.name), []).append(copy)
    if not copies:
        with suppress(OSError):  # another worker makes a copy
            durable_files.remove_stale_parts(seen)
            for empty in (*seen.glob("[0-9]*"), seen):
                empty.rmdir()
    return copies


def _write_part(path: Path, seen: Path) -> Path:
    """Copies a file to a temporary name in the folder `seen`, and returns that path when the copy is on disk."""
    durable_files.make_folder(seen)
    with open_content(path) as content:
        mode = stat.S_IMODE(os.fstat(content.fileno()).st_mode)
        part = durable_files.open_part(seen, mode & 0o666 | stat.S_IRUSR)
        try:
            with part:
                shutil.copyfileobj(content, part)
                durable_files.sync_part(part)
        except OSError:
            Path(part.name).unlink(missing_ok=True)
            raise
    return Path(part.name)


def _place_copy(part: Path, item: FileState) -> Path:
    """Gives a new copy the name and the time of its file, under the first free number, and returns its path."""
    numbered = (part.parent / str(number) for number in count())
    free = next(folder for folder in numbered if not os.path.lexists(folder / item.name))
    os.utime(part, ns=(item.mtime, item.mtime))
    durable_files.make_folder(free)
    return durable_files.link_file(part, free, item.name, number=False)
