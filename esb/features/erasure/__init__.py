"""The endpoints for the data of one person: find, export and erase it, and legal holds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.erasure.endpoints import SUBJECT_ENDPOINTS

    return SUBJECT_ENDPOINTS
