"""Estimates the memory that a configuration takes when it is loaded and compiled. Pure.

To measure it would take longer than to load it. The constants are measured averages."""

from itertools import islice
from typing import Final

from esb.config.model import Config
from esb.config.tables.database_lookup import DatabaseLookup
from esb.config.tables.lookup import Lookup

_BYTES_PER_CHARACTER: Final = 40
"""For the text of the TOML files: its values, their positions and the compiled expressions."""
_BYTES_PER_ROUTE: Final = 30_000
_BYTES_PER_CASE: Final = 2_500
_BYTES_PER_ROW: Final = 600
_BYTES_PER_CELL: Final = 150
_BYTES_PER_CSV_BYTE: Final = 20
_BYTES_PER_SCHEMA: Final = 200_000
_SAMPLED_ROWS: Final = 100


def estimate_bytes(config: Config) -> int:
    """The memory of a configuration with its planners, within a factor of about two."""
    routes = config.routes.values()
    decisions = [*config.decisions.values(), *(route.decision for route in routes if route.decision is not None)]
    rules = [rule for decision in decisions for rule in decision.rules]
    texts = config.file_texts.items()
    return (
        sum(len(text) * (_BYTES_PER_CHARACTER if name.endswith(".toml") else 1) for name, text in texts)
        + len(routes) * _BYTES_PER_ROUTE
        + sum(len(route.cases) for route in routes) * _BYTES_PER_CASE
        + sum(len(route.table.rows) for route in routes if route.table is not None) * _BYTES_PER_ROW
        + sum(len(rule.conditions) * 3 + len(rule.gives) + 1 for rule in rules) * _BYTES_PER_CELL
        + sum(_lookup_bytes(lookup) for lookup in config.lookups.values())
        + len(config.compiled_schemas) * _BYTES_PER_SCHEMA
    )


def _lookup_bytes(lookup: Lookup | DatabaseLookup) -> int:
    """Estimates the memory of a lookup table. The length of its cells is taken from the first rows.

    The newest rows from a database do not count, because all configurations share them.
    """
    if isinstance(lookup, DatabaseLookup):
        return 0 if lookup.in_folder is None else len(lookup.in_folder.content) * _BYTES_PER_CSV_BYTE
    sample = list(islice(lookup.rows.items(), _SAMPLED_ROWS))
    characters = len(str(sample)) // max(len(sample), 1)
    cells = len(lookup.key) + max(len(lookup.columns), 1)
    return len(lookup.rows) * (cells * _BYTES_PER_CELL + characters)
