"""Shows and changes the tables of the running configuration. Begin with `requests.py` and `responses.py`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.tables.endpoints import TABLES_ENDPOINTS

    return TABLES_ENDPOINTS
