"""Figures about the quality of data: daily counts, field profiles, rejected messages, the canary's results.

Begin with `daily_figures.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.quality.endpoints import ENDPOINTS

    return ENDPOINTS
