"""The source `sql` with `export`: on a schedule, the result of a query or the new rows become one CSV message."""

import asyncio
import re
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from datetime import date
from functools import partial
from typing import Any, Final, cast

import msgspec
from esb_plugins.adapters.sql.database import Database, Rows
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.pooling import Connections
from esb_plugins.adapters.sql.reading.new_rows import NewRows, NoNewRows
from esb_plugins.adapters.sql.reading.pages import QUERY_TIMEOUT_S, in_time
from esb_plugins.adapters.sql.reading.position import Reset
from esb_plugins.adapters.sql.row_bodies import row_bodies
from esb_plugins.adapters.sql.statements import without_end
from esb_plugins.adapters.sql.zones import zones_of
from esb_plugins.adapters.timer import Timer, TimerOptions, check_options
from esb_plugins.formats.csv import esb_codecs
from msgspec.structs import replace

from esb import (
    Accept,
    Context,
    DeliveryError,
    Incoming,
    MessageError,
    OptionError,
    Problem,
    StoreError,
    TimeText,
    Unauthorized,
    Unavailable,
    replacing_guesses,
    typed_value,
)

MAX_EXPORT_BYTES: Final = 2_000_000_000
MANY_ROWS: Final = 100_000
"""From here on the memory counts that a driver needs for a whole result."""
MAX_RETRY_DELAY_S: Final = 300.0
_HELD_WHOLE: Final = "%s: the ODBC driver holds the whole export in memory. An address with %s reads it in pages"
_UNCLEAR_TIME: Final = Problem(
    code="W481",
    message="a time of the hour in which the clocks change has no certain offset. Select it with its zone or as text, "
    'or accept the earlier offset with a [[waive]] at the route, with doubt = "time-zone"',
)
_INSTANT: Final = re.compile(rb"[\d.]+")
_ROW_PLACE: Final = re.compile(r"body\.rows\[(\d+)\]\.?")


class _UnclearTime(Exception):
    """Raised when the offset of a time in the export is a guess, so that the export begins again with a `problem`."""


class QueryRows:
    """The rows of an export with `query`. The instant of a run is committed together with its whole body."""

    def __init__(self, options: SqlSource, context: Context) -> None:
        self._options = options
        self._context = context

    async def last_instant(self) -> float | None:
        saved = await self._context.checkpoint() or b""
        return float(saved) if _INSTANT.fullmatch(saved) else None

    async def save_instant(self, instant: float) -> None:
        await self._context.save_checkpoint(repr(instant).encode())

    def message_of(self, tick: Incoming) -> Incoming:
        return tick

    async def pages(self, database: Database, message: Incoming) -> AsyncGenerator[Rows]:
        """Yields the result from one snapshot. Only the first page can be empty."""
        async with aclosing(database.pages(without_end(str(self._options.query)), self._options.page)) as pages:
            page = await in_time(anext(pages))
            yield page
            while page.values:
                page = await in_time(anext(pages))
                if page.values:
                    yield page

    async def finish(self) -> bool:
        """Returns False, because such a run ends with the commit of its message."""
        return False


