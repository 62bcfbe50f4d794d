"""Replays: plans stored messages again, and sends the result at a rate."""

from __future__ import annotations

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_pages() -> PagePart:
    from esb.features.replay.pages import PAGE_PART

    return PAGE_PART
