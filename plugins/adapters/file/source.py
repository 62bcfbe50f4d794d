"""The source `file`: reads files from a folder, one message each, and moves them away after they are accepted."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

from esb_plugins.adapters.file import claimed_files
from esb_plugins.adapters.file.durable_files import FileState
from esb_plugins.adapters.file.empty_folder import EmptyFolder, SharedChecks
from esb_plugins.adapters.file.file_events import FileEvents, shared_events
from esb_plugins.adapters.file.folder_lock import FolderLock
from esb_plugins.adapters.file.handover import Handover, split_batches
from esb_plugins.adapters.file.outcome_folders import OutcomeFolder
from esb_plugins.adapters.file.peers import source_peer
from esb_plugins.adapters.file.pending_deletes import PendingDelete, list_pending
from esb_plugins.adapters.file.seen_files import SeenFiles
from esb_plugins.adapters.file.source_options import FileOptions, check_options, exclusive_names
from esb_plugins.adapters.file.triggers import claim_release, find_releases, finish_releases
from esb_plugins.adapters.file.unread_files import Unread, find_unread
from esb_plugins.file_kit import file_names, source_rules
from esb_plugins.file_kit.end_wait import EndWait, LastEvent
from esb_plugins.file_kit.file_names import display_name
from esb_plugins.file_kit.file_order import HELD_AFTER_S, HOLDS_UP, latest_readable, runs_in_order
from esb_plugins.file_kit.markers import Trigger
from esb_plugins.file_kit.source_rules import RECHECK_FACTOR
from esb_plugins.file_kit.unpacking import file_fields, limits_of
from msgspec import Struct, field
lazy from esb_plugins.adapters.file import left_files

from esb import Accept, Component, Context, Location, Reach, Sample, Source, Unavailable

Listing = Mapping[Path, Sequence[FileState]]
"""The files of each watched folder."""
SEARCH_INTERVAL_S = 60.0
"""The time between two searches for unread and undeleted files. It is long, because a folder can have many files."""


class ActiveFiles(Struct, eq=False):
    """The state that all file sources of this process share.

    `in_progress` has the claimed files that they are submitting."""

    sources: list[FileSource] = []
    in_progress: set[Path] = set()
    checks: SharedChecks = field(default_factory=SharedChecks)

    def is_waiting(self, path: Path) -> bool:
        """Whether a claimed file is stored, and one of the sources waits for the end of its steps."""
        return any(path in source.waiting for source in self.sources)


class Survey(Struct, frozen=True):
    """The folders and files that one poll has found.

    `leftover` has the unfinished files that were moved into `work` earlier. While there are any, `scan` is None: it
    would be out of date by the time they are submitted.
    """

    folders: Sequence[Path]
    leftover: Mapping[Path, Sequence[Path]]
    scan: tuple[Listing, Listing] | None


class FileSource:
    """Polls a folder and claims files by renaming them into `work`. Files that were claimed before a crash are
    submitted first, under the same claim ids, so that none is lost or duplicated."""

    def __init__(self, options: FileOptions, context: Context, active: ActiveFiles, events: FileEvents) -> None:
        self._events = events
        self._options = options
        self._active = active
        self._context = context
        self._folder = context.folder / options.folder
        self._empty = EmptyFolder(self._folder, options.match, context, active.checks)
        self._share = context.share
        self._lock = FolderLock(self._folder / "work", context)
        self._end_wait = EndWait(context, options)
        self._seen = SeenFiles(context, self._end_wait, options, self._pass_over)
        self._unchanged_since: dict[tuple[Path, FileState], float] = {}
        self._last_events: dict[int, LastEvent] = {}
        """By inode, which a file keeps in `work`."""
        self._blocked: dict[str, str] = {}
        self._has_lost_share = False
        self._passed_over: dict[str, str] = {}
        self._unread: dict[str, str] = {}
        self._next_search_at = 0.0
        self._siblings: Sequence[FileOptions] = ()
        self._trigger = None if options.trigger is None else Trigger(options.trigger)
        zone = ZoneInfo(context.time_zone)
        self._done = OutcomeFolder(context.folder, options.folder, options.done, zone)
        self._bad = OutcomeFolder(context.folder, options.folder, options.bad, zone)
        unpack = limits_of(options.unpack)
        deletes = options.after == "delete"
        recheck_delay_s = 0.0 if deletes and self._trigger else RECHECK_FACTOR * options.settled_s
        done = None if deletes else self._done
        self._handover = Handover(
            context=context,
            root=self._folder,
            done=done,
            bad=self._bad,
            unpack=unpack,
            recheck_delay_s=recheck_delay_s,
            proof_of=self._find_proof,
        )
        self.waiting = self._handover.waiting

    async def run(self, accept: Accept) -> None:
        """Polls until it is cancelled."""
        try:
            await self._keep_polling(accept)
        finally:
            self._lock.release()
            await self.waiting.close()

    async def _keep_polling(self, accept: Accept) -> None:
        """Polls the folder again and again, and reports the health of the source after each poll."""
        while True:
            self._handover.stuck_files.clear()
            self._blocked.clear()
            self._has_lost_share = False
            self._passed_over.clear()
            self._siblings = self._context.siblings()
            try:
                if self._share.is_contested or self._share.is_ending():  # the lock writes, and no poll may follow
                    await self._context.thread(self._require_folder)
                if await self._lock.take_turn():
                    await self._poll(accept)
            except OSError as error:
                self._context.health("down", f"folder missing: {self._folder}: {error.strerror or error}", code="D472")
            except Unavailable as error:
                self._context.health("down", f"folder missing: {self._folder}: {error}", code="D475")
            else:
                self._report_problems()
            if not self.waiting:  # another node would take a waiting file for a leftover
                self._lock.release()
            await self._context.clock.sleep(self._empty.next_pause_s())

    def _report_problems(self) -> None:
        """Reports all problems of the latest poll as the health of the source."""
        problems = [f"{name} cannot be moved into work: {reason}" for name, reason in self._blocked.items()]
        problems += [f"{name} waits in work: {reason}" for name, reason in self._handover.stuck_files.items()]
        problems += [
            f"{display_name(path.name)} in {path.parent.name}: {reason}. Move the file away after you have corrected it"
            for path, reason in self._handover.early_files.in_bad.items()
        ]
        problems += [f"{name} is not read: {reason}" for name, reason in (self._unread | self._passed_over).items()]
        problems += filter(None, [self._handover.return_problem])
        if self._lock.is_overdue:
            problems.append(f"another node works in {self._folder} and holds its lock")
        source_rules.report_problems(self._context, problems, "D475" if self._has_lost_share else "")

    async def _poll(self, accept: Accept) -> None:
        """Submits the files that are ready, and then checks the files of earlier polls."""
        is_empty = await self._empty.is_still_empty()
        survey = None if is_empty else await self._context.thread(self._survey)
        await self._handover.recheck_bad()
        if survey is not None:
            await self._submit_found(survey, accept)
        await self._handover.finish_waiting()
        await self._handover.return_refused()
        await self._handover.recheck_accepted(self._folder)
        if self._context.clock.now() >= self._next_search_at:
            self._next_search_at = self._context.clock.now() + SEARCH_INTERVAL_S
            folders = [self._folder] if survey is None else survey.folders
            self._unread = await self._context.thread(self._find_unread, folders)
            pending = await self._context.thread(self._list_each, folders, self._list_pending)
            self._handover.resume_deletes(pending)

    def _list_pending(self, folder: Path) -> list[PendingDelete]:
        """Returns the files of this source that wait to be deleted."""
        owned = [file for file in list_pending(folder) if self._share.owns(file.claim_id)]
        return [file for file in owned if self.accepts(folder, file.name)]

    async def _submit_found(self, survey: Survey, accept: Accept) -> None:
        """Submits the files that a poll has found: first the unfinished ones of earlier runs, then those that have
        stopped changing.

        Each group is in the order of the whole source.
        """
        await self._submit_claimed(survey.leftover, accept)
        present, ready = survey.scan or await self._context.thread(self._scan, survey.folders)
        waiting = [str((folder / item.name).relative_to(self._folder)) for folder, item in self._seen.waiting]
        await self._end_wait.report(waiting)
        await self._submit_claimed(self._seen.replaced, accept)
        if self._trigger is not None:
            released = await self._claim_released(self._trigger, present, ready)
            await self._submit_claimed(released, accept)
        else:
            for folder, files in runs_in_order(ready, self._options.order):
                with self._skip_on_error(folder):
                    async with aclosing(self._claim_batches(folder, files)) as batches:
                        async for batch in batches:
                            await self._submit(batch, folder, accept)
        if not (self._options.recursive or self._share.is_contested or self._passed_over or any(present.values())):
            self._empty.note_empty()

    def _survey(self) -> Survey:
        """Lists the watched folders, their unfinished files and their new files for one poll, in one call that runs in
        a thread.
        """
        folders = self._watched_folders()
        leftover = self._list_each(folders, self._list_leftover)
        return Survey(folders, leftover, scan=None if any(leftover.values()) else self._scan(folders))

    @contextmanager
    def _skip_on_error(self, folder: Path) -> Iterator[None]:
        """Records an OSError of a subfolder, so that the others go on. An error of the watched folder is raised."""
        try:
            yield
        except OSError as error:
            if folder == self._folder:
                raise
            self._record_blocked(folder.parent, folder.name, error)

    def _list_each[T](self, folders: Sequence[Path], list_files: Callable[[Path], list[T]]) -> dict[Path, list[T]]:
        """Returns the result of `list_files` for each folder that can be listed."""
        listings = {}
        for folder in folders:
            with self._skip_on_error(folder):
                listings[folder] = list_files(folder)
        return listings

    async def _claim_released(self, trigger: Trigger, present: Listing, ready: Listing) -> dict[Path, list[Path]]:
        """Moves the data files whose marker file has arrived into `work`, and returns their new paths for each
        folder.
        """
        claimed: dict[Path, list[Path]] = {folder: [] for folder in ready if ready[folder]}
        for folder, paths in claimed.items():
            with self._skip_on_error(folder):
                on_error = partial(self._record_blocked, folder)
                releases = await self._context.thread(find_releases, trigger, folder, present[folder], ready[folder])
                for release in releases:
                    paths += await self._context.thread(claim_release, folder, folder / "work", release, on_error)
        return claimed

    async def _submit_claimed(self, claimed: Mapping[Path, Sequence[Path]], accept: Accept) -> None:
        """Submits the claimed files of several folders in the order that the option `order` gives."""
        if not any(claimed.values()):
            return
        runs = await self._context.thread(runs_in_order, claimed, self._options.order, _name_and_time)
        for folder, paths in runs:
            with self._skip_on_error(folder):
                await self._submit(paths, folder, accept)

    def _record_blocked(self, folder: Path, name: str, error: OSError) -> None:
        """Records a file or a subfolder that cannot be used now. The others are processed."""
        path = (folder / name).relative_to(self._folder)
        self._blocked[display_name(str(path))] = error.strerror or str(error)

    def _pass_over(self, folder: Path, name: str, reason: str) -> None:
        """Records why an entry is not read, for example because it is a link."""
        self._passed_over[display_name(str((folder / name).relative_to(self._folder)))] = reason

    async def _submit(self, paths: Sequence[Path], folder: Path, accept: Accept) -> None:
        """Submits claimed files, without the files that another source of the same folder is submitting."""
        in_progress = self._active.in_progress
        free_paths = [path for path in paths if path not in in_progress and not self._active.is_waiting(path)]
        in_progress.update(free_paths)
        try:
            await self._handover.submit_files(free_paths, folder, accept)
        finally:
            in_progress.difference_update(free_paths)

    async def _claim_batches(self, folder: Path, ready: Sequence[FileState]) -> AsyncGenerator[list[Path]]:
        """Claims and yields files in batches of one commit. The next batch is claimed while the current one is
        submitted; if the loop ends early, its files are leftovers for the next poll."""

        def claim(files: Sequence[FileState]) -> asyncio.Future[list[Path]]:
            arguments = (folder, folder / "work", files, self._share.new_work_id, partial(self._record_blocked, folder))
            return asyncio.ensure_future(self._context.thread(claimed_files.claim_files, *arguments))

        next_claim: asyncio.Future[list[Path]] | None = None
        try:
            for batch in split_batches(ready):
                claimed, next_claim = next_claim, claim(batch)
                if claimed is not None:
                    yield await claimed
            if next_claim is not None:
                yield await next_claim
        finally:
            if next_claim is not None:
                next_claim.cancel()
                await asyncio.gather(next_claim, return_exceptions=True)

    def _list_leftover(self, folder: Path) -> list[Path]:
        """Returns the files of this source that an earlier run claimed or was about to claim. Files that no source
        matches any more, after a change of the configuration, are reported as stuck."""
        finish_releases(folder, folder / "work", partial(self._record_blocked, folder))
        leftover = []
        for path in claimed_files.list_claimed(folder / "work"):
            claim_id, name = claimed_files.split_claimed(path)
            if not self._share.owns(claim_id) or self._belongs_to_sibling(folder, name):
                continue
            if self._active.is_waiting(path):
                continue
            if self.accepts(folder, name):
                leftover.append(path)
            elif not any(source.accepts(folder, name) for source in self._active.sources):
                reason = (
                    f"no route takes this name any more. Move the file to {folder.name} under a name that a route reads"
                )
                self._handover.stuck_files[display_name(name)] = reason
        return leftover

    def watches(self, folder: Path) -> bool:
        """Whether this source reads files of this folder."""
        return self._watches(self._options, folder)

    def _watches(self, options: FileOptions, folder: Path) -> bool:
        """Whether a source with these options reads files of this folder."""
        watched = self._folder if options is self._options else self._context.folder / options.folder
        return folder == watched or (options.recursive and watched in folder.parents)

    def accepts(self, folder: Path, name: str) -> bool:
        """Whether this source reads a file of this name in this folder."""
        return _fits_match(self._options, name, capitals=False) and self.watches(folder)

    def _takes(self, folder: Path, name: str) -> bool:
        """Whether this source reads a file now, and leaves it to no other process or source of the folder."""
        return self._share.takes(name) and not self._belongs_to_sibling(folder, name)

    def _belongs_to_sibling(self, folder: Path, name: str) -> bool:
        """Whether a file is left to another source, because only that one matches its upper and lower case too.

        This also holds while the other source is paused."""
        return not _fits_match(self._options, name, capitals=True) and any(
            _fits_match(other, name, capitals=True) and self._watches(other, folder) for other in self._siblings
        )

    def _find_unread(self, folders: Sequence[Path]) -> dict[str, str]:
        """Returns the old files that no source reads, with the reasons.

        Only the first source of a folder finds them."""
        unread: dict[str, str] = {}
        for folder in folders:
            watching = [source for source in self._active.sources if source.watches(folder)]
            if watching[:1] == [self]:
                with suppress(OSError):
                    explain = partial(explain_unread, folder, watching)
                    reasons = find_unread(folder, self._context.clock.now(), explain)
                    unread |= {
                        display_name(str((folder / name).relative_to(self._folder))): reasons[name] for name in reasons
                    }
        return unread

    def unread_reason(self, folder: Path, name: str) -> Unread | None:
        """Returns why this source does not read a file, or None if it will, or if the file is meant to stay."""
        if any(_leaves(other, name) and self._watches(other, folder) for other in self._siblings):
            return None
        trigger = self._trigger
        if trigger is not None and trigger.is_marker(name):
            reason = "it is a marker file, and its data file is missing"
            return Unread(reason, source_rules.UNREAD_AFTER_S, is_about_marker=True)
        if name.endswith(".bad.csv"):
            return Unread("its name ends in .bad.csv. If its rows are corrected, give it another name", 0.0)
        if not self.accepts(folder, name) or not file_names.matches(name, self._options.match):
            return Unread(
                "no route reads a file of this name. Correct the option match, or rename the file",
                source_rules.UNREAD_AFTER_S,
            )
        if trigger is None:
            return None
        age = source_rules.MARKER_AFTER_S if trigger.is_shared else source_rules.UNREAD_AFTER_S
        return Unread(f"it waits for its marker file {trigger.marker_name(name)}", age, is_about_marker=True)

    def _watched_folders(self) -> list[Path]:
        """Returns the watched folder, and with `recursive` its subfolders except `work`, `done`, `bad` and hidden ones.
        Raises OSError or Unavailable when the folder is not available."""
        self._require_folder()
        if not self._options.recursive:
            return [self._folder]
        folders = [self._folder]
        for parent_name, names, _ in os.walk(self._folder, onerror=self._record_unreadable, followlinks=False):
            parent = Path(parent_name)
            names[:] = sorted(name for name in names if not self._is_own_folder(parent / name, parent))
            folders += [parent / name for name in names]
        for subfolder in folders[1:]:
            with suppress(OSError):  # the poll of that folder reports it
                if not subfolder.is_symlink():
                    continue
                for path in subfolder.iterdir():
                    if path.is_dir() and not self._is_own_folder(path, subfolder):
                        self._pass_over(subfolder, path.name, "it is a subfolder behind a link")
        return self._without_unmounted(folders)

    def _record_unreadable(self, error: OSError) -> None:
        """Records a subfolder that `os.walk` cannot list."""
        if error.filename != str(self._folder):
            self._record_blocked(self._folder, os.path.relpath(error.filename, self._folder), error)

    def _require_folder(self) -> None:
        """Raises OSError if the folder is missing, and Unavailable if it, `done` or `bad` has lost its share."""
        now = self._context.clock.now()
        for folder in (self._folder, self._done.path_at(self._folder, now), self._bad.path_at(self._folder, now)):
            self._context.mounts.require(folder)
        self._folder.stat()

    def _without_unmounted(self, folders: Sequence[Path]) -> list[Path]:
        """Returns the folders whose share is mounted, and records the others as problems.

        A subfolder that has vanished with its share is recorded too."""
        mounts = self._context.mounts
        known = filter(self._enters, mounts.list_below(self._folder))
        lost = set()
        for folder in sorted({*folders, *known}):
            try:
                mounts.require(folder)
            except Unavailable as error:
                if folder == self._folder:
                    raise
                lost.add(folder)
                self._has_lost_share = True
                self._pass_over(folder.parent, folder.name, str(error))
        return [folder for folder in folders if folder not in lost]

    def _enters(self, subfolder: Path) -> bool:
        """Whether `recursive` leads into this subfolder."""
        levels = [level for level in (subfolder, *subfolder.parents) if self._folder in level.parents]
        return not any(self._is_own_folder(level, level.parent) for level in levels)

    def _is_own_folder(self, folder: Path, parent: Path) -> bool:
        """Whether a subfolder is left out, because it is `work`, `done`, `bad` or hidden."""
        hidden = folder.name == "work" or folder.name.startswith(".")
        return hidden or self._done.matches(folder, parent) or self._bad.matches(folder, parent)

    def _list_files(self, folder: Path) -> list[FileState]:
        """Returns the files of a folder that are for this source, settled or not, without marker files."""
        takes = partial(self._takes, folder)
        pass_over = partial(self._pass_over, folder)
        found = claimed_files.scan_folder(folder, self._options.match, takes, pass_over)
        return [item for item in found if not (self._trigger and self._trigger.is_marker(item.name))]

    def _find_last_events(self, present: Listing) -> dict[tuple[Path, FileState], LastEvent]:
        """Returns the last event of each listed file. With a trigger no folder is watched."""
        if self._trigger is not None:
            return {}
        events = {folder: self._events.in_folder(folder) for folder in present}
        return {(folder, item): events[folder].get(item.name, "") for folder in present for item in present[folder]}

    def _find_proof(self, inode: int) -> Mapping[str, bool]:
        return self._end_wait.proof_fields(self._last_events.get(inode, ""))

    def _scan(self, folders: Sequence[Path]) -> tuple[Listing, Listing]:
        """Returns two listings: all files, and the files that can be read now.

        A file can be read if its size and time have not changed for `settled`, by the clock of the bus, and if it would
        overtake no other file."""
        begun = self._context.clock.now()
        present = self._list_each(folders, self._list_files)
        now = self._context.clock.now()  # a listing may be slow: only the time between two of them is certain
        keys = ((folder, item) for folder, items in present.items() for item in items)
        since = {key: self._unchanged_since.get(key, now) for key in keys}
        self._unchanged_since = since
        unsettled = {key for key, time in since.items() if max(begun - time, 0) < self._options.settled_s}
        events = self._find_last_events(present)
        self._last_events = {item.inode: event for (_, item), event in events.items()}
        needed_ends = {
            (folder, item): self._end_wait.needed_end(
                events.get((folder, item), ""), unchanged_s=begun - time, age_s=begun - item.mtime / 1e9
            )
            for (folder, item), time in since.items()
            if (folder, item) not in unsettled
        }
        self._seen.review(present, needed_ends)
        unsettled |= self._seen.waiting
        latest = latest_readable((item.mtime for _, item in unsettled), self._options.order)
        overdue = begun - max(self._options.settled_s, self._end_wait.seconds) - HELD_AFTER_S
        if any(item.mtime > latest and time <= overdue for (_, item), time in since.items()):
            oldest_folder, oldest = min(unsettled, key=lambda key: key[1].mtime)
            self._pass_over(oldest_folder, oldest.name, HOLDS_UP)
        return present, {
            folder: [item for item in items if item.mtime <= latest and (folder, item) not in unsettled]
            for folder, items in present.items()
        }


def _name_and_time(claimed: Path) -> tuple[str, float]:
    """Returns the original name and the modification time of a claimed file, by which it is sorted."""
    with suppress(OSError):  # the handover reports a file that cannot be read
        return claimed_files.split_claimed(claimed)[1], claimed.lstat().st_mtime_ns
    return "", 0


def _fits_match(options: FileOptions, name: str, *, capitals: bool) -> bool:
    """Whether a name fits one of the patterns of `match`. With `capitals`, upper and lower case must fit too."""
    return any(file_names.fits(name, pattern, capitals=capitals) for pattern in file_names.as_patterns(options.match))


def _leaves(options: FileOptions, name: str) -> bool:
    """Whether a source uses a file of this name, and leaves it in place."""
    if options.after != "leave":
        return False
    is_marker = options.trigger is not None and Trigger(options.trigger).is_marker(name)
    return is_marker or file_names.matches(name, options.match)


def _has_read_files(options: FileOptions, context: Context, folder: Path) -> bool:
    """Whether a subfolder is `work`, `done` or `bad`. They may be from another source, or from an earlier `after`."""
    if not options.recursive:
        return False
    zone = ZoneInfo(context.time_zone)
    neighbours = [other for other in context.siblings() if folder.is_relative_to(context.folder / other.folder)]
    return folder.name == "work" or any(
        OutcomeFolder(context.folder, source.folder, name, zone).matches(folder, folder.parent)
        for source in (options, *neighbours)
        for name in (source.done, source.bad)
    )


def explain_unread(folder: Path, sources: Sequence[FileSource], name: str) -> Unread | None:
    """Returns why none of these sources reads a file, or None if one of them will."""
    reasons = [source.unread_reason(folder, name) for source in sources]
    known = [reason for reason in reasons if reason is not None]
    if len(known) < len(reasons):
        return None
    return next((item for item in known if item.is_about_marker), known[0])


def open_source(options: FileOptions, context: Context) -> AbstractAsyncContextManager[Source]:
    """Opens the source that claims its files, or with `after = "leave"` the one that only reads them."""
    check_options(options)
    if options.after != "leave":
        return _open_claiming(options, context)
    return left_files.open_source(options.folder, options, partial(_has_read_files, options, context), context)


@asynccontextmanager
async def _open_claiming(options: FileOptions, context: Context) -> AsyncIterator[FileSource]:
    """Opens a `FileSource`, which moves the files that it reads, and makes it known to the other file sources of this
    process.
    """
    active = await context.shared("file sources", lambda: nullcontext(ActiveFiles()))
    source = FileSource(options, context, active, await shared_events(context))
    active.sources.append(source)
    try:
        async with context.mounts.watch(context.folder / options.folder):
            yield source
    finally:
        active.sources.remove(source)


async def _real_location(options: FileOptions, context: Context) -> Location:
    return Location("", await left_files.find_real_folder(options.folder, context))


def _reach(options: FileOptions) -> Reach:
    """Returns the folders in which the source changes files: the watched one, `done` and `bad`."""
    outcomes = (OutcomeFolder(Path(), options.folder, name, ZoneInfo("UTC")) for name in (options.done, options.bad))
    return Reach(writes=[options.folder, *(str(item.path_at(Path(options.folder), 0)) for item in outcomes)])


SOURCE = Component(
    kind="source",
    name="file",
    about="Reads files from a folder",
    options=FileOptions,
    main="folder",
    source_fields=lambda options: [*file_fields(options.unpack), "path", "folder", "mtime"],
    own_braces=("done", "bad"),
    reach=_reach,
    locations=lambda options: Location.of_files("", options.folder, options.match, options.recursive),
    open=open_source,
    traits=lambda options: ["files", "folder", "waits", "polls", "runs at open"],
    trusted=True,
    check=check_options,
    exclusive_names=exclusive_names,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        source_peer=source_peer,
    ),
    example='from = { file = "drop", match = "*.xml", settled = "2s" }',
    placement="one node",
    rereads=lambda options: options.after == "leave",
    real_location=_real_location,
    shares=lambda options: options.after != "leave" and options.trigger is None and options.order == "path",
)
