"""Recognises the corrected copy of a faulty file in a route whose rows have no idempotency key.

Equal rows are no proof of a repeat. They are therefore parked, and an operator can still send them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.staged.part_reader import MOVED_PARTS, PartReader
from esb.engine.staged.reader_thread import ReaderThread
from esb.engine.staged.row_likeness import Rows, is_reformatted
from esb.engine.staged.store import faulty_files
from esb.engine.staged.store.faulty_files import UNREAD_ROW, FaultyFile, split_digests
from esb.engine.staged.store.stages import OpenMessage
from esb.engine.store.records import DuplicatePolicy, NewMessage, file_name
from esb.engine.store.store import Store
from esb.errors import MessageError
from esb.message.causes import Cause

SAMPLE_ROWS, SAMPLE_BYTES = 200, 16_384
"""The beginning of a file by which earlier files are looked up."""
MAX_NAMED_ROWS = 10
"""Bad rows whose numbers are in a reason."""


class Correction(Struct, frozen=True):
    """How a file corrects the earlier file `name`. `repeated` are the numbers of its parts that were processed before;
    without `is_exact` they are only alike. With a `doubt` it is unknown which parts are new. `replaced`, `corrects` and
    `resembles` have the same meaning as in `SplitFile`. The default corrects nothing."""

    name: str = ""
    repeated: frozenset[int] = frozenset()
    replaced: Sequence[int] = ()
    corrects: str = ""
    is_exact: bool = True
    resembles: str = ""
    doubt: str = ""

    def hold_repeats(self, parts: Sequence[NewMessage], policy: DuplicatePolicy) -> list[NewMessage]:
        """The parts, of which the repeated ones are parked or dropped. With a doubt all are parked."""
        if not (self.doubt or self.repeated):
            return list(parts)
        reason = self.doubt or f"duplicate: this row came before in the file {self.name!r}, which this file corrects"
        cause: Cause = "" if self.doubt else "duplicate"
        return [
            new.ended("dropped" if policy == "drop" and self.is_exact else "unmatched", reason, cause)
            if (self.doubt or new.part in self.repeated) and new.state != "dropped"
            else new
            for new in parts
        ]


async def find_correction(store: Store, row: OpenMessage, reader: PartReader, thread: ReaderThread) -> Correction:
    """Compares a file with the faulty files of its folder. Raises MessageError when it is one of them, and an edit has
    moved the parts that are made already."""
    if not reader.has_digests:
        return Correction()
    origin = faulty_files.origin_of(row)
    if not await store.read(faulty_files.has_files, origin):
        return Correction()
    own = await store.read(faulty_files.read_file, row.uid) if row.parts_done else None
    if own is not None and row.size != row.source["size"]:
        made = await thread.run(reader.read_rows, row.parts_done)
        if _has_moved(own, made.digests):
            raise MessageError(MOVED_PARTS, code="M283")
    head, sample = await thread.run(lambda: (reader.read_head(SAMPLE_BYTES), reader.read_rows(SAMPLE_ROWS)))
    now = store.clock.now()
    returned = await store.read(faulty_files.find_by_reason, origin, head, now)
    files = returned or await store.read(faulty_files.find_by_rows, origin, sample.digests, now)
    if not returned:
        known, name = {file.uid for file in files}, file_name(row.source)
        recent = await store.read(faulty_files.find_by_name, origin, name, now)
        files += await asyncio.to_thread(
            lambda: [item for item in recent if item.uid not in known and _may_match(item, sample, name)]
        )
    if not (files := [file for file in files if file.uid != row.uid]):
        return Correction()
    rows = await thread.run(reader.read_rows)
    return await asyncio.to_thread(_choose, files, rows, is_returned=bool(returned))


def _may_match(file: FaultyFile, sample: Rows, name: str) -> bool:
    """Whether the first rows and the name of a file are worth a comparison of all rows."""
    if file.digests.endswith(UNREAD_ROW):
        return file.name.casefold() == name.casefold()
    return any(item in file.likenesses for item in sample.likenesses) or _is_reformatted(file, sample)


def _choose(files: Sequence[FaultyFile], rows: Rows, *, is_returned: bool) -> Correction:
    """The most certain way in which these rows correct one of the files."""
    for file in files:
        if (found := compare(file, rows.digests, is_returned=is_returned)) is not None:
            return replace(found, is_exact=not file.is_parked)
    changed = [] if is_returned else [file for file in files if _is_changed(file, rows.digests)]
    for file in changed:
        if file.likenesses and (found := compare(file, rows.likenesses, is_returned=False, by_likeness=True)):
            return replace(found, is_exact=False)
    for file in changed:
        if not file.is_decided and _resembles(file, rows):
            return Correction(file.name, is_exact=False, resembles=file.uid, doubt=_describe_doubt(file))
    return Correction()


def _is_changed(file: FaultyFile, rows: Sequence[bytes]) -> bool:
    """Whether these rows lack a fault of the file."""
    before = split_digests(file.digests)
    return file.is_cut_off or not {before[part - 1] for part in file.bad} <= set(rows)


def _resembles(file: FaultyFile, rows: Rows) -> bool:
    """Whether these rows have most good rows of the file. In a file of the same length half of them are enough, or
    the first ones in another format. Only rows that were read count; without any, the name has decided."""
    before, after = (file.likenesses, rows.likenesses) if file.likenesses else (file.digests, rows.digests)
    good = Counter(item for part, item in enumerate(split_digests(before), 1) if part not in file.bad)
    if good.pop(UNREAD_ROW, 0) and not good:
        return True
    common, length = (good & Counter(after)).total(), len(before) // faulty_files.DIGEST_BYTES
    if 2 * common > good.total():
        return True
    is_as_long = len(after) >= length if file.is_cut_off else len(after) == length
    return is_as_long and (0 < 2 * common == good.total() or _is_reformatted(file, rows))


def _is_reformatted(file: FaultyFile, rows: Rows) -> bool:
    """Whether most of the first good rows are at their places, and cells of them have another format."""
    pairs = [pair for part, pair in enumerate(zip(file.cells, rows.cells, strict=False), 1) if part not in file.bad]
    alike = [(old, new) for old, new in pairs if is_reformatted(old, new)]
    return 2 * len(alike) > len(pairs) and any(old != new for old, new in alike)


def _describe_doubt(file: FaultyFile) -> str:
    """The reason of the parked rows. It names the rows that were never delivered."""
    unsent = [str(part) for part, row in file.bad.items() if row not in file.handled]
    names = [*unsent[:MAX_NAMED_ROWS], *(["and more"] if len(unsent) > MAX_NAMED_ROWS else [])]
    is_cut_off = file.is_cut_off and file.row not in file.handled
    end = f" up to row {len(file.digests) // faulty_files.DIGEST_BYTES}" if is_cut_off else ""
    sent = "parked" if file.is_parked else "sent"
    return (
        f"possible duplicate: this file seems to correct {file.name!r}, whose rows were {sent}{end}"
        f"{' except row ' + ', '.join(names) if names else ''}, but other rows differ too; "
        "release the rows that are new (all, if it is a new file) and discard the others"
    )


def _has_moved(file: FaultyFile, digests: Sequence[bytes]) -> bool:
    pairs = zip(split_digests(file.digests), digests, strict=False)
    return any(old not in (new, UNREAD_ROW) and part not in file.bad for part, (old, new) in enumerate(pairs, 1))


def compare(
    file: FaultyFile, rows: Sequence[bytes], *, is_returned: bool, by_likeness: bool = False
) -> Correction | None:
    """How these rows correct a file; None when they do not. They must have all its good rows and lack a bad one, unless
    it was cut off. Rows that were returned to the sender must be as many as its bad ones."""
    before = split_digests(file.likenesses if by_likeness else file.digests)
    good = Counter(item for part, item in enumerate(before, 1) if part not in file.bad)
    repeated: list[int] = []
    fresh: list[int] = []
    for part, item in enumerate(rows, 1):
        (repeated if good[item] > 0 else fresh).append(part)
        good[item] -= 1
    is_whole = (by_likeness or _is_changed(file, rows)) and 0 < len(repeated) == len(before) - len(file.bad)
    if not is_whole and not (is_returned and len(fresh) == len(rows) == len(file.bad)):
        return None
    faults = [*file.bad.values(), *([file.row] if file.is_cut_off and is_whole else [])]
    if len(fresh) == len(faults):
        repeated += [part for part, fault in zip(fresh, faults, strict=True) if fault in file.handled]
    elif file.handled:
        repeated += fresh  # it is unknown which of them the operator has sent
    replaced = [fault for fault in faults if fault not in file.handled] if len(fresh) >= len(faults) else []
    return Correction(file.name, frozenset(repeated), replaced, file.uid if is_whole else "")
