"""The time zones of a source or a target."""

from __future__ import annotations

from esb_plugins.adapters.sql.address import kind_of
from esb_plugins.adapters.sql.options import SqlOptions, named_zone

from esb import DatabaseZones


def zones_of(options: SqlOptions, bus_zone: str) -> DatabaseZones:
    """Returns the time zones of the bus and of the database, by which a source or a target converts times.

    If the zone of the database is not named, SQLite gets a notice at run time. For other databases `esb check` asks for
    it.
    """
    is_sqlite = kind_of(options.sql) == "sqlite"
    return DatabaseZones.of(bus_zone, named_zone(options), has_time_texts=is_sqlite, may_doubt=is_sqlite)
