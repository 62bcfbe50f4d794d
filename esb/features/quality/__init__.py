"""Data quality: how many messages of each route are bad, and how the messages change.

`counters.py` and `daily_figures.py` count, `drift_detector.py` compares new messages with the usual ones, and
`sender_digests.py` reports rejected messages to their senders. `commands.py` has `esb quality`.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.engine.bus import Bus
lazy from esb.engine.slots import Setup
lazy from esb.features.quality import endpoints
lazy from esb.features.quality.counters import QualityCounters
lazy from esb.features.quality.drift_detector import DriftDetector
lazy from esb.features.quality.endpoints import drift_information, drift_problems
lazy from esb.features.quality.sender_digests import SenderDigests


@hook
def esb_slots(setup: Setup) -> None:
    """Counts duplicates and refusals on the way of a message: they leave no row in the store."""
    counters = setup.parts.add(QualityCounters(setup.slots.counters, setup.store))
    setup.slots.counters = counters
    setup.slots.source_counters = counters.for_source


@hook
@asynccontextmanager
async def esb_open(bus: Bus) -> AsyncIterator[None]:
    """Adds three periodic jobs, and saves the last counts when the bus stops."""
    counters = bus.parts[QualityCounters]
    digests = bus.parts.add(SenderDigests(bus.store, bus.clock, bus.inbound.acceptor_for_bus))
    drift = bus.parts.add(DriftDetector(bus.staged.context, bus.planners.current, lambda: bus.config))

    bus.maintenance.add("data quality figures", counters.save)
    bus.maintenance.add("sender digests", lambda: digests.send_due(bus.config))
    bus.maintenance.add("changes in the messages", drift.check)
    try:
        yield
    finally:
        await counters.save()


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    """Serves `/quality` and `/quality/agree`."""
    return list_declared(endpoints)


@hook
def esb_status() -> StatusPart:
    """Shows a route whose messages have changed."""
    return StatusPart(problems=drift_problems, information=drift_information)
