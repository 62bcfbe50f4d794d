"""Recognises the corrected copy of a faulty file in a route whose rows have no idempotency key.

Equal rows are no proof of a repeat. They are therefore parked, and an operator can still send them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

from msgspec import Struct

from esb.errors import MessageError
from esb.routing.stateful.part_reader import MOVED_PARTS, PartReader
from esb.store import Store
from esb.store.outbox import faulty_files
from esb.store.outbox.faulty_files import FaultyFile, split_digests
from esb.store.records import DuplicatePolicy, NewMessage, OpenMessage

SAMPLE_ROWS, SAMPLE_BYTES = 200, 16_384
"""The beginning of a file by which earlier files are looked up."""


class Correction(Struct, frozen=True):
    """How a file corrects the earlier file `name`. `repeated` are the numbers of its parts that were processed before.
    `replaced` and `corrects` are those of a SplitFile. The default corrects nothing."""

    name: str = ""
    repeated: frozenset[int] = frozenset()
    replaced: Sequence[int] = ()
    corrects: str = ""

    def hold_repeats(self, parts: Sequence[NewMessage], policy: DuplicatePolicy) -> list[NewMessage]:
        """The parts, of which the repeated ones are parked or dropped."""
        reason = f"duplicate: this row came before in the file {self.name!r}, which this file corrects"
        return [
            new.ended("dropped" if policy == "drop" else "unmatched", reason)
            if new.part in self.repeated and new.state != "dropped"
            else new
            for new in parts
        ]


async def find_correction(store: Store, row: OpenMessage, reader: PartReader) -> Correction:
    """Compares a file with the faulty files of its folder. Raises MessageError when it is one of them, and an edit has
    moved the parts that are made already."""
    if not reader.has_digests:
        return Correction()
    origin = faulty_files.origin_of(row)
    if not await store.read(faulty_files.has_files, origin):
        return Correction()
    own = await store.read(faulty_files.read_file, row.uid) if row.parts_done else None
    if own is not None and row.size != row.source["size"] and _has_moved(own, bytes(reader.digests)):
        raise MessageError(MOVED_PARTS, code="M283")
    head, sample = await asyncio.to_thread(lambda: (reader.read_head(SAMPLE_BYTES), reader.read_digests(SAMPLE_ROWS)))
    returned = await store.read(faulty_files.find_by_reason, origin, head, store.clock.now())
    files = returned or await store.read(faulty_files.find_by_rows, origin, sample, store.clock.now())
    rows = await asyncio.to_thread(reader.read_digests) if files else []
    for file in files:
        found = await asyncio.to_thread(compare, file, rows, is_returned=bool(returned))
        if found is not None and file.uid != row.uid:
            return found
    return Correction()


def _has_moved(file: FaultyFile, digests: bytes) -> bool:
    pairs = zip(split_digests(file.digests), split_digests(digests), strict=False)
    return any(old != new and part not in file.bad for part, (old, new) in enumerate(pairs, 1))


def compare(file: FaultyFile, rows: Sequence[bytes], *, is_returned: bool) -> Correction | None:
    """How these rows correct a file; None when they do not. They must have all its good rows and lack a bad one, unless
    it was cut off. Rows that were returned to the sender must be as many as its bad ones."""
    before = split_digests(file.digests)
    good = Counter(item for part, item in enumerate(before, 1) if part not in file.bad)
    repeated: list[int] = []
    fresh: list[int] = []
    for part, item in enumerate(rows, 1):
        (repeated if good[item] > 0 else fresh).append(part)
        good[item] -= 1
    is_changed = file.is_cut_off or not {before[part - 1] for part in file.bad} <= set(rows)
    is_whole = is_changed and 0 < len(repeated) == len(before) - len(file.bad)
    if not is_whole and not (is_returned and len(fresh) == len(rows) == len(file.bad)):
        return None
    faults = [*file.bad.values(), *([file.row] if file.is_cut_off and is_whole else [])]
    if len(fresh) == len(faults):
        repeated += [part for part, fault in zip(fresh, faults, strict=True) if fault in file.handled]
    elif file.handled:
        repeated += fresh  # it is unknown which of them the operator has sent
    replaced = [fault for fault in faults if fault not in file.handled] if len(fresh) >= len(faults) else []
    return Correction(file.name, frozenset(repeated), replaced, file.uid if is_whole else "")
