"""The web page of a bus, and its overview in a terminal and as a file.

Read `site.py` (the addresses and the menu), `serving.py` (forms and refusals), `page_request.py` (one request, and its
calls of the admin API) and `rendering.py` (the templates). Then read `overview.py`, with `figures.py` and
`problems.py`. Most other modules serve one page each.
Other features add their pages as a `PagePart`.
"""

from pathlib import Path

lazy from aiohttp import web

from esb.hooks import hook
lazy from esb.admin.api.http_api import Site
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.cli.cli_part import CliPart
lazy from esb.config.model import Config
lazy from esb.features.page.commands import announce_page, render_status_file
lazy from esb.features.page.page_part import PagePart
lazy from esb.features.page.site import ACTIONS, MENU, PAGES, add_pages

NEEDS = ("cluster", "counters")


@hook
def esb_serve(app: web.Application, site: Site) -> None:
    """Adds the web pages to the server at the admin address."""
    add_pages(app, site)


@hook
def esb_pages() -> PagePart:
    """Returns the pages and menu entries of the core."""
    return PagePart(pages=PAGES, menu=MENU, actions=ACTIONS)


@hook
def esb_cli() -> CliPart:
    """Lets `esb run` announce the page, and `esb status` write the overview as HTML."""
    return CliPart(announce=_announce, render_status=_render_status)


async def _announce(config: Config) -> None:
    await announce_page(config)


def _render_status(file: Path | None, status: BusStatus) -> str:
    return render_status_file(file, status)
