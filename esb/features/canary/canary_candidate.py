"""Loads the configuration for a canary trial: from a file, or an earlier version from the history. It may differ from
the running one in planning only."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from esb.admin.store import config_history
from esb.config.loader import load
from esb.config.locations import restore_config
from esb.config.model import Canary, Config, Place
from esb.config.tools.hot_reload_rules import find_restart_problems, same_source, same_target
from esb.engine.bus import Bus
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox import engine_queries
from esb.errors import ConfigError, Problem
from esb.plugin.registry import Registry


async def load_candidate(bus: Bus, config: Config, spec: Canary, registry: Registry, config_hash: str = "") -> Config:
    """Loads the configuration as if it stood in the file of the running one, so that its hash stays the same when it is
    promoted. `config_hash` is the full hash of a configuration that was tried before; then its file is not read. Raises
    ConfigError when it is wrong or missing, or changes more than planning."""
    if config_hash or spec.is_config_hash:
        own = tried = await _load_version(bus, config, config_hash or spec.candidate, registry)
    else:
        own, tried = await asyncio.to_thread(_load_file, config, spec, registry)
    tried = bus.adapt_config(tried)
    problems = [own.locate(place, problem) for place, problem in _find_forbidden_changes(config, tried)]
    if problems:
        raise ConfigError(problems)
    return tried


def _load_file(config: Config, spec: Canary, registry: Registry) -> tuple[Config, Config]:
    """The configuration of the file, loaded once under its own path and once under the path of the running
    configuration."""
    file = config.folder / spec.candidate
    own = load(file, registry)
    texts = {config.file.name if name == file.name else name: text for name, text in own.file_texts.items()}
    return own, load(config.file, registry, text_overrides=texts)


async def _load_version(bus: Bus, config: Config, name: str, registry: Registry) -> Config:
    """The newest version in the history whose hash begins with `name`."""
    wanted = config_history.find_config(await bus.store.query(read_history, 10_000), name) or name
    found = await bus.store.read(engine_queries.definition, wanted)
    if found is None:
        problem = Problem("E330", f"no configuration {name[:12]} has run here", "esb history lists the earlier ones")
        key = "table" if config.bus.canary and config.bus.canary.table else "config"
        raise ConfigError(config.locate(("bus", "canary", key), problem))
    older = await asyncio.to_thread(restore_config, found, bus.config.data_folder / "tables" / f"{wanted}-tried")
    return await asyncio.to_thread(
        load, config.file, registry, text_overrides=older.texts, snapshot_folder=older.folder
    )


def _find_forbidden_changes(before: Config, after: Config) -> list[tuple[Place, Problem]]:
    """The changes that a trial cannot test, with their places."""
    hint = "apply it with esb plan and esb apply"
    after = replace(after, format=before.format)  # sources and targets keep the running format until the promotion
    found: list[tuple[Place, Problem]] = [
        (("bus",), Problem("E292", problem.message, hint)) for problem in find_restart_problems(before, after, {})
    ]
    for name in sorted({*before.targets, *after.targets}):
        if not same_target(before, after, name):
            message = f"target {name} is different: a trial can only change how messages are planned"
            found.append((("target", name), Problem("E292", message, hint)))
    for name in sorted({*before.routes, *after.routes}):
        if not _same_sources(before, after, name):
            message = f"route {name} has other sources: a trial can only change how messages are planned"
            found.append((("route", name), Problem("E292", message, hint)))
    return found


def _same_sources(before: Config, after: Config, name: str) -> bool:
    if name not in before.routes or name not in after.routes:
        return False
    old, new = before.routes[name].sources, after.routes[name].sources
    return len(old) == len(new) and all(map(lambda a, b: same_source(before, a, after, b), old, new))
