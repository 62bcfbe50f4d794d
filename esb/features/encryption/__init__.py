"""Brings stored data to the current key of `[bus] encrypt`. The sealing itself is in the engine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.monitoring.status_part import StatusPart


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.encryption.status import encryption_problems

    return StatusPart(problems=encryption_problems)
