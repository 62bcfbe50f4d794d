"""Runs the query of a SQL lookup, and saves its rows."""

import asyncio
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from msgspec.structs import replace

from esb.config.saved_results import had_rows, has_saved, new_result, save_result
from esb.config.sections.tables.lookups import LookupQuery, read_queries, write_result
from esb.config.tables.database_lookup import DatabaseLookup
from esb.engine.bus import Bus
from esb.engine.routing.component_services import BusServices
from esb.errors import DeliveryError, EsbError, OptionError, with_hint
from esb.message.csv.lost_values import UNCLEAR_OFFSET
from esb.message.values.database_zones import is_ambiguous
from esb.message.vanished_rows import has_vanished
from esb.plugin.context import Context
from esb.plugin.extras import install_hint
from esb.redaction import shown

MAX_ROWS: Final = 1_000_000
"""The rows of a lookup are all kept in memory."""
PAGE_ROWS: Final = 2000
_NO_TEXT: Final = re.compile("[\\0\\ud800-\\udfff]")
"""The driver of SQLite gives a surrogate for each byte that is not UTF-8."""


class LookupUnavailable(EsbError):
    """The rows of a lookup could not be read from its database. The old ones stay in use."""

    code = "S690"


class RowsVanished(LookupUnavailable):
    """A query returns suspiciously few rows. They are not used until an operator accepts them."""

    code = "S691"


def make_context(services: BusServices, query: LookupQuery) -> Context:
    """Returns the context in which a lookup connects to its database."""
    return services.context(query.database, f"lookup.{query.name}")


async def read_rows(query: LookupQuery, context: Context, secret: Callable[[str], str]) -> bytes:
    """Reads the rows of a lookup from its database, and returns them as a CSV file. Raises LookupUnavailable.

    The same rows give the same file, in whatever order they arrive.
    """
    options = _read_options(query, secret)
    columns: Sequence[str] = ()
    lines = list[str]()
    with _translate_errors(query, options):
        async with query.database.component.open(options, context) as pages:
            async for page in pages:
                columns = page.names
                await asyncio.to_thread(_add_rows, lines, columns, page.values)
        return await asyncio.to_thread(_write_sorted, columns, lines)


async def probe_database(bus: Bus, name: str) -> str:
    """Logs in to the database of a lookup, and returns a description. Raises LookupUnavailable."""
    (query,) = (query for query in read_queries(bus.config.raw_values) if query.name == name)
    probe = query.database.component.probe
    assert probe is not None
    options = _read_options(query, bus.services.secret)
    with _translate_errors(query, options):
        return await probe(options, make_context(bus.services, query))


def _read_options(query: LookupQuery, secret: Callable[[str], str]) -> Any:
    """Returns the options for the adapter, with the present values of their secrets."""
    own = query.options
    url = secret(own.url) if own.url.startswith("secret:") else own.url
    password = None if own.password is None else secret(own.password)
    return replace(query.database.options, sql=url, known_password=password, page=PAGE_ROWS)


@contextmanager
def _translate_errors(query: LookupQuery, options: Any) -> Iterator[None]:
    """Turns the errors of the adapter into LookupUnavailable."""
    try:
        yield
    except DeliveryError as error:
        raise LookupUnavailable(f"the query failed: {error}") from error
    except OptionError as error:
        raise LookupUnavailable(with_hint(error.problems[0].message, error.problems[0].hint)) from error
    except UnicodeError as error:  # of an ODBC driver
        raise LookupUnavailable("a string of the result is not valid Unicode. Correct it in the database") from error
    except ImportError as error:
        needs_with = query.database.component.needs_with
        extras = needs_with(options).values() if needs_with else ()
        raise LookupUnavailable(f"the database needs: {', '.join(map(install_hint, extras))}") from error


def _add_rows(lines: list[str], columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
    """Appends rows to `lines`, each as one text with NUL between its cells, which takes a fraction of the memory."""
    for row in rows:
        if len(lines) >= MAX_ROWS:
            raise LookupUnavailable(f"the query returns more than {MAX_ROWS} rows")
        cells = list(map(_format_cell, row))
        if _NO_TEXT.search("".join(cells)):
            raise LookupUnavailable(_describe_no_text(columns, cells))
        lines.append("\0".join(cells))


def _describe_no_text(columns: Sequence[str], cells: Sequence[str]) -> str:
    column, cell = next(pair for pair in zip(columns, cells, strict=True) if _NO_TEXT.search(pair[1]))
    key = shown(cells[0].encode(errors="replace").decode(), columns[0])
    fault = "a NUL character" if "\0" in cell else "bytes that are not UTF-8"
    return f"{column} of the row with {columns[0]} {key} has {fault}. Correct the value, or change it in the query"


def _write_sorted(columns: Sequence[str], lines: Iterable[str]) -> bytes:
    return write_result(columns, (line.split("\0") for line in sorted(lines)))


def _format_cell(value: Any) -> str:
    """A value as CSV text. Null is an empty cell."""
    match value:
        case None:
            return ""
        case bool():
            return "true" if value else "false"
        case str():
            return value
        case Decimal():
            return format(value, "f")
        case int() | float() | UUID():
            return str(value)
        case datetime() if is_ambiguous(value):
            return value.isoformat() + UNCLEAR_OFFSET
        case date() | time():
            return value.isoformat()
    raise LookupUnavailable(
        f"the query returns a {type(value).__name__}, which is neither a string nor a number. Cast it in the query"
    )


async def fetch(
    query: LookupQuery,
    lookup: DatabaseLookup,
    context: Context,
    secret: Callable[[str], str],
    *,
    is_accepted: bool = False,
) -> bool:
    """Replaces the rows of a lookup with those in its database, and returns whether they have changed. Raises
    LookupUnavailable when there are none, or none that the lookup can use; then its rows stay as they were. Raises
    RowsVanished for too few rows, unless an operator has accepted them."""
    now = context.clock.now()
    content = await read_rows(query, context, secret)
    return await asyncio.to_thread(_replace_rows, lookup, content, now, is_accepted=is_accepted)


def _replace_rows(lookup: DatabaseLookup, content: bytes, now: float, *, is_accepted: bool) -> bool:
    if has_saved(lookup, content) and not lookup.fault:
        return False
    result = new_result(lookup, content, now)
    indexed = result.index(lookup.indexer)
    if indexed.fault:
        raise LookupUnavailable(f"the rows from the database cannot be used: {indexed.fault}")
    if not is_accepted:
        _require_enough(lookup, len(indexed.cells))
    save_result(lookup.saved, result)
    return True


def _require_enough(lookup: DatabaseLookup, count: int) -> None:
    """Raises RowsVanished if `count` rows are too few to replace those of a lookup.

    A changed query may be meant to return fewer rows, so only its empty result is suspicious.
    """
    before = len(lookup.rows)
    if not has_vanished(count, before):
        return
    if before:
        raise RowsVanished(f"the query returns {count} of formerly {before} rows")
    if lookup.fault and had_rows(lookup):
        raise RowsVanished("the query returns no rows, but the lookup has had some")
