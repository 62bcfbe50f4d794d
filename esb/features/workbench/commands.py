"""`esb workbench` serves the workbench for the files of a folder, without a bus."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

import click

from esb.cli.options import config_option
from esb.cli.output import CommandError
from esb.cli.terminal import current_user, print_line
from esb.config.file_paths import SYSTEM_WIDE, find_config
from esb.errors import ConfigError
lazy from esb.features.workbench.folder_site import serve_folder


@click.command(epilog="Example: esb workbench orders")
@click.argument("route", required=False, default="")
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="The port on 127.0.0.1. Default: a free one.")
@config_option
def workbench(route: str, port: int, file: Path | None) -> None:
    """Build a map in the browser, beside its sample and its result. It prints a link that works once, and runs until
    Ctrl-C. No bus is needed, and in an empty folder it creates routes.toml. ROUTE is the route to open or to create."""
    with suppress(KeyboardInterrupt):
        asyncio.run(_serve(_find_file(file), route, port))


def _find_file(given: Path | None) -> Path:
    """Returns the path of the main configuration file, which need not exist yet."""
    try:
        found = find_config(given, os.environ)
    except ConfigError as error:
        if given is None and not os.environ.get("ESB_CONFIG"):
            return Path("routes.toml")
        if given is not None and given.is_dir():
            return given / "routes.toml"
        raise CommandError(str(error), 2) from error
    return Path("routes.toml") if found == SYSTEM_WIDE and given is None and not os.access(found, os.W_OK) else found


async def _serve(file: Path, route: str, port: int) -> None:
    try:
        async with serve_folder(file, route, port) as links:
            print_line(links.issue(current_user()))
            print_line(f"open this link to work on {file}; it works once, within 15 minutes. End with Ctrl-C", err=True)
            await asyncio.Event().wait()
    except OSError as error:
        raise CommandError(f"port {port} cannot be opened: {error.strerror}", 2) from error
