"""`esb catalog`: writes a static site about the configuration."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import click

from esb.admin.catalog.site import GENERATOR, Catalog
from esb.cli.config_files import load_config
from esb.cli.options import config_option, json_option
from esb.cli.output import CommandError, print_response
from esb.cli.terminal import print_line
from esb.clock import SystemClock
from esb.errors import EsbError, describe
from esb.routing.component_services import BusServices


@click.command(epilog="Example: esb catalog; esb catalog site/bus")
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path), default="catalog")
@config_option
@json_option
def catalog(folder: Path, file: Path | None, as_json: bool) -> None:
    """Write a static site of all routes into FOLDER (default catalog): pictures, contracts, owners, systems, and the
    handling of errors. It replaces an earlier catalog there."""
    config, registry = load_config(file)
    try:
        files = dict(Catalog(config, BusServices(config, registry, SystemClock()).contract).files())
    except EsbError as error:
        raise CommandError(str(error), 2) from error
    try:
        _write_site(folder, files)
    except OSError as error:
        raise CommandError(f"{folder} cannot be written: {describe(error)}", 1) from error
    written = {"files": [str(folder / name) for name in files]}
    print_response(written, as_json, lambda _: print_line(folder / "index.html"))


def _write_site(folder: Path, files: Mapping[str, bytes]) -> None:
    """Writes the files, and removes the pages of routes and contracts that are gone. Other files stay."""
    earlier = {page.name for page in folder.glob("*.html") if GENERATOR.encode() in page.read_bytes()}
    if "index.html" not in earlier and (taken := [name for name in files if (folder / name).exists()]):
        raise CommandError(f"{folder / taken[0]} exists and is not part of a catalog; name another folder", 2)
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content)
    for name in earlier - set(files):
        if name.startswith(("route-", "contract-")):
            (folder / name).unlink()
