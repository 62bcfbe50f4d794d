"""Figures about the quality of data: daily counts, field profiles, rejected messages, the canary's results.

Begin with `daily_figures.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.admin.monitoring.status_part import StatusPart


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.quality.endpoints import ENDPOINTS

    return ENDPOINTS


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.quality.endpoints import drift_problems

    return StatusPart(problems=drift_problems)
