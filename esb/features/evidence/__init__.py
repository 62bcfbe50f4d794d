"""Exports the signed documents and receipts that adapters have kept (`esb/engine/store/evidence.py`).

`endpoints.py` reads them from the store, and `commands.py` has `esb evidence`.
"""

from collections.abc import Sequence

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint
lazy from esb.features.evidence.endpoints import EVIDENCE_ENDPOINTS


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return EVIDENCE_ENDPOINTS
