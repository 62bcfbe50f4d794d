"""Lookups whose rows come from a database. Begin with `lookup_refresh.py`, which reads them on their schedule."""

from functools import partial
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.engine.bus import Bus


@hook
def esb_open(bus: Bus) -> None:
    from esb.admin.changes.target_probe import LookupProbe
    from esb.features.sql_lookups.lookup_refresh import LookupRefresher, read_ahead
    from esb.features.sql_lookups.queries import probe_database

    refresher = LookupRefresher(bus)
    bus.parts.add(LookupProbe(partial(probe_database, bus), partial(read_ahead, bus), refresher.accept))
    if not bus.is_test:
        bus.background["lookups from databases"] = refresher.run