class Export:
    """The source that submits rows as one CSV message, on a schedule.

    A run that has failed is still due, also after a crash. `esb sources run` asks for a run outside the schedule.
    """

    def __init__(self, options: SqlSource, context: Context) -> None:
        self._context = context
        self.connections = Connections(options, context)
        self._reader = NewRows(options, context, self.connections) if options.mark else QueryRows(options, context)
        export = dict(options.export or {})
        schedule = TimerOptions("export", str(export.pop("cron")) if "cron" in export else None)
        check_options(schedule)
        self._timer = Timer(schedule, context)
        self.next_instant = self._timer.next_instant  # the status shows the next run
        if (schedule.cron is None) == (context.every is None):
            hint = 'write export = { cron = "0 2 * * *" }, or every = "1h" beside export'
            raise OptionError("export", "an export needs either every or cron", hint, code="E241")
        idle = export.keys() & esb_codecs()[0].reading - {"types"}
        if idle or export.get("header") == "once":
            raise OptionError("export", f"{min(idle, default='once')} is not for writing a whole file", "leave it out")
        self._csv = context.codec("csv", export)
        self._json = context.codec("json")
        self._types = export.get("types", {})
        self._zones = zones_of(options, context.time_zone)
        self._delay_s = 1.0

    def name_messages(self, uid_of: Callable[[str], str], /) -> None:
        """Gets from the bus the function that gives the message ID for a source message ID."""
        if isinstance(self._reader, NewRows):
            self._reader.uid_of = uid_of

    async def run(self, accept: Accept) -> None:
        context = self._context
        while True:
            try:
                await self._run_schedule(cast(Accept, partial(self._submit, accept)))
            except (DeliveryError, StoreError) as error:
                context.health("down", f"{error.code} {error}", code=error.code)
                with suppress(StoreError):  # after a restart the source is up, although no export has succeeded yet
                    await context.problems.report(
                        "export", "down", "has a failed export", f"{error.code}; it is repeated"
                    )
                await context.clock.sleep(max(self._delay_s, 60.0 if isinstance(error, Unauthorized) else 0.0))
                self._delay_s = min(2 * self._delay_s, MAX_RETRY_DELAY_S)

    async def _run_schedule(self, submit: Accept) -> None:
        """Finishes the last run, makes the run that an operator has asked for, and follows the schedule."""
        clock = self._context.clock
        if await self._reader.finish():
            await self._report_success()
        saved = await self._context.checkpoint("reset")
        reset = msgspec.json.decode(saved, type=Reset) if saved else None
        asked_at = reset.at / 1000 if reset and not reset.values else 0.0
        last = await self._reader.last_instant()
        if last is None:  # without an instant of an earlier run, a crash in the first run would lose that run
            is_asked_first = asked_at and not await self._context.checkpoint()
            last = asked_at - 1 if is_asked_first else clock.now()
            await self._reader.save_instant(last)
        if asked_at > last:
            last = max(asked_at, clock.now())
            await self._timer.submit_tick(submit, last)
        await self._timer.run_since(submit, last)

    async def _submit(self, accept: Accept, tick: Incoming) -> None:
        """Runs the export for one tick of the timer, and submits it as a streamed message.

        Raises DeliveryError for each failure, because the timer would skip or hastily repeat the run.
        """
        about = {"scheduled": tick.about["scheduled"]}
        message = replace(tick, about=about, media_type=self._csv.media_type)
        try:
            await self._reader.finish()  # the timer repeats a run that the bus was too busy for
            try:
                await self._stream(accept, message)
            except _UnclearTime:  # only the bus knows the waivers, and a message gets its problem before its body
                await self._stream(accept, replace(message, problem=_UNCLEAR_TIME))
        except NoNewRows:
            await self._reader.save_instant(about["scheduled"].timestamp())
        except (MessageError, StoreError) as error:
            raise Unavailable(f"nothing was exported: {error}", code=error.code) from error
        await self._report_success()
        await self._reader.finish()

    async def _report_success(self) -> None:
        with suppress(StoreError):  # the timer would repeat the run
            await self._context.problems.end("export")
        self._context.health("up", "")
        self._delay_s = 1.0

    async def _stream(self, accept: Accept, message: Incoming) -> None:
        """Submits the message with the export as its body. Raises _UnclearTime if it needs a `problem` and has none."""
        message = self._reader.message_of(message)
        async with aclosing(self._pieces(message)) as body:
            with replacing_guesses(), self._context.waiting(QUERY_TIMEOUT_S):
                await accept(replace(message, body=body))

    async def _pieces(self, message: Incoming) -> AsyncGenerator[bytes]:
        """Reads the rows on a new connection, and yields the CSV of each page."""
        has_problem = message.problem is not None
        count = 0
        size = 0
        async with (
            self.connections.fresh() as database,
            aclosing(self._reader.pages(database, message)) as pages,
        ):
            async for page in pages:
                piece = await asyncio.to_thread(self._write, page, count, has_problem=has_problem)
                scheme = database.dialect.streaming_scheme
                if count < MANY_ROWS <= count + len(page.values) and scheme and isinstance(self._reader, QueryRows):
                    self._context.logger("sql").warning(_HELD_WHOLE, self._context.name, scheme)
                count, size = count + len(page.values), size + len(piece)
                if size > MAX_EXPORT_BYTES:
                    raise Unavailable(
                        f"the export has more than {MAX_EXPORT_BYTES // 10**9} GB. Select fewer rows or columns"
                    )
                yield piece

    def _write(self, page: Rows, count: int, *, has_problem: bool) -> bytes:
        """Encodes as CSV the page that follows `count` rows.

        Only the first page keeps its byte order mark and header.
        """
        names = tuple(page.names)
        if len(set(names)) < len(names):
            raise Unavailable("two columns of the query have the same name. Rename one with AS")
        values, problems = self._zones.read_messages(page.values)
        if any(problems) and not has_problem:
            raise _UnclearTime
        try:
            data = self._csv.encode(self._rows(names, values, count) if values else [], names)
        except MessageError as error:
            place = _ROW_PLACE.sub(lambda row: f"row {count + int(row[1]) + 1} ", error.place)
            raise Unavailable(f"nothing was exported: {place.strip()}: {error}", code=error.code) from error
        return data.removeprefix(self._csv.encode([], names)) if count else data

    def _rows(self, names: Sequence[str], values: Sequence[Sequence[Any]], count: int) -> list[dict[str, Any]]:
        """Converts a page of the query's result to the rows for the CSV writer.

        They have the values that `read = "json"` gives for the messages of single rows.
        """
        rows: list[dict[str, Any]] = self._json.decode(b"[%b]" % b",".join(row_bodies(names, values))).tree
        for name, column in zip(names, zip(*values, strict=True), strict=True):
            for number, (row, value) in enumerate(zip(rows, column, strict=True), count + 1):
                if isinstance(value, date):
                    row[name] = TimeText(row[name])
                elif name in self._types and value is not None:
                    try:
                        row[name] = typed_value(str(row[name]), self._types[name])
                    except ValueError:
                        raise Unavailable(f"{name} of row {number} is no {self._types[name]}") from None
        return rows
