"""Exports the signed documents and receipts that adapters have kept (`esb/engine/store/evidence.py`).

`endpoints.py` reads them from the store, `commands.py` has `esb evidence`, and `pages.py` the download.
"""

from collections.abc import Sequence

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.features.evidence import endpoints
lazy from esb.features.evidence.pages import PAGE_PART
lazy from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints)


@hook
def esb_pages() -> PagePart:
    return PAGE_PART
