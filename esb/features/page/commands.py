"""`esb page` prints a link that opens the web page, and `esb run` shows one too. `esb top` draws the overview in a
terminal, and `esb status --html` prints it as one file."""

import logging
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TypedDict
lazy import asyncio

import click
lazy from rich.console import Console
lazy from rich.live import Live

from esb.admin.api.addresses import LINK_PATH, page_address
from esb.admin.plain_values import to_plain
from esb.cli.bus_config import find_bus
from esb.cli.client import call_api, call_path, call_running
from esb.cli.connection import BusConfig
from esb.cli.local_time import current_zone
from esb.cli.options import config_option, json_option
from esb.cli.output import CommandError, print_response
from esb.cli.terminal import current_user, print_line
from esb.config.file_paths import LOCAL_ADMIN
from esb.features.page.figures import Overview, build_overview, has_held
from esb.features.page.rendering import read_static_files, render
lazy from esb.admin.held.dead_letter_commands import list_held
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.admin.monitoring.status import check_accounting, read_status
lazy from esb.admin.monitoring.traffic import read_traffic
lazy from esb.admin.request_parsing import KINDS
lazy from esb.admin.request_types import HeldListRequest
lazy from esb.admin.serializers import GroupJson
lazy from esb.config.model import Config
lazy from esb.features.page.top_view import draw_overview

PIPE_COLUMNS = 200
"""The width of the output where it is no terminal."""


log = logging.getLogger("esb")

START_WAIT_S = 5.0


class PageLink(TypedDict):
    """A link that signs a browser in once, and the minutes for which it is valid."""

    link: str
    minutes: int


@click.command(epilog="Example: esb top --once")
@click.option("--every", type=click.FloatRange(0.2, 3600), default=2.0, help="Seconds between two updates (default 2).")
@click.option("--once", is_flag=True, help="Print all rows once and end, as in a pipe.")
@config_option
def top(every: float, once: bool, file: Path | None) -> None:
    """Show problems, routes and targets with their rates, until Ctrl-C. Rows with problems come first."""
    config, _ = find_bus(file)
    console = Console()
    overview = _read_overview(config)
    failure = ""
    if once or not console.is_interactive:
        console.width = console.width if console.is_terminal else PIPE_COLUMNS
        for segments in console.render_lines(draw_overview(overview, console.width), pad=False):
            print_line("".join(segment.text for segment in segments).rstrip())
        return
    with suppress(KeyboardInterrupt), Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            live.update(draw_overview(overview, console.width, console.height, failure), refresh=True)
            time.sleep(every)
            try:
                overview = _read_overview(config)
                failure = ""
            except CommandError as error:  # a bus that restarts must not end the view
                failure = error.message


def _read_overview(config: BusConfig) -> Overview:
    status = call_api(config, read_status)
    traffic = call_api(config, read_traffic)
    held: dict[str, list[GroupJson]] = {
        kind: call_api(config, list_held, HeldListRequest(kind=kind, limit=1, withhold="1"))["groups"]
        for kind in KINDS
        if has_held(status, kind)
    }
    return build_overview(status, traffic, held, time.time())


def render_status_file(file: Path | None, status: BusStatus) -> str:
    """Renders the overview for `esb status --html`, as one HTML document with its style sheet and without scripts."""
    held = {kind: call_api(file, list_held, HeldListRequest(kind=kind)) for kind in KINDS}
    recounted = to_plain({**status, "totals_balance": call_api(file, check_accounting)["balanced"]})
    traffic = call_api(file, read_traffic)
    now = time.time()
    overview = build_overview(recounted, traffic, {kind: found["groups"] for kind, found in held.items()}, now)
    style = read_static_files()["style.css"].decode()
    return render("status_file.html", now=now, zone=current_zone(), overview=overview, held=held, style=style)


@click.command(epilog="Example: esb page")
@config_option
@json_option
def page(file: Path | None, as_json: bool) -> None:
    """Print a link that opens the web page of the running bus with all rights. It works once, within 15 minutes. Only
    the account that runs the bus, and root, get a link; other people sign in as users."""
    response: PageLink = call_path(file, "POST", LINK_PATH, local=False, start_timeout=START_WAIT_S)
    print_response(response, as_json, lambda result: print_line(result["link"]))
    print_line(_describe_link(response), err=True)


async def announce_page(config: Config) -> None:
    """Logs the address of a local page. Only a terminal gets a link, because other people read logs."""
    if config.bus.admin != LOCAL_ADMIN:
        return
    log.info("web page at %s; for a link that signs you in: esb page", page_address(config))
    if os.isatty(2):
        response: PageLink = await asyncio.to_thread(call_running, config, "POST", LINK_PATH, {"actor": current_user()})
        print_line(f"open the web page: {response['link']}", err=True, colour="green")
        print_line(_describe_link(response), err=True)


def _describe_link(response: PageLink) -> str:
    return f"the link works once, within {response['minutes']} minutes. For a new one, run esb page"
