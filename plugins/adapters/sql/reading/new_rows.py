"""The rows of an export with `mark`: they leave as one file, and are marked when that file is delivered.

The checkpoint has the message ID of the file and a digest of each of its rows, and is saved before the message. So
after a crash the bus can say what has become of the file, and marking can be repeated. A row that has changed since
has another digest, so it stays unmarked and goes into the next file. Only one file is under way at a time.
"""

from array import array
from bisect import bisect_left
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Final
from uuid import uuid4

import msgspec
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.sql.database import Database, Rows, Values
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.pooling import Connections
from esb_plugins.adapters.sql.reading.marked_rows import STILL_THERE, change_rows, require_progress
from esb_plugins.adapters.sql.reading.pages import Pages, Row, column_index, in_time
from esb_plugins.adapters.sql.reading.position import Reset
from esb_plugins.adapters.timer import MIN_CHECK_PAUSE_S, REPORT_AFTER_S
from msgspec import Struct
from msgspec.structs import replace

from esb import Busy, Context, DeliveryError, Incoming, Unavailable

MAX_CHECK_PAUSE_S: Final = 5.0
WAITING_PROBLEM: Final = "export waits"
UNREAD_PROBLEM: Final = "export skips rows"


class NoNewRows(Exception):
    """Raised in place of the first page, so that no empty file is sent."""


class PendingFile(Struct, frozen=True):
    """A file whose rows are not marked yet. `digests` are sorted numbers of 64 bits, made of the key and `columns`."""

    uid: str
    instant: float
    columns: Sequence[str]
    digests: bytes
    is_stored: bool = False
    is_delivered: bool = False


class ExportProgress(Struct, frozen=True):
    """The checkpoint of an export with `mark`: the instant of its last run, and its pending file."""

    exported_at: float | None = None
    file: PendingFile | None = None


