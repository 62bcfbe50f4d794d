"""Recognises the corrected copy of a faulty file in a route whose rows have no idempotency key.

Equal rows are no proof of a repeat. They are therefore parked, and an operator can still send them.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.staged.part_reader import MOVED_PARTS, PartReader
from esb.engine.staged.reader_thread import ReaderThread
from esb.engine.staged.row_likeness import Rows, as_numbers, is_reformatted, mark_repeats
from esb.engine.store.records import DuplicatePolicy, NewMessage, Original, file_name
from esb.engine.store.staged import faulty_files
from esb.engine.store.staged.corrections import has_pruned_writes, has_written
from esb.engine.store.staged.faulty_files import UNREAD_ROW, FaultyFile, is_in_returned_order, split_digests
from esb.engine.store.staged.returned_files import find_originals
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.store import Store
from esb.errors import MessageError
from esb.message.causes import Cause

SAMPLE_ROWS = 200
"""The beginning of a file by which earlier files are looked up."""
SAMPLE_BYTES = 16_384


class Correction(Struct, frozen=True):
    """Describes how a file corrects the earlier faulty file `name`: which of its parts are repeats, and which are new.

    `repeated` has a byte for each part, 1 if it came before. Without `is_exact` those parts are only alike. With a
    `doubt` it is unknown which parts are new. `replaced`, `corrects` and `resembles` have the same meaning as in
    `SplitFile`. `faults` are the rows in the store of the bad parts that are not corrected yet, and `originals` the row
    that each new part corrects, if that is known. With `written` the new parts wait for a decision. The default
    corrects nothing.
    """

    name: str = ""
    repeated: bytes = b""
    replaced: Sequence[int] = ()
    corrects: str = ""
    is_exact: bool = True
    resembles: str = ""
    doubt: str = ""
    faults: Sequence[int] = ()
    originals: Mapping[int, int] = {}
    written: str = ""
    ages: Mapping[int, int] = {}
    """The `originals` of a whole file, also of rows without writes. Returned rows get their age in another way."""

    def find_corrected(self, parts: Sequence[NewMessage]) -> dict[str, int]:
        """Maps the id of each part that corrects a bad part to the store row of that part, for `Progress.corrected`."""
        return {new.uid: self.ages[new.part or 0] for new in parts if new.part in self.ages} if self.ages else {}

    def hold_repeats(self, parts: Sequence[NewMessage], policy: DuplicatePolicy) -> Sequence[NewMessage]:
        """Returns the parts of a corrected file, with those that already came in the earlier file parked or dropped as
        duplicates.

        All are parked if it is uncertain how the two files relate (`doubt`).
        """
        if not (self.doubt or self.repeated):
            return parts
        reason = self.doubt or (
            f"duplicate: this row came before in the file {self.name!r}, which this file seems to correct"
        )
        cause: Cause = "" if self.doubt else "duplicate"
        return [
            new.ended("dropped" if policy == "drop" and self.is_exact else "unmatched", reason, cause)
            if (self.doubt or self._is_repeated(new.part or 0)) and new.state != "dropped"
            else self._with_original(new)
            for new in parts
        ]

    def _with_original(self, new: NewMessage) -> NewMessage:
        """Links a new part to the bad part that it corrects, or parks it if it could repeat a write."""
        if self.written and new.state != "dropped":
            return new.ended("unmatched", self.written)
        row = self.originals.get(new.part or 0)
        return new if row is None else replace(new, original=Original(row))

    def _is_repeated(self, part: int) -> bool:
        return any(self.repeated[part - 1 : part])


async def find_correction(store: Store, row: OpenMessage, reader: PartReader, thread: ReaderThread) -> Correction:
    """Compares a file with the faulty files of its folder, and returns how it corrects one of them. Raises MessageError
    when it is itself one of them, and an edit has moved the parts that are made already.
    """
    sender = faulty_files.sender_of(row.route, row.source)
    if row.parts_done:
        await _require_unmoved(store, row, reader, thread)
    head, sample = await thread.run(lambda: (reader.read_head(SAMPLE_BYTES), reader.read_rows(SAMPLE_ROWS)))
    now = store.clock.now()
    returned = await store.read(faulty_files.find_by_reason, sender, head, now)
    uids = returned or await store.read(faulty_files.find_by_rows, sender, sample.digests, now)
    if not returned:
        name = file_name(row.source)
        for uid in await store.read(faulty_files.find_by_name, sender, name, now):
            if uid not in uids and await _examine(store, uid, partial(_may_match, sample=sample, name=name)):
                uids.append(uid)
        uids = [uid for uid in uids if not await store.read(faulty_files.is_settled, uid)]
    originals = (
        await store.read(find_originals, row, reader.returned_head) if reader.may_write and reader.returned_head else []
    )
    uids = [uid for uid in uids if uid != row.uid]
    if not (uids or originals):
        return Correction()
    rows = await thread.run(reader.read_rows)
    found = await _choose(store, uids, rows, is_returned=bool(returned))
    # Returned rows whose reasons were edited have only probable originals: they inherit no write, and repeat none.
    if originals and not found.name:
        count = len(as_numbers(rows.digests))
        if count:
            found = Correction(file_name(row.source), repeated=bytes(count), faults=originals[:count])
    return await store.read(_guard_writes, found, head if returned else b"") if reader.may_write else found


def _guard_writes(db: sqlite3.Connection, found: Correction, returned: bytes) -> Correction:
    """Keeps the corrected rows of a file from repeating the writes to other systems that their bad rows have made.

    It changes the correction so that it parks its new rows, if a bad row has made a write that its corrected row cannot
    inherit. `returned` is the head of a file of returned rows, which the sender may have sorted.
    """
    is_pruned = any(has_pruned_writes(db, row) for row in found.faults)
    if not (is_pruned or any(has_written(db, row) for row in found.faults)):
        return replace(found, originals={})
    rows = found.originals.values()
    is_whole = len(returned) < SAMPLE_BYTES
    is_in_order = not returned or len(rows) == 1 or is_in_returned_order(db, rows, returned, is_whole=is_whole)
    if rows and is_in_order and not is_pruned:
        return found
    why = "their answers are no longer stored" if is_pruned else "it is not known which rows correct them"
    written = (
        f"bad rows of {found.name!r} have made writes, and {why}. "
        "A release of a corrected row makes these writes again, so correct and release the held row instead"
    )
    return replace(found, replaced=(), written=written, doubt=found.doubt and f"{found.doubt}; {written}")


async def _require_unmoved(store: Store, row: OpenMessage, reader: PartReader, thread: ReaderThread) -> None:
    """Raises MessageError if an edit of a partly split file has changed the good parts that are made already."""
    own = await store.read(faulty_files.read_file, row.uid)
    if own is not None and row.size != row.source["size"]:
        made = await thread.run(reader.read_rows, row.parts_done)
        if await thread.run(_has_moved, own, made.digests):
            raise MessageError(MOVED_PARTS, code="M283")


async def _examine[T](store: Store, uid: str, question: Callable[[FaultyFile], T]) -> T | None:
    """Loads one faulty file and returns the result of `question` for it, or None if the file is forgotten. Only one
    file is in memory at a time, because a million rows take 16 MB.
    """
    file = await store.read(faulty_files.read_file, uid)
    return None if file is None else await asyncio.to_thread(question, file)


def _may_match(file: FaultyFile, sample: Rows, name: str) -> bool:
    """A quick test whether a new file may be a correction of this faulty one, by its name or its first rows. Only then
    are all rows compared.
    """
    if file.digests.endswith(UNREAD_ROW):
        return faulty_files.is_same_name(file.name, name)
    wanted = set(as_numbers(sample.likenesses))
    return any(item in wanted for item in as_numbers(file.likenesses)) or _is_reformatted(file, sample)


async def _choose(store: Store, uids: Sequence[str], rows: Rows, *, is_returned: bool) -> Correction:
    """Returns the most certain match between these rows and one of the faulty files `uids`: exact, alike, or doubtful.
    Without a match it returns the empty correction.
    """
    ways = [partial(_match_exactly, rows=rows, is_returned=is_returned)]
    if not is_returned:
        ways += [partial(_match_by_likeness, rows=rows), partial(_match_with_doubt, rows=rows)]
    for way in ways:
        for uid in uids:
            if (found := await _examine(store, uid, partial(_guard_shared, way=way))) is not None:
                return found
    return Correction()


def _guard_shared(file: FaultyFile, way: Callable[[FaultyFile], Correction | None]) -> Correction | None:
    """Keeps a corrected row from going twice to the targets that have accepted the original row.

    It matches a faulty file with the function `way`. The correction parks its new rows if a row that one target has
    refused has also gone to others.
    """
    found = way(file)
    if found is None or file.shared.isdisjoint(found.faults):
        return found
    written = (
        f"bad rows of {file.name!r} have further recipients than the target that has refused them. "
        "A release of a corrected row sends it to all, so correct and release the held delivery instead"
    )
    return replace(found, replaced=(), written=written, doubt=found.doubt and f"{found.doubt}; {written}")


def _match_exactly(file: FaultyFile, rows: Rows, *, is_returned: bool) -> Correction | None:
    """Returns how the rows correct the faulty file if their exact digests show it, else None."""
    found = compare(file, rows.digests, is_returned=is_returned)
    return None if found is None else replace(found, is_exact=found.is_exact and not file.is_parked)


def _match_by_likeness(file: FaultyFile, rows: Rows) -> Correction | None:
    """Returns how the rows correct the faulty file if their loose fingerprints show it, else None."""
    if not (file.likenesses and _is_changed(file, rows.digests)):
        return None
    found = compare(file, rows.likenesses, is_returned=False, by_likeness=True)
    return None if found is None else replace(found, is_exact=False)


def _match_with_doubt(file: FaultyFile, rows: Rows) -> Correction | None:
    """Handles a file that looks like a correction of an earlier faulty file, but whose rows cannot be paired with it.

    Returns a correction that parks all rows of such a file, and None for any other.
    """
    if file.is_decided or not (_is_changed(file, rows.digests) and _resembles(file, rows)):
        return None
    faults = [row for row in file.bad.values() if row not in file.handled]
    return Correction(file.name, is_exact=False, resembles=file.uid, doubt=_describe_doubt(file), faults=faults)


def _is_changed(file: FaultyFile, rows: bytes) -> bool:
    """Whether these row digests lack at least one bad row of the faulty file, or that file was cut off."""
    before = as_numbers(file.digests)
    return file.is_cut_off or bool({before[part - 1] for part in file.bad}.difference(as_numbers(rows)))


def _resembles(file: FaultyFile, rows: Rows) -> bool:
    """Whether these rows have most good rows of the file. In a file of the same length half of them are enough, or
    the first ones in another format. Only rows that were read count; without any, the name has decided."""
    before, after = (file.likenesses, rows.likenesses) if file.likenesses else (file.digests, rows.digests)
    is_read = bytes(item != UNREAD_ROW for part, item in enumerate(split_digests(before), 1) if part not in file.bad)
    good = sum(is_read)
    if is_read and not good:
        return True
    common = sum(mark_repeats(before, file.bad, after))
    if 2 * common > good:
        return True
    is_as_long = len(after) >= len(before) if file.is_cut_off else len(after) == len(before)
    return is_as_long and (0 < 2 * common == good or _is_reformatted(file, rows))


def _is_reformatted(file: FaultyFile, rows: Rows) -> bool:
    """Whether the rows begin like the good rows of the faulty file, in the same order, but with some cells in another
    format.
    """
    pairs = [pair for part, pair in enumerate(zip(file.cells, rows.cells, strict=False), 1) if part not in file.bad]
    alike = [(old, new) for old, new in pairs if is_reformatted(old, new)]
    return 2 * len(alike) > len(pairs) and any(old != new for old, new in alike)


def _describe_doubt(file: FaultyFile) -> str:
    """Returns the reason for parking all rows of a file that only resembles this faulty one. The text names the rows
    that were never delivered.
    """
    is_cut_off = file.is_cut_off and file.row not in file.handled
    end = f" (the first {len(file.digests) // faulty_files.DIGEST_BYTES})" if is_cut_off else ""
    sent = "parked" if file.is_parked else "sent"
    return (
        f"possible duplicate: this file seems to correct {file.name!r}, whose rows were {sent}{end}"
        f"{' except ' + ', '.join(file.places) if file.places else ''}, but other rows differ too. "
        "Compare the two files, and release the rows that are new (all, if it is a new file)"
    )


def _has_moved(file: FaultyFile, digests: bytes) -> bool:
    """Whether an edit has changed or moved a good row of the faulty file: `digests` has another digest at its
    position.
    """
    pairs = zip(split_digests(file.digests), split_digests(digests), strict=False)
    return any(old not in (new, UNREAD_ROW) and part not in file.bad for part, (old, new) in enumerate(pairs, 1))


def compare(file: FaultyFile, rows: bytes, *, is_returned: bool, by_likeness: bool = False) -> Correction | None:
    """Compares the row digests of a new file with a faulty file, and returns how they correct it, or None if they do
    not.

    They must have all its good rows and lack a bad one, unless it was cut off. Rows that were returned to the sender
    must be as many as its bad ones.
    """
    before = file.likenesses if by_likeness else file.digests
    repeated = mark_repeats(before, file.bad, rows)
    fresh = repeated.count(0)
    good = len(as_numbers(before)) - len(file.bad)
    is_whole = 0 < repeated.count(1) == good and (by_likeness or _is_changed(file, rows))
    if not is_whole and not (is_returned and len(file.bad) - file.late <= fresh == len(repeated) <= len(file.bad)):
        return None
    lacks_late_rows = not is_whole and fresh in (1, len(file.bad) - file.late)  # the first row has found the file
    bad = dict(sorted(islice(file.bad.items(), fresh if lacks_late_rows else None)))
    faults = [*bad.values(), *([file.row] if file.is_cut_off and is_whole else [])]
    places = [*islice((at for at, mark in enumerate(repeated) if not mark), len(faults) + 1)]
    is_in_place = is_whole and _are_in_place(places, [*bad], len(bad) + good)
    is_paired = is_in_place or (fresh == len(faults) and (fresh == 1 or not is_whole))
    originals = {at + 1: row for at, row in zip(places, bad.values(), strict=False)} if is_paired else {}
    if fresh == len(faults):
        for at, fault in zip(places, faults, strict=True):
            repeated[at] = fault in file.handled
    elif file.handled:
        repeated = bytearray([1]) * len(repeated)  # it is unknown which fresh rows the operator has sent
    replaced = [fault for fault in faults if fault not in file.handled] if fresh >= len(faults) else []
    left = [row for row in bad.values() if row not in file.handled]
    corrects = file.uid if is_whole else ""
    is_exact = is_whole or is_paired
    found = Correction(file.name, bytes(repeated), replaced, corrects, is_exact, faults=left, originals=originals)
    ages = originals
    if not is_paired and fresh == len(bad) == len(faults):  # the rows have moved: none is newer than the last bad row
        ages = dict.fromkeys((at + 1 for at in places), max(bad.values(), default=0))
    return replace(found, ages=ages) if is_whole else found


def _are_in_place(places: Sequence[int], bad: Sequence[int], length: int) -> bool:
    """Whether the changed rows of a corrected file can be paired with the bad rows by position.

    The first new rows must be where the bad parts were in a file of this length. Further rows must follow its end, and
    a good row: beside a bad row, either could be the correction.
    """
    numbers = [at + 1 for at in places[: len(bad)]]
    further = places[len(bad) :]
    return numbers == bad and (not further or (further[0] >= length and length not in bad))
