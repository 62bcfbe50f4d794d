"""Drafts of the configuration: the edited text of a file, or a route from the form of a template."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.drafts.endpoints import DRAFT_ENDPOINTS

    return DRAFT_ENDPOINTS


@hook
def esb_pages() -> PagePart:
    from esb.features.drafts.pages import PAGE_PART

    return PAGE_PART
