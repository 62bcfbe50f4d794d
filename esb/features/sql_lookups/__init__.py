"""Lookups whose rows come from a database. Begin with `lookup_refresh.py`, which reads them on their schedule."""

from functools import partial

from esb.hooks import hook
lazy from esb.admin.changes.target_probe import LookupProbe
lazy from esb.engine.bus import Bus
lazy from esb.features.sql_lookups.lookup_refresh import LookupRefresher, read_ahead
lazy from esb.features.sql_lookups.queries import probe_database


@hook
def esb_open(bus: Bus) -> None:
    refresher = LookupRefresher(bus)
    bus.parts.add(LookupProbe(partial(probe_database, bus), partial(read_ahead, bus), refresher.accept))
    if not bus.is_test:
        bus.background["lookups from databases"] = refresher.run
