"""`esb lookups`: reads lookups from their databases."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict

import click

from esb.cli.config_files import load_config
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, print_response, print_table
from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.saved_results import list_database_lookups
from esb.config.sections.tables.lookups import LookupQuery
from esb.config.tables.database_lookup import DatabaseLookup
from esb.config.toml.diagnostics import suggest_name
from esb.engine.routing.component_services import BusServices
from esb.errors import EsbError, with_hint
from esb.features.sql_lookups.queries import RowsVanished, fetch, make_context
from esb.plugin.registry import Registry


class LookupRow(TypedDict):
    """A lookup that was read, and whether its rows are new."""

    lookup: str
    state: str


@click.command(epilog="Example: esb lookups; esb lookups products")
@click.argument("names", nargs=-1)
@config_option
@table_options
def lookups(names: Sequence[str], file: Path | None, as_json: bool) -> None:
    """Read lookups from databases now, and save their rows in the data folder.

    A running bus uses these rows within a second. It also reads them by itself, as often as `every` says."""
    config, registry = load_config(file)
    known = {query.name: (query, lookup) for query, lookup in list_database_lookups(config)}
    for name in names:
        if name not in known:
            raise CommandError(with_hint(f'no lookup "{name}" comes from a database', suggest_name(name, known)), 2)
    rows: list[LookupRow] = []
    for name in names or known:
        query, lookup = known[name]
        try:
            new = asyncio.run(_read(config, registry, query, lookup))
        except RowsVanished as error:
            advice = f"If the new rows are right, run esb resume lookup {name} while the bus is running"
            raise CommandError(f"lookup {name}: {error}. {advice}", 1) from error
        except (EsbError, OSError) as error:
            raise CommandError(f"lookup {name}: {error}", 1) from error
        rows.append({"lookup": name, "state": "new" if new else "the same"})
    print_response(rows, as_json, lambda made: print_table([list(row.values()) for row in made], ["lookup", "rows"]))


async def _read(config: Config, registry: Registry, query: LookupQuery, lookup: DatabaseLookup) -> bool:
    async with BusServices(config, registry, SystemClock()) as services:
        return await fetch(query, lookup, make_context(services, query), services.secret)
