"""The calendar. All weeks are equal, so that two of them can be compared."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import aiohttp

from benchmarks.year.events import Events
from benchmarks.year.samples import Sample, measure_cost, take_sample
from benchmarks.year.site import Failure, Site
from benchmarks.year.traffic import Traffic

WEEK = 7
DAYS_OF_CHANGES = (1, 3, 5, 6)
DAYS_OF_FAULTS = (0, 1, 2, 4)
"""Four days of seven give each kind of event 208 times a year."""
DAY_OF_PLANS = 3

Event = Callable[[], Awaitable[None]]


class Days:
    """`failures` describes each event that did not succeed."""

    def __init__(self, site: Site) -> None:
        self.traffic = Traffic(site)
        self.events = Events(site, self.traffic)
        self.failures: list[str] = []
        self._site = site

    async def live(self, day: int) -> Sample:
        """Runs one night and the day after it, and measures the bus in the evening."""
        events = self.events
        await self._run(day, [events.pass_night])
        if day % WEEK in DAYS_OF_CHANGES:
            await self._run(day, [events.try_canary, events.roll_back, events.rename_route])
        if day % WEEK == DAY_OF_PLANS:
            await self._run(day, [events.preview_change])
        if day % WEEK in DAYS_OF_FAULTS:
            await self._run(day, [events.edit_table, events.change_secret, events.visit_page])
            await self._run(day, [events.repair_dead_letter, events.suffer_outage])
        await self.traffic.wait_for_arrivals()
        cost = await measure_cost(self._site, self.traffic)
        await events.back_up()
        return await take_sample(self._site, day, events.backups, cost)

    async def _run(self, day: int, events: Sequence[Event]) -> None:
        """Runs events one after the other, while a message goes to each source."""
        sending = asyncio.create_task(self.traffic.send_round())
        for event in events:
            try:
                await event()
            except (Failure, aiohttp.ClientError) as error:
                self.failures.append(f"day {day}, {event.__name__}: {error}")
                print(self.failures[-1], flush=True)
        await sending
