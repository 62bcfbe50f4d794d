"""Finds the column by which each parameter of a statement is checked, and the parameters that must not be NULL."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from typing import Final

from esb_plugins.adapters.sql.address import Kind, parse_address
from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.database import ConnectionLost, Database
from esb_plugins.adapters.sql.list_parameters import find_comparisons
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.statement_columns import change_of, comparisons_of, key_parameters
from esb_plugins.adapters.sql.statements import words_of
from msgspec.structs import replace

from esb import DatabaseZones, Unauthorized, Unavailable

_NUMBERS: Final = frozenset(("exact", "double", "float32", "float64", "finite"))


async def read_parameter_columns(
    options: SqlTarget, database: Database, sql: str, zones: DatabaseZones
) -> dict[int, Column]:
    """Maps the number of each parameter to the column that the statement stores it in or compares it with, if the
    database could take the value for another.
    """
    kind = parse_address(options.sql).kind
    assigned = await _assigned_columns(database, sql, kind)
    if not database.dialect.converts_loosely:
        return assigned
    return await _compared_columns(database, sql, kind, zones) | assigned


def find_needed_parameters(sql: str, kind: Kind, columns: Mapping[int, Column]) -> list[int]:
    """Finds the numbers of the parameters with which NULL would do harm without an error.

    A comparison with NULL finds no row, and a sum with it erases the old value. A statement with OR may provide for it.
    """
    change = change_of(sql, kind)
    added = [parameter.number for parameter in change.assigned if parameter.is_added] if change else []
    comparisons = [] if _has_alternatives(sql, kind) else find_comparisons(sql, kind)
    compared = [item.number for item in comparisons if item.sign == "BETWEEN" or (item.is_plain and item.sign != "<=>")]
    key = key_parameters(sql, kind, {number: column.name for number, column in columns.items()})
    return [*(key or ()), *added, *compared]


def _has_alternatives(sql: str, kind: Kind) -> bool:
    return "OR" in words_of(sql, kind)


async def _if_visible(columns: Awaitable[Sequence[Column]]) -> Sequence[Column]:
    """Awaits a query for columns, and returns none if the database refuses it."""
    try:
        return await columns
    except ConnectionLost:
        raise
    except Unavailable, Unauthorized:  # a statement may write to a table that its user cannot read
        return ()


async def _compared_columns(database: Database, sql: str, kind: Kind, zones: DatabaseZones) -> dict[int, Column]:
    """Finds the parameters that a statement of MariaDB compares with a column of numbers or with a TIMESTAMP.

    With OR a search may compare one value with a number and with a name, so it need not be a number. MariaDB reads a
    time with the offset that the session has today, so the clock of a day in the other half of the year would be an
    hour off.
    """
    tables, compared = comparisons_of(sql)
    if not compared:
        return {}
    columns = [column for table in tables for column in await _if_visible(database.columns(table))]
    found = {}
    for number, name in compared.items():
        kinds = {column.kind for column in columns if column.name.lower() == name}
        if kinds == {"instant"} and zones.is_named:
            found[number] = Column(name, "instant")
        elif kinds and kinds <= _NUMBERS and not _has_alternatives(sql, kind):
            found[number] = Column(name, "exact")
    return found


async def _assigned_columns(database: Database, sql: str, kind: Kind) -> dict[int, Column]:
    change = change_of(sql, kind, database.dialect.fold)
    if change is None or not change.assigned:
        return {}
    columns = await _if_visible((database.arguments if change.is_call else database.columns)(change.name))
    known: dict[str | int, Column] = {column.name.lower(): column for column in columns}
    for place, column in enumerate(columns):
        known[place] = known[column.name] = column
    found = {}
    for parameter, key in change.assigned.items():
        target = known.get(key) or known.get(str(key).lower())
        if target is None:
            continue
        if parameter.is_added and target.kind in ("exact", "double"):
            found[parameter.number] = Column(target.name, target.kind, target.scale)
        elif parameter.is_added and target.kind in _NUMBERS:
            found[parameter.number] = Column(target.name, "exact")
        elif not parameter.is_added and target.kind == "binary":
            found[parameter.number] = Column(target.name, "raw")
        elif not parameter.is_added:
            found[parameter.number] = replace(target, replaces=())
    return found
