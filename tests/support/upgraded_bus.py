"""Starts the bus of a baseline with all its workers in one process, without its sources and its other systems."""

import asyncio
import os
import re
import signal
import time
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from esb.admin.changes.applying import begin
from esb.admin.changes.plan_basis import load_previous_config
from esb.cli.config_files import load_config
from esb.config.model import Config
from esb.engine.bus import open_bus
from esb.features.workers.store_assignment import assign_stores
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.testing.harness import Double, with_doubles, without_sources

SUFFIX = "_new"
_HEADING = re.compile(r"(?m)^(\[+(?:route|target)\.)([\w-]+)(.*)")
_REFERENCE = re.compile(r'\b(?:to|reply|enrich|ask|tap|target|targets|routes) = (?:\[[^]]*\]|"[^"]*")')


def rename_parts(folder: Path) -> set[str]:
    """Gives each route and target a new name with `was`, unless a table names it. Returns the old names."""
    files = [*folder.glob("*.toml"), *folder.glob("team/*.toml")]
    in_tables = {word for file in folder.glob("lookups/*.csv") for word in re.findall(r"[\w-]+", file.read_text())}
    names = {match[2] for file in files for match in _HEADING.finditer(file.read_text())} - in_tables
    quoted_name = re.compile(rf'("(?:route:|from:)?(?:{"|".join(names)}))"')

    def rename_heading(match: re.Match[str]) -> str:
        start, name, rest = match.groups()
        was = f'\nwas = "{name}"' if rest.startswith("]") else ""
        return f"{start}{name}{SUFFIX}{rest}{was}" if name in names else match[0]

    for file in files:
        text = _REFERENCE.sub(lambda match: quoted_name.sub(rf'\1{SUFFIX}"', match[0]), file.read_text())
        file.write_text(_HEADING.sub(rename_heading, text))
    return names


def _disconnect(config: Config) -> Config:
    config = with_doubles(without_sources(config), {name: Double(name) for name in config.targets})
    return replace(config, targets={name: replace(spec, paused="test") for name, spec in config.targets.items()})


async def start_and_stop(folder: Path, count: int) -> list[Config]:
    """Returns the configuration that each store has run."""
    loaded, registry = load_config(folder / "routes.toml")
    config = _disconnect(loaded)
    members = [(config, None)]
    if count > 1:
        numbers = assign_stores(loaded, count, time.time(), lambda: load_previous_config(loaded, registry))
        members = [(worker_config(config, it, count), WorkerGroup(it, count, config.data_folder)) for it in numbers]
    configs = []
    async with AsyncExitStack() as stack:
        for own, group in members:
            bus = await stack.enter_async_context(open_bus(own, registry, workers=group, durable=False, is_test=True))
            await begin(bus)
            configs.append(bus.config)
    return configs


def start_until_killed(count: int, function: str) -> None:
    """Kills this process when the start calls the function with this dotted name."""
    with patch(function, lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)):
        asyncio.run(start_and_stop(Path.cwd(), count))
