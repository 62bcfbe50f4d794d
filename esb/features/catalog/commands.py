"""`esb catalog`: writes a static site about one or several configurations."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import click
import msgspec

from esb.cli.config_files import load_config
from esb.cli.options import environment_option, json_option
from esb.cli.output import CommandError, print_response
from esb.cli.terminal import print_line
from esb.clock import SystemClock
from esb.config.locations import write_files
from esb.config.tools.systems import build_systems
from esb.engine.routing.component_services import BusServices
from esb.errors import EsbError, describe
from esb.features.catalog.inventory import RouteEntry
from esb.features.catalog.site import GENERATOR, STATIC_FILES, Catalog, registry_files


@click.command(epilog="Example: esb catalog; esb catalog site/bus")
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path), default="catalog")
@click.option(
    "-f",
    "--file",
    "paths",
    type=click.Path(path_type=Path),
    multiple=True,
    help="The configuration file (default routes.toml). Repeat it for one registry of several.",
)
@environment_option
@json_option
def catalog(folder: Path, paths: Sequence[Path], as_json: bool) -> None:
    """Write a static site of all routes into FOLDER (default catalog): pictures, contracts, owners, systems, data
    classes, service levels, reviews, routes without tests, and the handling of errors. With -f several times it is one
    registry of those configurations. It replaces an earlier catalog there."""
    try:
        catalogs = _name_buses([_load_catalog(path) for path in paths] or [_load_catalog(None)])
        files = dict(registry_files(catalogs) if len(catalogs) > 1 else next(iter(catalogs.values())).files())
        routes: list[RouteEntry] = [
            route for name, item in catalogs.items() for route in item.list_routes(name, among_buses=len(catalogs) > 1)
        ]
    except EsbError as error:
        raise CommandError(str(error), 2) from error
    try:
        _write_site(folder, files)
    except OSError as error:
        raise CommandError(f"{folder} cannot be written: {describe(error)}", 1) from error
    written = {"files": [str(folder / name) for name in files], "routes": msgspec.to_builtins(routes)}
    print_response(written, as_json, lambda _: print_line(folder / "index.html"))


def _load_catalog(path: Path | None) -> Catalog:
    config, registry = load_config(path, tested=True)
    services = BusServices(config, registry, SystemClock())
    return Catalog(config, services.contract, build_systems(config, services.context))


def _name_buses(catalogs: Sequence[Catalog]) -> dict[str, Catalog]:
    """Gives each catalog a unique name: its `[bus] name`, or its folder where several have the same name."""
    counts = Counter(item.config.bus.name for item in catalogs)
    named = {}
    for item in catalogs:
        name = item.config.bus.name if counts[item.config.bus.name] == 1 else item.config.folder.resolve().name
        if name in named:
            raise CommandError(f'two configurations are called "{name}". Give each its own [bus] name', 2)
        named[name] = item
    return named


def _write_site(folder: Path, files: Mapping[str, bytes]) -> None:
    """Writes the files, and removes the pages of buses, routes and contracts that are gone. Other files stay."""
    pages = [*folder.glob("*.html"), *folder.glob("bus-*/*.html")]
    earlier = {str(page.relative_to(folder)) for page in pages if GENERATOR.encode() in page.read_bytes()}
    for name in files:
        if str(Path(name).with_name("index.html")) not in earlier and (folder / name).exists():
            raise CommandError(f"{folder / name} exists and is not part of a catalog. Name another folder", 2)
    write_files(folder, files)
    gone = earlier - set(files)
    for name in gone:
        if name.startswith(("bus-", "route-", "contract-")):
            (folder / name).unlink()
    for bus in (Path(name).parent for name in gone if name.endswith("/index.html")):
        for name in STATIC_FILES:
            (folder / bus / name).unlink(missing_ok=True)
        with suppress(OSError):  # it has other files
            (folder / bus).rmdir()
