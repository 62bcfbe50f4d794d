"""`esb top`: the overview in a terminal, drawn again and again."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from esb.admin.request_parsing import KINDS
from esb.cli.client import call_api, load_reachable_config
from esb.cli.options import config_option
from esb.cli.output import CommandError
from esb.cli.terminal import print_line
from esb.config.model import Config
from esb.features.page.figures import Overview, build_overview
from esb.features.page.overview import has_held

PIPE_COLUMNS = 200
"""The width of the output where it is no terminal."""


@click.command(epilog="Example: esb top --once")
@click.option("--every", type=click.FloatRange(0.2, 3600), default=2.0, help="Seconds between two updates (default 2).")
@click.option("--once", is_flag=True, help="Print all rows once and end, as in a pipe.")
@config_option
def top(every: float, once: bool, file: Path | None) -> None:
    """Show problems, routes and targets with their rates, until Ctrl-C. Rows with trouble come first."""
    from rich.console import Console
    from rich.live import Live

    from esb.features.page.top_view import draw_overview

    config, _ = load_reachable_config(file)
    console, overview, failure = Console(), _read_overview(config), ""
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
                overview, failure = _read_overview(config), ""
            except CommandError as error:  # a bus that restarts must not end the view
                failure = error.message


def _read_overview(config: Config) -> Overview:
    get = partial(call_api, config, "GET")
    status, traffic = get("/status"), get("/traffic")
    held = {
        str(kind): get("/held/{kind}", {"kind": kind, "limit": 1, "withhold": "1"})["groups"]
        for kind in KINDS
        if has_held(status, kind)
    }
    return build_overview(status, traffic, held, time.time())
