"""`esb lookups`: reads lookups from their databases."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict

import click

from esb.cli.config_files import load_config
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, print_response, print_table
from esb.config.sections.tables.lookups import read_queries
from esb.config.toml.diagnostics import suggest_name
from esb.errors import EsbError, with_hint
from esb.features.sql_lookups.lookup_refresh import fetch
from esb.redaction import Secrets


class LookupRow(TypedDict):
    """A lookup that was read, and whether its rows are new."""

    lookup: str
    state: str


@click.command(epilog="Example: esb lookups; esb lookups products")
@click.argument("names", nargs=-1)
@config_option
@table_options
def lookups(names: Sequence[str], file: Path | None, as_json: bool) -> None:
    """Read lookups from databases now, into their files beside the configuration.

    A running bus reads them by itself, as often as `every` says."""
    config, _ = load_config(file)
    known = {query.name: query for query in read_queries(config.raw_values, config.environment)}
    for name in names:
        if name not in known:
            raise CommandError(with_hint(f'no lookup "{name}" comes from a database', suggest_name(name, known)), 2)
    secrets = Secrets(config.secrets, config.folder)
    rows: list[LookupRow] = []
    for name in names or known:
        try:
            new = fetch(config.folder, known[name], secrets.read)
        except (EsbError, OSError) as error:
            raise CommandError(f"lookup {name}: {error}", 1) from error
        rows.append({"lookup": name, "state": "new" if new else "the same"})
    print_response(rows, as_json, lambda made: print_table([list(row.values()) for row in made], ["lookup", "rows"]))
