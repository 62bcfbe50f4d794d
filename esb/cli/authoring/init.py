"""`esb init`: writes a new project."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from zoneinfo import ZoneInfo

import click

from esb.cli.options import json_option
from esb.cli.output import CommandError, print_paths, print_response
from esb.cli.terminal import print_line
from esb.config import starter


@click.command(epilog="Example: esb init shop")
@click.argument("folder", type=click.Path(path_type=Path))
@json_option
def init(folder: Path, as_json: bool) -> None:
    """Create a small working project in FOLDER. It contains a configuration with a test, a routing table and a
    sample message. Start it with `esb run` in that folder."""
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise CommandError(f"{folder} is not empty. Name a new or empty folder", 2)
    print_response({"files": list(starter.write_project(folder, _free_port(), machine_zone()))}, as_json, print_paths)
    print_line(f"next: cd {folder}; esb check; esb test; esb run &", err=True)


def _free_port() -> int:
    """A port on which nothing listens now."""
    for port in range(8080, 8180):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    return 8080


def machine_zone() -> str:
    """The name of this machine's time zone; UTC when it has none."""
    given = os.environ.get("TZ", "").removeprefix(":") or "/etc/localtime"
    name = (os.path.realpath(given) if given.startswith("/") else given).rpartition("zoneinfo/")[2]
    with suppress(KeyError, ValueError, OSError):
        return ZoneInfo(name).key.replace("Etc/UTC", "UTC")
    return "UTC"
