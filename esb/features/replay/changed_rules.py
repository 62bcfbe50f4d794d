"""Decides whether a change of the configuration must halt a running replay."""

import asyncio
from collections.abc import Collection, Mapping

from esb.config.locations import decode_companion_files
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.sections.tables.table_uses import find_table_uses
from esb.config.tools.used_sections import used_sections
from esb.engine.bus import Bus
from esb.engine.store.outbox.engine_queries import definition

_OTHER_CHANGE = "the configuration has changed since the replay began"


class ChangeWatch:
    """Compares the running configuration with the one with which a replay began.

    Every change concerns the replay, except an edit of tables that its routes do not read.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._config = bus.config
        self._registry = bus.registry

    async def find_change(self, routes: Collection[str]) -> str:
        """Describes the change that concerns these routes or those that their messages enter; "" if there is none."""
        bus = self._bus
        while bus.config.hash != self._config.hash:
            running = bus.config
            if running.file_texts != self._config.file_texts or bus.registry is not self._registry:
                return _OTHER_CHANGE
            before = await bus.store.read(definition, self._config.hash)
            after = await bus.store.read(definition, running.hash)
            if before is None or after is None:
                return _OTHER_CHANGE
            if change := await asyncio.to_thread(_describe_changed_files, running, routes, before, after):
                return change
            self._config = running
        return ""


def _describe_changed_files(config: Config, routes: Collection[str], before: bytes, after: bytes) -> str:
    old = decode_companion_files(before)
    new = decode_companion_files(after)
    changed = {name for name in {*old, *new} if old.get(name) != new.get(name)}
    if not changed or not all(name.startswith(f"{LOOKUPS_FOLDER}/") for name in changed):
        return _OTHER_CHANGE
    read = [name for name in sorted(_list_tables(config, routes, new)) if f"{LOOKUPS_FOLDER}/{name}" in changed]
    return f"the table {read[0]} has changed since the replay began" if read else ""


def _list_tables(config: Config, routes: Collection[str], files: Mapping[str, bytes]) -> set[str]:
    """The files of the tables that these routes read, or the routes that their messages enter."""
    entered = RouteGraph(config.routes).paths([name for name in routes if name in config.routes])
    sections = {place for name in entered for place in used_sections(config, config.routes[name], files)}
    # An expression anywhere may name a file of holidays.
    return {use.file for use in find_table_uses(config) if use.place[:2] in sections or use.kind == "holidays"}
