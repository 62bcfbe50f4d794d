"""Reports the files and folders of a configuration that only the bus can see, for the status and for plans."""

import asyncio
import os
from pathlib import Path

from msgspec import Struct

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.connections import list_adapters
from esb.admin.serializers import ProblemJson
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.mounts.private_mounts import MountView, read_bus_view, read_view
from esb.plugin.declarations.reach import Reach
from esb.redaction import printable
from esb.remedies import READ_MANUAL


class PrivatePath(Struct, frozen=True):
    """A path that a component writes to, and the private mount point that contains it."""

    component: str
    path: Path
    point: Path

    @property
    def reason(self) -> str:
        return printable(
            f"{self.path} is in a private {self.point} that only the bus can see. No other program gets its files, and "
            "they are deleted when the bus stops. Use a folder such as /srv/esb, or /var/lib/esb for the store"
        )


def find_private_paths(config: Config, view: MountView) -> list[PrivatePath]:
    """Returns the first private path of each source and target, and of the store. Blocks."""
    seen = view.find_private(config.file)  # whoever has put the configuration there sees that folder too
    found: dict[str, PrivatePath] = {}
    for component, path in _list_written_paths(config):
        point = view.find_private(path)
        if point is not None and point != seen:
            found.setdefault(component, PrivatePath(component, path, point))
    return list(found.values())


def _list_written_paths(config: Config) -> list[tuple[str, Path]]:
    of_adapters = [
        (component, config.folder_of(spec) / name.replace("\0", ""))
        for component, spec in list_adapters(config).items()
        for name in (spec.component.reach or Reach.nothing)(spec.options).writes
        if name is not None
    ]
    return [("store", bus_data_folder(config.data_folder)), *of_adapters]


async def private_folder_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns the private paths of a running bus as problems. The bus stays ready."""
    if control.bus is None:
        return []
    config = control.config
    return [
        {
            "component": item.component,
            "trouble": item.reason,
            "state": "degraded",
            "code": "S588",
            "title": f"The files of {_describe_component(config, item.component)} are lost at the next stop",
            "reason": item.reason,
            "remedies": [READ_MANUAL.of(topic="S588")],
        }
        for item in await asyncio.to_thread(_find_own_private_paths, config)
    ]


def _find_own_private_paths(config: Config) -> list[PrivatePath]:
    view = read_view(os.getpid())
    return find_private_paths(config, view) if view.private else []


def describe_new_private_paths(before: Config, after: Config) -> list[str]:
    """Returns a warning for each path of a change that only the running bus can see. Blocks."""
    view = read_bus_view(before.data_folder)
    if not view.private:
        return []
    known = find_private_paths(before, view)
    new = [item for item in find_private_paths(after, view) if item not in known]
    return [f"S588 {_describe_component(after, item.component)}: {item.reason}" for item in new]


def _describe_component(config: Config, component: str) -> str:
    return "the store" if component == "store" else config.names.shown_part(component).replace(".", " ", 1)
