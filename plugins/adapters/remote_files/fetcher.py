"""Claims and downloads the files that a poll has chosen, and hands them over in their order."""

from collections import Counter, deque
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from posixpath import basename
from typing import Final

from esb_plugins.adapters.remote_files.batch import Batch, Place
from esb_plugins.adapters.remote_files.delayed_files import DelayedFiles
from esb_plugins.adapters.remote_files.download import MAX_INLINE_BYTES, Download, Fetched, TooLarge, measure
from esb_plugins.adapters.remote_files.handover import Handover
from esb_plugins.adapters.remote_files.listing import Listing
from esb_plugins.adapters.remote_files.options import SourceOptions
from esb_plugins.adapters.remote_files.overlap import NameLocks, overlap
from esb_plugins.adapters.remote_files.pooling import count_files_at_once
from esb_plugins.adapters.remote_files.problems import Problems
from esb_plugins.adapters.remote_files.remote_file import RemoteFile, new_claim
from esb_plugins.adapters.remote_files.seen_files import SeenFiles
from esb_plugins.adapters.remote_files.session import InUse, Refused, Session
from esb_plugins.file_kit.end_wait import NeededEnd
from esb_plugins.file_kit.file_names import display_name
from msgspec.structs import replace

from esb import Accept, Context, DeliveryError, describe

MAX_PAUSE_S: Final = 30.0
"""The longest wait between two readings of a file."""


class BrokenDownload(Exception):
    """A download has ended in the middle, and its session with it."""