class NewRows:
    """Reads the rows that meet `where`, remembers those of a file, and marks them after its delivery."""

    def __init__(self, options: SqlSource, context: Context, connections: Connections) -> None:
        self._options = options
        self._context = context
        self._connections = connections
        self._columns: Sequence[str] = (options.export or {}).get("columns", ())
        self.uid_of: Callable[[str], str] = str
        """Gives the message ID for a source message ID. The bus sets it."""

    async def last_instant(self) -> float | None:
        return (await self._read()).exported_at

    async def save_instant(self, instant: float) -> None:
        await self._save(replace(await self._read(), exported_at=instant))

    def message_of(self, tick: Incoming) -> Incoming:
        """Gives the message a new ID, because a repeat of an earlier one could have other rows."""
        return replace(tick, source_id=uuid4().hex, checkpoint=None, may_differ=False)

    async def pages(self, database: Database, message: Incoming) -> AsyncGenerator[Rows]:
        """Yields the new rows. After the last page it saves them as the pending file. Raises NoNewRows."""
        await in_time(database.columns(str(self._options.table)))  # refuses a table without transactions
        pages = Pages(self._options, database)
        await self._report(UNREAD_PROBLEM, "skips rows", await pages.unordered())
        columns = self._columns
        digests = array("Q")
        async for page in pages.scan(None):
            if page.rows:
                columns = columns or page.rows[0].names
                values = _select(page.rows, columns)
                digests.extend(map(_digest, page.rows, values))
                yield Rows(columns, values)
        if not digests:
            raise NoNewRows
        file = PendingFile(
            uid=self.uid_of(str(message.source_id)),
            instant=message.about["scheduled"].timestamp(),
            columns=columns,
            digests=array("Q", sorted(digests)).tobytes(),
        )
        await self._save(replace(await self._read(), file=file))

    async def finish(self) -> bool:
        """Waits for the end of the pending file, and marks its rows if it was delivered.

        Returns whether there was such a file. Raises DeliveryError or StoreError, and can be repeated then.
        """
        progress = await self._read()
        file = progress.file
        if file is None:
            return False
        if not file.is_stored:
            await self._save(progress)  # waits for the commit of a cancelled run
            if await self._read_outcome(file) == "unknown":
                await self._save(replace(progress, file=None))
                return False
            file = replace(file, is_stored=True)
            progress = ExportProgress(file.instant, file)
            await self._save(progress)
        if await self._wait_for_delivery(file):
            # The message may be pruned before a mark that fails has been repaired.
            await self._save(replace(progress, file=replace(file, is_delivered=True)))
            await self._mark(file)
        else:
            self._context.logger("sql").warning(
                "%s: message %s was not delivered, so its rows go into the next file", self._context.name, file.uid
            )
        await self._save(replace(progress, file=None))
        return True

    async def _wait_for_delivery(self, file: PendingFile) -> bool:
        """Waits until the file has ended, and returns whether it was delivered. The status shows a long wait."""
        clock = self._context.clock
        began = clock.now()
        reported = ""
        while (outcome := await self._decide_outcome(file)) not in ("delivered", "undelivered"):
            waited_s = clock.now() - began
            if outcome != reported and (outcome == "held" or waited_s >= REPORT_AFTER_S):
                await self._report_waiting(file, outcome)
                reported = outcome
            await clock.sleep(min(max(waited_s / 10, MIN_CHECK_PAUSE_S), MAX_CHECK_PAUSE_S))
        await self._context.problems.end(WAITING_PROBLEM)
        return outcome == "delivered"

    async def _report_waiting(self, file: PendingFile, outcome: str) -> None:
        """Reports why the export waits. Only a file that no node knows needs a reset."""
        reason = self._describe(file, outcome)
        is_unknown = outcome not in ("open", "held")
        await self._context.problems.report(
            WAITING_PROBLEM, "degraded", "waits for its last file", reason, needs_reset=is_unknown
        )

    async def _decide_outcome(self, file: PendingFile) -> str:
        """Returns the outcome of the file. An operator can name it, unless the file is still under way."""
        outcome = "delivered" if file.is_delivered else await self._read_outcome(file)
        if outcome in ("open", "held"):
            return outcome
        reset = await self._context.checkpoint("reset")
        named = msgspec.json.decode(reset, type=Reset).values if reset else {}
        return next((name for name, uid in named.items() if uid == file.uid), outcome)

    async def _read_outcome(self, file: PendingFile) -> str:
        try:
            status = await self._context.message_status(file.uid)
        except Busy:
            return "unreachable"
        return "unknown" if status is None else str(status.outcome)

    def _describe(self, file: PendingFile, outcome: str) -> str:
        if outcome in ("open", "held"):
            state = "is held" if outcome == "held" else "is not delivered yet"
            return f"message {file.uid} {state}. The next export follows when it is delivered or discarded"
        return (
            f"no running node has message {file.uid}. If its node will not return, ask the receiver. "
            "Then reset the source, and give this ID as delivered or as undelivered"
        )

    async def _mark(self, file: PendingFile) -> None:
        """Marks the rows that still are as the file has them, a page in one transaction."""
        digests = array("Q", file.digests)
        try:
            async with self._connections.fresh() as database:
                pages = Pages(self._options, database)
                last = await self._mark_page(pages, None, file.columns, digests)
                while last is not None:
                    last = await self._mark_page(pages, last, file.columns, digests)
        except DeliveryError as error:
            text = f"message {file.uid} is delivered, but its rows cannot be marked, so the next export waits: {error}"
            raise Unavailable(text, code=error.code) from error

    async def _mark_page(
        self, pages: Pages, after: Row | None, columns: Sequence[str], digests: Sequence[int]
    ) -> Row | None:
        """Marks the file's rows in the page behind `after`. Returns the last row of the page if another follows."""
        await in_time(pages.database.begin())
        page = await pages.read(after, self._options.page, lock=True)
        require_progress(pages, page)
        pairs = zip(page.rows, _select(page.rows, columns), strict=True)
        rows = [row for row, values in pairs if _contains(digests, _digest(row, values))]
        if rows:
            await change_rows(pages, self._options.mark, rows)
            left = await pages.read(after, self._options.page)
            if not {row.place for row in left.rows}.isdisjoint(row.place for row in rows):
                raise Unavailable(STILL_THERE)
        await in_time(pages.database.commit())
        return page.rows[-1] if page.has_more else None

    async def _report(self, key: str, title: str, reason: str) -> None:
        if reason:
            await self._context.problems.report(key, "degraded", title, reason)
        else:
            await self._context.problems.end(key)

    async def _read(self) -> ExportProgress:
        return read_checkpoint(await self._context.checkpoint(), ExportProgress)

    async def _save(self, progress: ExportProgress) -> None:
        await self._context.save_checkpoint(msgspec.json.encode(progress))


def _select(rows: Sequence[Row], columns: Sequence[str]) -> list[Values]:
    """Returns the values that the rows of one page have in these columns. Raises Unavailable for an unknown column."""
    indexes = [column_index(rows[0].names, name) for name in columns] if rows else []
    return [[row.values[index] for index in indexes] for row in rows]


def _digest(row: Row, values: Values) -> int:
    """Identifies a row by its key and by the values that the file has of it."""
    return int.from_bytes(replace(row, values=[*row.place, *values]).digest(with_content=True)[:8])


def _contains(digests: Sequence[int], digest: int) -> bool:
    at = bisect_left(digests, digest)
    return at < len(digests) and digests[at] == digest
