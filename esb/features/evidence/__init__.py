"""Exports the signed documents and receipts that adapters have kept (`esb/engine/store/evidence.py`).

`endpoints.py` reads them from the store, and `commands.py` has `esb evidence`.
"""

from collections.abc import Sequence

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.features.evidence import endpoints


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints)
