"""The time zones of a source or a target."""

from esb_plugins.adapters.sql.address import kind_of
from esb_plugins.adapters.sql.options import SqlOptions, named_zone

from esb import Context, DatabaseZones


def zones_of(options: SqlOptions, bus_zone: str) -> DatabaseZones:
    """Returns the time zones of the bus and of the database, by which a source or a target converts times."""
    return DatabaseZones.of(bus_zone, named_zone(options), has_time_texts=kind_of(options.sql) == "sqlite")


def zones_for_writing(options: SqlOptions, context: Context) -> DatabaseZones:
    """Like `zones_of`, for a target. A database that names no zone, and converts times, depends on that of the bus."""
    is_assumed = options.time_zone is None and kind_of(options.sql) != "sqlite"
    return DatabaseZones(assumed=context.zone) if is_assumed else zones_of(options, context.time_zone)