class Fetcher:
    """Reads the files of one source in batches.

    `delayed` has the files that wait on the server, and `seen` their copies. `breaks` counts the broken downloads of
    each file. The `interrupted` files of a broken batch keep their turn, although later ones may be claimed already.
    """

    def __init__(
        self, options: SourceOptions, context: Context, listing: Listing, handover: Handover, problems: Problems
    ) -> None:
        self._options = options
        self._context = context
        self._listing = listing
        self._handover = handover
        self._problems = problems
        self._names = NameLocks()
        self._may_overlap = options.order == "path"
        """A strict `order` lets downloads overlap only once the server has given a file twice. Otherwise a download
        behind a broken one could neither be stored nor be given up."""
        self.delayed = DelayedFiles(options.order)
        self.seen = SeenFiles(context, listing.end_wait, options.settled_s, problems)
        self.breaks: Counter[RemoteFile] = Counter()
        self.interrupted: set[RemoteFile] = set()
        self.too_large: set[RemoteFile] = set()

    def review(self) -> None:
        """Drops the state of the files that the new listing lacks."""
        self.breaks = Counter({file: count for file, count in self.breaks.items() if file in self._listing.since})
        self.too_large = {file for file in self.too_large if file in self._listing.since}
        self.delayed.review(self._listing.since, self._listing.needed_end)

    async def claim(self, session: Session, file: RemoteFile, claim: str) -> RemoteFile:
        """Reserves a file on the server for this source, by renaming it to a name with the id `claim`.

        Does nothing if the file has such an id already, or the source renames no files.
        """
        if file.claim or not self._options.renames:
            return file
        claimed = replace(file, claim=claim)
        self._listing.since[claimed] = self._listing.since[file]
        await session.rename(file.path, claimed.path)
        return claimed

    async def submit(self, session: Session, files: deque[RemoteFile], accept: Accept) -> None:
        """Downloads files of one folder, stores them, and then removes them. Raises Refusal or StoreError when one of
        them must be offered again."""
        while files and not self._context.share.is_ending():
            with ExitStack() as spools:
                batch = Batch(spools)
                try:
                    await self._fetch_batch(session, batch, files)
                except BrokenDownload, DeliveryError, OSError:
                    await self._rescue(session, batch, accept)
                    raise
                complete = await self._without_changing(session, batch.list_unbroken())
                await self._submit_overwritten(complete, accept)
                await self._handover.store(session, complete, accept)

    async def _fetch_batch(self, session: Session, batch: Batch, files: deque[RemoteFile]) -> None:
        """Downloads the next files. If more are left, it tests whether their downloads may overlap."""
        at_once = count_files_at_once(self._options) if self._may_overlap else 1
        with self._problems.sorting():
            await overlap(batch.take(files), partial(self._fill, session), at_once)
        if files and not self._may_overlap:
            small = next((item for item in batch.list_unbroken() if 0 < item.size <= MAX_INLINE_BYTES), None)
            self._may_overlap = small is not None and await _can_read_again(session, small)

    async def _rescue(self, session: Session, batch: Batch, accept: Accept) -> None:
        """Stores the downloads of a broken batch.

        One that overtakes another is stored only if it might be lost, which a strict `order` has ruled out.
        """

        async def store(fetched: Sequence[Fetched]) -> None:
            await self._submit_overwritten(fetched, accept)
            await self._handover.rescue(fetched, accept)

        self.interrupted = batch.find_broken() if self._options.renames else set()
        await store(batch.list_unbroken())
        if self._options.order == "path":
            for item in await _without_readable(session, batch.list_behind_break()):
                await store([item])

    async def _submit_overwritten(self, complete: Sequence[Fetched], accept: Accept) -> None:
        """Submits the waiting contents that these files, or other waiting files, have overwritten."""
        for item in complete:
            await self.seen.note_claimed(item)
        await self.seen.submit_replaced(self._handover.stored, accept)

    async def _fill(self, session: Session, place: Place) -> None:
        """Fetches the file of one place in a batch, while the other places are filled too."""
        try:
            async with self._names.lock_for(place.listed.name):
                await self._fetch_or_look(session, place)
            place.is_broken = False
        finally:
            place.claimed.set()
            place.ended.set()

    async def _fetch_or_look(self, session: Session, place: Place) -> None:
        listed = place.listed
        needs_look = self._options.rename_overwrites and bool(self._listing.needed_end(listed))
        if self._options.rename_overwrites and not needs_look:
            await self._wait_for_older(place)  # a claim could not be taken back
        is_behind = self.delayed.is_behind(listed)
        if is_behind and listed.claim:
            return  # its sender cannot overwrite it
        if self._options.renames and not listed.claim and (is_behind or needs_look):
            await self._fetch_after_look(session, place)
        else:
            await self._fetch(session, place, listed)

    async def _wait_for_older(self, place: Place) -> None:
        """Waits until it is known whether an unfinished file of the batch holds up this one."""
        if self.delayed.may_fall_behind(place.listed):
            for earlier in place.earlier():
                await earlier.ended.wait()

    async def _claim_in_turn(self, session: Session, place: Place, listed: RemoteFile) -> RemoteFile:
        """Claims a file after the earlier ones, because claimed files are read first after a crash."""
        if self._options.renames and self._options.requests_per_session == 1:  # one session keeps the order itself
            for earlier in place.earlier():
                await earlier.claimed.wait()
        file = await self.claim(session, listed, new_claim())
        place.claimed.set()
        return file

    async def _fetch(self, session: Session, place: Place, listed: RemoteFile) -> int:
        """Claims and downloads a file, and puts it in its place unless it must wait. Returns the downloaded bytes."""
        size = 0
        with self._problems.reporting(listed.path, "cannot be renamed"):
            file = await self._claim_in_turn(session, place, listed)
            with self._problems.reporting(file.path, "cannot be read"):
                item = await self._download(session, file, place)
                is_new = not self._handover.is_stored(item.file, item.sha256)
                delay = await self._find_delay(session, place, item) if is_new else None
                if delay is not None:
                    await self._leave_waiting(item, await self._put_back(session, file, listed), delay)
                elif is_new:
                    place.fetched = item
                size = item.size
        return size

    async def _fetch_after_look(self, session: Session, place: Place) -> None:
        """Downloads a file before renaming it, to see whether it seems incomplete and must wait.

        If it need not wait, it is claimed and fetched as by `_fetch`. This is for protocols on which renaming a waiting
        file back could replace a new upload.
        """
        listed = place.listed
        with self._problems.reporting(listed.path, "cannot be read"):
            item = await self._download(session, listed, place)
            delay = await self._find_delay(session, place, item)
            if delay is not None:
                await self._leave_waiting(item, listed, delay)
                return
            try:
                file = await self._claim_in_turn(session, place, listed)
            except Refused:
                if await session.size(listed.path) is not None:
                    await self._fetch(session, place, listed)  # reports the refusal
                else:
                    place.fetched = item  # some servers let a file be read only once, and the content must not be lost
                return
            size = await self._fetch(session, place, file)
            if item.size and not size:
                place.fetched = item.claimed_as(file)

    async def _find_delay(self, session: Session, place: Place, item: Fetched) -> NeededEnd | None:
        """Returns the end for which a downloaded file waits, "" if it only waits behind another file, or else None."""
        await self._wait_for_older(place)
        file = item.file
        needed = "" if self.seen.has_waited(item) else self._listing.needed_end(file)
        lacks_end = self._listing.end_wait.lacks_end
        if needed and not await self._context.thread(lacks_end, needed, file.name, item.message.body):
            needed = ""
        must_wait = bool(needed) or self.delayed.is_behind(file)
        return needed if must_wait and await _can_read_again(session, item) else None

    async def _put_back(self, session: Session, file: RemoteFile, listed: RemoteFile) -> RemoteFile:
        """Renames a file that seems incomplete back to its listed name, so that its sender can resume the upload.

        Returns the file under the name that it has afterwards.
        """
        with suppress(Refused):
            if file != listed and await session.size(listed.path) is None:
                await session.rename(file.path, listed.path)
                return listed
        return file

    async def _leave_waiting(self, item: Fetched, file: RemoteFile, needed: NeededEnd) -> None:
        """Lets a download wait on the server as `file`, and keeps a copy if its sender can overwrite it there."""
        if file.claim:
            await self.seen.note_claimed(item)
        else:
            await self.seen.note_waiting(item, file, self._identify(file, item.sha256))
        self.delayed.add(file, needed)

    async def _download(self, session: Session, file: RemoteFile, place: Place) -> Fetched:
        download = Download(file, place.spools, self._context, self._options)
        try:
            fetched = await download.fetch(session, self._listing.root, partial(self._identify, file))
        except OSError as error:
            self.breaks[file] += 1
            if isinstance(error, TooLarge):
                self.too_large.add(file)
                del self.breaks[file]
            raise BrokenDownload(f"the download of {display_name(file.path)} failed: {describe(error)}") from error
        self.breaks.pop(file, None)
        place.size = fetched.size
        about = {**fetched.message.about, **self._listing.proof_fields(file)}
        return replace(fetched, message=replace(fetched.message, about=about))

    def _identify(self, file: RemoteFile, sha256: str) -> str:
        """Returns the first part of a file's source ID. Two files without a time that have the same name and content
        differ in the time since which they are listed."""
        if file.claim:
            return file.claim
        identity = self._handover.stored.identify(file, sha256)
        return identity if file.has_state else f"{identity}-{self._listing.since[file]}"

    async def _without_changing(self, session: Session, batch: list[Fetched]) -> list[Fetched]:
        """Leaves out the files that are still being written. A listed size proves nothing about a file that is longer,
        so that file must be listed and read in the same way after a pause."""
        doubtful = {basename(item.file.path): item for item in batch if item.size != item.file.size}
        if not doubtful:
            return batch
        await self._context.clock.sleep(min(self._options.settled_s, MAX_PAUSE_S))
        folder = batch[0].file.folder
        changing = set()
        for entry in await session.entries(folder, lambda name: name in doubtful):
            if (item := doubtful.get(entry.name)) is None:
                continue
            if RemoteFile.of(folder, entry) != item.file:
                changing.add(item.file)
                continue
            with suppress(Refused):  # some servers let a file be read only once, and the content must not be lost
                if (await measure(session, item.file.path))[1].hex() != item.sha256:
                    self._problems.add(item.file.path, "is not read yet: its content has changed between two readings")
                    changing.add(item.file)
        return [item for item in batch if item.file not in changing]


async def _can_read_again(session: Session, item: Fetched) -> bool:
    """Whether a downloaded file can wait on its server. Some servers let a file be read only once."""
    try:
        size, _ = await measure(session, item.file.path)
    except InUse:
        return True
    except Refused:
        return False
    return size >= item.size


async def _without_readable(session: Session, fetched: Sequence[Fetched]) -> list[Fetched]:
    """Leaves out the downloads that the server is known to give again, and that can therefore wait for their turn."""
    readable = set()
    with suppress(DeliveryError, OSError):
        for item in fetched:
            if await _can_read_again(session, item):
                readable.add(item.file)
    return [item for item in fetched if item.file not in readable]
