"""The workbench: a page on which a map is built beside its sample and its result. `endpoints.py` serves it in a bus,
`commands.py` without one, and both use `desk.py`. The package `trial` runs in a process of its own.

`trial/` computes the results and errors, and `static/workbench-paths.js` builds the path that a click inserts.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.engine.bus import Bus
    from esb.features.page.page_part import PagePart

NEEDS = ("page", "drafts", "new_map")


@hook
@asynccontextmanager
async def esb_open(bus: Bus) -> AsyncIterator[None]:
    from esb.features.workbench.process import TrialProcess

    process = bus.parts.add(TrialProcess())
    try:
        yield
    finally:
        await process.close()


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.workbench.endpoints import WORKBENCH_ENDPOINTS

    return WORKBENCH_ENDPOINTS


@hook
def esb_pages() -> PagePart:
    from esb.features.workbench.pages import PAGE_PART

    return PAGE_PART
