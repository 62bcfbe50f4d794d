"""The parts, jobs and tasks that the admin API adds to a bus."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

from esb.admin.access.refusal_journal import open_refusal_journal
from esb.admin.changes.applying import begin, reload
from esb.admin.changes.approvals import ChangeState
from esb.admin.changes.file_watcher import watch_files
from esb.admin.changes.outdated_warning import watch_outdated
from esb.admin.changes.secret_addresses import RotatedSecrets
from esb.admin.control_bus import create_control_bus
from esb.admin.held.older_files import OlderFileDoubts
from esb.admin.held.outdated_watch import watch_held
from esb.admin.monitoring.backlog_trend import BacklogTrend
from esb.admin.monitoring.concurrency_limits import ConcurrencyLimits
from esb.admin.monitoring.lag_meter import SourceLags
from esb.admin.monitoring.outage_starts import OutageStarts, read_saved_starts
from esb.admin.monitoring.scheduled_probes import ProbeResults, run_probes
from esb.admin.monitoring.system_view import DiskSampler
from esb.admin.repair.overtaken_retries import OvertakenRetries
from esb.engine.bus import Bus
from esb.errors import StoreError


@asynccontextmanager
async def open_parts(bus: Bus) -> AsyncIterator[None]:
    """Adds the background services of the admin API to a bus. They measure the bus, write refused callers to the audit
    log, and follow the changes of its configuration.
    """
    store = bus.store
    clock = bus.clock
    workers = bus.cluster.workers
    bus.parts.add(ChangeState())
    bus.parts.add(ProbeResults())
    rotated = bus.parts.add(RotatedSecrets(bus))
    lags = bus.parts.add(SourceLags(bus.running, bus.inbound.sources, clock, bus.tasks, workers.number))
    bus.maintenance.add("the size of the store", DiskSampler(store, clock, bus.config.data_folder).sample)
    trend = bus.parts.add(BacklogTrend(store, clock, lambda: bus.outbound.lanes))
    bus.maintenance.add("the trend of the backlog", trend.sample)
    limits = bus.parts.add(ConcurrencyLimits(bus))
    bus.maintenance.add("the load of targets", limits.sample)
    bus.maintenance.add("the lag of sources", lags.ask_due)
    outages = bus.parts.add(OutageStarts(bus, await store.query(read_saved_starts)))
    bus.maintenance.add("the starts of outages", outages.save)
    bus.delivery_doubts.find_stored = OlderFileDoubts(bus).find
    if workers.own_folder is not None:
        bus.delivery_doubts.find_overtaken = OvertakenRetries(bus).find
    if not bus.is_test:
        bus.on_start.append(partial(begin, bus))
        bus.maintenance.add("the secrets in use", rotated.record)
        bus.background["probes"] = partial(run_probes, bus)
        bus.background["outdated deliveries"] = partial(watch_outdated, create_control_bus(bus))
        bus.background["outdated held items"] = partial(watch_held, bus)
        if workers.own_folder is None and bus.config.bus.reload == "watch":
            bus.background["configuration file watcher"] = partial(
                watch_files, lambda: bus.config, partial(reload, bus)
            )
    async with open_refusal_journal(store, clock) as journal:
        bus.services.gate.journal_refusal = journal.add_caller
        yield
    with suppress(StoreError):  # the next run then counts a new outage from its own first failure
        await outages.save()
