"""The web page of a bus, and its overview in a terminal and as a file.

Read `site.py` (the addresses and the menu), `serving.py` (forms and refusals), `page_request.py` (one request, and its
calls of the admin API) and `rendering.py` (the templates). Then read `overview.py`, with `figures.py` and
`problems.py`. Most other modules serve one page each.
Other features add their pages as a `PagePart`.
"""

from pathlib import Path
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from aiohttp import web

    from esb.admin.api.http_api import Site
    from esb.admin.monitoring.bus_status import BusStatus
    from esb.cli.cli_part import CliPart
    from esb.config.model import Config
    from esb.features.page.page_part import PagePart

NEEDS = ("counters",)


@hook
def esb_serve(app: web.Application, site: Site) -> None:
    """Adds the web pages to the server at the admin address."""
    from esb.features.page.site import add_pages

    add_pages(app, site)


@hook
def esb_pages() -> PagePart:
    """Returns the pages and menu entries of the core."""
    from esb.features.page.page_part import PagePart
    from esb.features.page.site import MENU, PAGES

    return PagePart(pages=PAGES, menu=MENU)


@hook
def esb_cli() -> CliPart:
    """Lets `esb run` announce the page, and `esb status` write the overview as HTML."""
    from esb.cli.cli_part import CliPart

    return CliPart(announce=_announce, render_status=_render_status)


async def _announce(config: Config) -> None:
    from esb.features.page.commands import announce_page

    await announce_page(config)


def _render_status(file: Path | None, status: BusStatus) -> str:
    from esb.features.page.commands import render_status_file

    return render_status_file(file, status)
