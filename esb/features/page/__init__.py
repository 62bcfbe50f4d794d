"""The page for browsers, and its overview in a terminal and as a file. `site.py` lists the pages of the core; other
features add theirs as a `PagePart`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from aiohttp import web

    from esb.admin.api.http_api import Site
    from esb.features.page.page_part import PagePart


@hook
def esb_serve(app: web.Application, site: Site) -> None:
    from esb.features.page.site import add_pages

    add_pages(app, site)


@hook
def esb_pages() -> PagePart:
    from esb.features.page.page_part import PagePart
    from esb.features.page.site import MENU, PAGES

    return PagePart(pages=PAGES, menu=MENU)
