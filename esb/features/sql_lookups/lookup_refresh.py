"""Reads the rows of SQL lookups on their schedule. The rows are saved in a file beside the configuration: they belong
to its hash, and stay in use while the database is down."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from esb.admin.changes.applying import apply_lookup_rows
from esb.config.locations import rejection_reason
from esb.config.sections.lookups import LookupQuery, first_fault, read_queries
from esb.engine.bus import Bus
from esb.errors import EsbError, describe
from esb.features.sql_lookups.sql_lookup import LookupUnavailable, read_rows

log = logging.getLogger("esb.lookups")

RETRY_DELAY_S: Final = 60.0
"""Before a database is read again after an error, when the schedule names a later time."""
MAX_CHECK_INTERVAL_S: Final = 5.0
"""Between two checks of the schedules."""


def fetch(folder: Path, query: LookupQuery, secret: Callable[[str], str]) -> bool:
    """Reads the rows into the file of the lookup, and returns whether they have changed. Blocks. Raises
    LookupUnavailable when there are none, or none that the lookup can use; then the file stays as it was."""
    options = query.options
    url = secret(options.url) if options.url.startswith("secret:") else options.url
    found = read_rows(url, options.sql, None if options.password is None else secret(options.password), folder)
    file = query.result_file(folder)
    if file.is_file() and file.read_bytes() == found:
        return False
    file.parent.mkdir(exist_ok=True)
    part = file.with_suffix(".part")
    try:
        with part.open("wb") as writing:
            writing.write(found)
            writing.flush()
            os.fsync(writing.fileno())
        wrong = first_fault(part, query)
        if wrong:
            raise LookupUnavailable(f"the rows from the database cannot be used: {wrong}")
        part.replace(file)
    finally:
        part.unlink(missing_ok=True)
    return True


class LookupSchedule:
    """Decides when a lookup is due: at the start, after a change of its query, and `every` so often."""

    def __init__(self) -> None:
        self._read: dict[str, tuple[LookupQuery, float]] = {}
        self._failed: dict[str, tuple[LookupQuery, float]] = {}

    def due(self, query: LookupQuery, now: float) -> bool:
        every = query.options.every
        asked, since = self._failed.get(query.name, (None, 0.0))
        if asked == query:
            return now - since >= (RETRY_DELAY_S if every is None else min(RETRY_DELAY_S, float(every)))
        asked, since = self._read.get(query.name, (None, 0.0))
        return asked != query or (every is not None and now - since >= float(every))

    def failed(self, query: LookupQuery, now: float) -> None:
        self._failed[query.name] = query, now

    def read(self, query: LookupQuery, now: float) -> None:
        self._failed.pop(query.name, None)
        self._read[query.name] = query, now


async def refresh_periodically(bus: Bus, *, applies: bool = True) -> None:
    """Reads each lookup that is due and applies the rows. With `applies=False` another worker applies them. Runs until
    cancelled."""
    schedule = LookupSchedule()
    while True:
        for query in read_queries(bus.config.raw_values):
            if schedule.due(query, bus.clock.now()):
                await refresh(bus, query, schedule, applies=applies)
        await asyncio.sleep(_check_interval(bus.config.raw_values))


def _check_interval(values: Mapping[str, object]) -> float:
    """Lookups with a short schedule are checked more often."""
    return min(
        [
            MAX_CHECK_INTERVAL_S,
            *(float(query.options.every) / 4 for query in read_queries(values) if query.options.every is not None),
        ]
    )


async def refresh(bus: Bus, query: LookupQuery, schedule: LookupSchedule, *, applies: bool) -> None:
    """Reads one lookup. After an error the old rows stay in use, and status has the reason."""
    name = f"lookup.{query.name}"
    why = _postpone_reason(bus)
    try:
        if why:
            raise LookupUnavailable(why)
        await asyncio.to_thread(fetch, bus.config.folder, query, bus.services.secret)
        files = {str(one.result_file(Path())) for one in read_queries(bus.config.raw_values)}
        waits = applies and not await apply_lookup_rows(bus, files, f"lookup {query.name} was read")
    except (EsbError, OSError) as error:
        schedule.failed(query, bus.clock.now())
        old = "the previous rows stay in use" if query.name in bus.config.lookups else "routes that use it are stopped"
        bus.services.health(name, "degraded", f"{describe(error)}; {old}")
        return
    schedule.read(query, bus.clock.now())
    notice = "the new rows are not used yet: the configuration on disk has other changes too; esb plan, esb apply"
    bus.services.health(name, "degraded" if waits else "up", notice if waits else "")


def _postpone_reason(bus: Bus) -> str:
    """Why lookups are not refreshed now: the files differ from the running configuration, or a canary trial runs."""
    if rejection_reason(bus.config.file):
        return "not read while the configuration on disk is not the running one"
    if len(bus.slots.planner_choice.config_hashes()) > 1:
        return "not read while another configuration is on trial"
    return ""
