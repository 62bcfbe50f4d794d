"""Reports the files and folders of a configuration that only the bus can see, for the status and for plans."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from msgspec import Struct

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.connections import list_adapters
from esb.admin.serializers import InformationJson, ProblemJson
from esb.config.lint.feedback import Readers
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.ingress.source_runner import sources_of
from esb.engine.mounts.private_mounts import MountView, read_bus_view, read_view
from esb.plugin.declarations.reach import Reach
from esb.redaction import printable


class PrivatePath(Struct, frozen=True):
    """A path that a component writes to, and the private mount point that contains it.

    A helper service may share the folder of a source, and a store may be meant to end with its bus. So without `strict`
    only the path of a target `is_problem`, and only if no source of the bus reads it.
    """

    component: str
    path: Path
    point: Path
    is_problem: bool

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
    written = _list_written_paths(config)
    strict_by_source = {name: route.strict for name, route, _ in sources_of(config)}
    source_paths = {path for component, path in written if component in strict_by_source}
    readers = Readers(config, [(name, spec) for name, route, spec in sources_of(config) if not route.off])
    has_strict_route = any(map(config.is_strict, config.routes))

    def is_problem(component: str, path: Path) -> bool:
        if component in strict_by_source:
            return strict_by_source[component]
        if component == "store" or path in source_paths:
            return has_strict_route
        target = config.targets[component.removeprefix("target.")]
        return has_strict_route or not any(readers.of(target))  # such as a recursive source in the folder above

    for component, path in written:
        point = view.find_private(path)
        if point is not None and point != seen:
            found.setdefault(component, PrivatePath(component, path, point, is_problem(component, path)))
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
    """Returns the private paths of a running bus that are problems. The bus stays ready."""
    return [
        {
            "component": entry["component"],
            "state": "degraded",
            "code": "S588",
            "title": entry["title"],
            "reason": entry["reason"],
            "command": entry["command"],
        }
        for entry in await _list_entries(control, are_problems=True)
    ]


async def private_folder_information(control: ControlBus) -> list[InformationJson]:
    """Returns the private paths of a running bus that may be intended."""
    return await _list_entries(control, are_problems=False)


async def _list_entries(control: ControlBus, *, are_problems: bool) -> list[InformationJson]:
    if control.bus is None:
        return []
    config = control.config
    found = await asyncio.to_thread(_find_own_private_paths, config)
    return [
        {
            "component": item.component,
            "title": f"The files of {_describe_component(config, item.component)} are lost at the next stop",
            "reason": item.reason,
            "command": "esb docs S588",
        }
        for item in found
        if item.is_problem == are_problems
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
