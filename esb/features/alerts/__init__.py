"""`[alert.*]`: one process of the bus watches its figures, keeps one incident for each cause, and sends notifications.

    figures -> trends -> conditions: findings -> lifecycle: incidents -> notification -> channels

Begin with `watcher.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_pages() -> PagePart:
    from esb.features.alerts.pages import PAGE_PART

    return PAGE_PART


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.alerts.endpoints import ENDPOINTS

    return ENDPOINTS
