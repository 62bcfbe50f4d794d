"""The workbench: a page on which a map is built beside its sample and its result. `endpoints.py` serves it in a bus,
`commands.py` without one, and both use `desk.py`. The package `trial` runs in a process of its own.

`trial/` computes the results and errors, and `static/workbench-paths.js` builds the path that a click inserts.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.engine.bus import Bus
lazy from esb.features.page.page_part import PagePart
lazy from esb.features.workbench import endpoints
lazy from esb.features.workbench.pages import PAGE_PART
lazy from esb.features.workbench.process import TrialProcess

NEEDS = ("page", "drafts", "new_map")


@hook
@asynccontextmanager
async def esb_open(bus: Bus) -> AsyncIterator[None]:
    process = bus.parts.add(TrialProcess())
    try:
        yield
    finally:
        await process.close()


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints)


@hook
def esb_pages() -> PagePart:
    return PAGE_PART
