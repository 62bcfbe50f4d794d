"""Limits, quotas and versions for the callers of a source.

Begin with `gate.py`. `limits.py` decides how many messages may pass, `slots.py` keeps the tokens of each caller, and
`counts.py` counts the calls for the report.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from esb.hooks import hook
lazy from esb.engine.bus import Bus
lazy from esb.features.caller_limits.counts import CallerCounts
lazy from esb.features.caller_limits.gate import guard


@hook
@asynccontextmanager
async def esb_open(bus: Bus) -> AsyncIterator[None]:
    counts = bus.parts.add(CallerCounts(bus.store, bus.clock))
    bus.slots.wrap_source.append(partial(guard, bus, bus.services.zone))
    bus.maintenance.add("the counts of callers", counts.save)
    try:
        yield
    finally:
        await counts.save()
