"""The target `file` with `append = true`: writes the lines of all waiting deliveries together."""

import asyncio
import os
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from itertools import groupby, islice
from operator import attrgetter
from pathlib import Path
from posixpath import basename, dirname, join
from typing import Final
from zoneinfo import ZoneInfo

from esb_plugins.adapters.file import durable_files
from esb_plugins.adapters.file.journal import Journal, journal_name
from esb_plugins.adapters.file.rolling import Roll, RolledNames
from esb_plugins.adapters.outcomes import result_or_raise
from esb_plugins.file_kit.new_names import MAX_NAME_BYTES
from esb_plugins.file_kit.target_rules import FilePaths
from msgspec import Struct

from esb import BodyLines, Context, Delivery, Receipt, Rejected, Unavailable

_MAX_OPEN_INDEXES: Final = 16
"""The number of appended files whose index of ids stays open.

Without a limit, a file for each day or customer would use up the file descriptors."""
_MAX_ROLL_SUFFIX_BYTES: Final = 40
"""Maximum length that `roll` adds to a name."""


class Waiting(Struct):
    """A delivery whose lines wait to be appended to a file, and afterwards its result.

    Deliveries with the same `sequence` must arrive in their order, so those behind a refused one get no result.
    """

    delivery: Delivery
    body: bytes
    sequence: str | None = None
    result: Receipt | Exception | None = None


class AppendingTarget:
    """Appends the lines of each delivery exactly once. The journal records them first, so that after a crash incomplete
    lines are truncated and complete ones are not repeated. One write runs at a time; the deliveries that arrive
    meanwhile share the next one."""

    def __init__(
        self, folder: Path, paths: FilePaths, roll: Roll | None, context: Context, mode: int | None = None
    ) -> None:
        self._mode = mode
        self._folder = folder
        self._paths = paths
        self._roll = roll
        self._context = context
        self._lock = asyncio.Lock()
        self._waiting: list[Waiting] = []
        self._journals: dict[str, Journal] = {}

    async def deliver(self, delivery: Delivery) -> Receipt | None:
        """Appends the lines of one delivery, and returns when they are on disk. Raises Rejected or Unavailable."""
        item = Waiting(delivery, await delivery.body())
        await self._write([item])
        return result_or_raise(item.result)

    async def deliver_pipelined(
        self, deliveries: Mapping[int, Delivery], results: dict[int, Receipt | Exception | None], /
    ) -> None:
        """Appends deliveries whose bodies are in memory, and puts each result into `results` by its key."""
        sequence = getattr(deliveries, "sequence", None)  # only the rows of a part have one
        items = [Waiting(delivery, delivery.content or b"", sequence) for delivery in deliveries.values()]
        await self._write(items)
        results |= {at: item.result for at, item in zip(deliveries, items, strict=True) if item.result is not None}

    async def _write(self, items: Sequence[Waiting]) -> None:
        """Queues the items for the next write, and returns when each has its result.

        The write is shielded from cancellation: its thread continues after a delivery's timeout, and the next write
        must wait for it."""
        self._waiting += items
        await asyncio.shield(self._write_waiting(items[0]))

    async def _write_waiting(self, first_item: Waiting) -> None:
        """Appends the lines of all waiting deliveries, file by file, unless an earlier call has written the caller's
        `first_item`.
        """
        async with self._lock:
            if first_item.result is not None:
                return
            by_name: defaultdict[str, list[Waiting]] = defaultdict(list)
            for _, neighbours in groupby(self._waiting, attrgetter("delivery.values")):
                alike = list(neighbours)
                try:
                    name = self._paths.data_file(alike[0].delivery)
                except Rejected as error:
                    for item in alike:
                        item.result = error
                else:
                    by_name[name] += alike
            self._waiting = []
            for name, items in by_name.items():
                try:
                    await self._context.thread(self._append, name, items)
                except Exception as error:
                    self._fail(name, items, error)

    def _fail(self, name: str, items: Sequence[Waiting], error: Exception) -> None:
        """Gives the error to each item that has no result yet. An error of the disk becomes Unavailable."""
        if isinstance(error, OSError):
            error = Unavailable(f"{name} cannot be written: {error.strerror or error}", code="D472")
        for item in items:
            if item.result is None:
                item.delivery.exchange.request(f"{self._folder}/{name}")
                item.result = error

    def _append(self, name: str, items: Sequence[Waiting]) -> None:
        """Appends the items to one file in their order, and gives each its result.

        It runs in a thread. An error that it raises concerns all items that have no result yet."""
        self._require_share(name)
        durable_files.make_parents(self._folder, name, self._mode)
        journal = self._open_journal(name)
        now = self._context.clock.now()
        with journal.lock():
            written = journal.written({item.delivery.id: item.delivery.created for item in items})
            remaining = deque(items)
            while remaining:
                if remaining[0].delivery.id in written:
                    self._succeed(remaining.popleft(), name, ", written before")
                    continue
                try:
                    entries = journal.append_all(
                        (BodyLines.of(item.delivery, item.body) for item in remaining), skip=written, now=now
                    )
                except Rejected as refusal:
                    refused = remaining.popleft()
                    self._fail(name, [refused], refusal)
                    if refused.sequence is not None:
                        remaining = deque(item for item in remaining if item.sequence != refused.sequence)
                    continue
                self._require_share(name)  # if the lines have reached the share, its journal prevents a repeat
                folder = join(dirname(name), "")
                for entry in entries:
                    written.add(entry.delivery_id)
                    self._succeed(remaining.popleft(), folder + entry.file, f" at {entry.start}")

    def _require_share(self, name: str) -> None:
        """Raises Unavailable if the share of a file is not mounted.

        The journal is then forgotten, so that it is read again when the share is back."""
        try:
            self._context.mounts.require(self._folder / dirname(name))
        except Unavailable:
            if name in self._journals:
                self._journals.pop(name).close_index()
            raise

    def _succeed(self, item: Waiting, file: str, remark: str) -> None:
        """Gives an item its receipt, and records the file as the address of its delivery."""
        item.delivery.exchange.request(f"{self._folder}/{file}")
        item.result = Receipt(note=file + remark)

    def _open_journal(self, path: str) -> Journal:
        """Returns the journal of a file, which is opened at its first use.

        The index of a journal that has not been used for long is closed. Raises Rejected for a name that is too
        long."""
        journal = self._journals.pop(path, None)
        if journal is None:
            name = basename(path)
            max_name_bytes = MAX_NAME_BYTES - (0 if self._roll is None else _MAX_ROLL_SUFFIX_BYTES)
            if len(os.fsencode(journal_name(name))) > max_name_bytes:
                raise Rejected(f"the name {name!r:.40}... is too long for its journal beside it", code="D472")
            names = None if self._roll is None else RolledNames(name, self._roll, ZoneInfo(self._context.time_zone))
            journal = Journal(self._folder / dirname(path), name, names, self._mode)
        self._journals[path] = journal  # the last one is the most recently used
        for unused in islice(reversed(self._journals.values()), _MAX_OPEN_INDEXES, _MAX_OPEN_INDEXES + 1):
            unused.close_index()
        return journal
