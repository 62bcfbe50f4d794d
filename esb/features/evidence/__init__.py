"""Exports the signed documents and receipts that adapters have kept (`esb/engine/store/evidence.py`).

`endpoints.py` reads them from the store, and `commands.py` has `esb evidence`.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.evidence.endpoints import EVIDENCE_ENDPOINTS

    return EVIDENCE_ENDPOINTS
