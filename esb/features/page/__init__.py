"""The page for browsers, and its overview in a terminal and as a file. `site.py` lists the pages of the core; other
features add theirs as a `PagePart`."""

from __future__ import annotations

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


@hook
def esb_serve(app: web.Application, site: Site) -> None:
    from esb.features.page.site import add_pages

    add_pages(app, site)


@hook
def esb_pages() -> PagePart:
    from esb.features.page.page_part import PagePart
    from esb.features.page.site import MENU, PAGES

    return PagePart(pages=PAGES, menu=MENU)


@hook
def esb_cli() -> CliPart:
    from esb.cli.cli_part import CliPart

    return CliPart(announce=_announce, render_status=_render_status)


async def _announce(config: Config) -> None:
    from esb.features.page.commands import announce_page

    await announce_page(config)


def _render_status(file: Path | None, status: BusStatus) -> str:
    from esb.features.page.commands import render_status_file

    return render_status_file(file, status)
