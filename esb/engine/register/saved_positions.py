"""Asks the stores of this machine what a source has read. It blocks, and never writes."""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.engine.register.left_behind import has_shared_position
from esb.engine.register.source_inputs import KnownSource
from esb.engine.store.memory_kinds import count_by_user, read_subscribed
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.reader import open_any_format
from esb.engine.store.shared_checkpoints import read_shared_checkpoint
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import StoreError

LEFT_BEHIND: Final = "left-behind"
"""The cause of the pause with which a route starts, if one of its sources would read again."""


class SavedPositions:
    """Looks up the saved positions of sources in all stores of this machine.

    A store that is damaged, or is just being created, stops no change. A node takes for granted that another node has a
    position, unless it `trusts_stores`.
    """

    def __init__(self, config: Config, *, trusts_stores: bool) -> None:
        self._counts_on_nodes = config.bus.broker != "embedded" and not trusts_stores
        self._data = bus_data_folder(config.data_folder)

    @cached_property
    def _folders(self) -> list[Path]:
        return list(find_stores(self._data).values())

    def may_have_read(self, source: KnownSource, spec: SourceSpec) -> bool:
        """Whether a source has a position here or at another node. `spec` is that of a source of the same kind."""
        return self.may_be_elsewhere(spec) or self.has_position(source, spec)

    def may_be_elsewhere(self, spec: SourceSpec) -> bool:
        return self._counts_on_nodes and spec.has_shared_position

    def has_position(self, source: KnownSource, spec: SourceSpec) -> bool:
        if "subscription" in spec.traits:
            return any(topics.get(source.route) == spec.main_value for topics in self._query(read_subscribed))
        with suppress(StoreError, OSError):
            if any(has_shared_position(folder, source.name) for folder in self._folders):
                return True
        return any(self._query(partial(_has_read, source=source, spec=spec)))

    def read_checkpoint(self, source: KnownSource, name: str = "") -> bytes | None:
        """A checkpoint of a source. The one that workers share is newer than those in their stores."""
        with suppress(StoreError, OSError):
            shared = None if name else read_shared_checkpoint(self._data, source.name)
            if shared is not None:
                return shared
        saved = self._query(lambda db: cursor_table.read(db, source.name, name))
        return next(filter(None, saved), None)

    def is_paused(self, route: str) -> bool:
        """Whether a route is paused because a change would make it read its input again (the cause `LEFT_BEHIND`)."""
        return any(route in paused for paused in self._query(read_paused))

    def _query[T](self, query: Callable[[sqlite3.Connection], T]) -> list[T]:
        results = []
        for folder in self._folders:
            with suppress(StoreError), open_any_format(folder) as db:
                results.append(query(db))
        return results


def _has_read(db: sqlite3.Connection, source: KnownSource, spec: SourceSpec) -> bool:
    """Whether this store shows that the source has read something: a position, or the IDs of the files that it leaves
    in place.
    """
    kinds = ("positions", "source IDs") if spec.rereads else ("positions",)
    return any(source.name in count_by_user(db, memory, "route", source.route, 0.0) for memory in kinds)


def read_paused(db: sqlite3.Connection) -> dict[str, str]:
    """Returns the reason, by route, of each pause that keeps a route from reading its input again (the cause
    `LEFT_BEHIND`).
    """
    return {pause.name: pause.reason for pause in read_pauses(db) if pause.cause == LEFT_BEHIND}
