"""Finds the new routes that would read again what a removed source has read."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, TypeVar

from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.sections.topics import local_subscriptions
from esb.config.specs.components import SourceSpec
from esb.engine.register.left_behind import has_shared_position
from esb.engine.register.matching import Marks, Register
from esb.engine.register.source_marks import marks_of
from esb.engine.store.memory_kinds import count_by_user, read_subscribed
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.reader import open_any_format
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import StoreError
from esb.message.source_names import source_name

T = TypeVar("T")

LEFT_BEHIND: Final = "left-behind"
"""The cause of the pause with which such a route starts, if it is strict."""


class _Source(NamedTuple):
    route: str
    name: str


class _Succession(NamedTuple):
    """A source of a new route, and a removed source with the same input."""

    spec: SourceSpec
    new: _Source
    old: _Source


def find_rereading(
    register: Register, config: Config, running: Collection[str], *, trusts_stores: bool = False
) -> dict[str, str]:
    """The reason for each such route that is not among the `running` ones. It blocks.

    A node takes for granted that another node has a position, unless it `trusts_stores`."""
    stores = _Stores(config)
    found = {}
    for item in _list_successions(register, config, running):
        naming = register.routes.get(item.old.route)
        if naming is None or naming.displaced_by != item.new.route:
            if stores.would_read_again(item, trusts_stores=trusts_stores):
                found[item.new.route] = _explain(config, item)
        elif stores.has_position(item.old, item.spec) and not stores.is_paused(item.old.route):
            found[item.new.route] = _explain_late_was(config, item.new.route)
    return found


def may_reread(register: Register, config: Config, running: Collection[str]) -> bool:
    """Whether `find_rereading` has to ask the stores."""
    return any(_list_successions(register, config, running))


def _list_successions(register: Register, config: Config, running: Collection[str]) -> Iterator[_Succession]:
    new_routes = [name for name in config.routes if name not in running]
    removed = _list_removed(register, config) if new_routes else {}
    for route in new_routes:
        for name, spec in config.named_sources(route).items():
            for old, marks in removed.items():
                if old.route != route and _has_same_input(config, spec, old, marks):
                    yield _Succession(spec, _Source(route, name), old)


def _list_removed(register: Register, config: Config) -> dict[_Source, Marks]:
    present = {name for route in config.routes for name in config.named_sources(route)}
    removed = {}
    for route, sources in register.sources.items():
        for entry in (*sources.present, *sources.left_behind):
            name = source_name(route, entry.number)
            if name not in present and route not in config.stopped_routes:
                removed[_Source(route, name)] = entry.marks
    return removed


def _has_same_input(config: Config, spec: SourceSpec, old: _Source, marks: Marks) -> bool:
    """Only the store knows the topic of a removed subscription."""
    if marks.kind != spec.component.name:
        return False
    if "subscription" in spec.traits:
        is_removed = all(source.name != old.route for _, source in local_subscriptions(config))
        return is_removed and spec.is_named_after_route and spec.options.start != "new"
    if not _needs_position(spec):
        return False
    names_only_server = spec.component.locations is not None and not spec.locations
    own = marks_of(spec)
    return own.options == marks.options if names_only_server else own.address == marks.address


def _needs_position(spec: SourceSpec) -> bool:
    """The broker of a source with `seek` keeps the position itself."""
    component = spec.component
    if component.position is not None:
        return spec.rereads is not False and component.seek is None
    is_timer = component.trusted and component.locations is None
    return spec.may_reread and not is_timer


def _explain(config: Config, item: _Succession) -> str:
    old = config.names.shown("route", item.old.route)
    new = config.names.shown("route", item.new.route)
    texts = [f"it reads the same source as {old} did, but without that position"]
    if item.old.route not in config.routes:
        texts.append(f'to continue there, write was = "{old}" in [route.{new}]')
    if config.is_strict(item.new.route):
        texts.append(f"to start anew: esb resume route {new}")
    return "; ".join(texts)


def _explain_late_was(config: Config, route: str) -> str:
    name = config.names.shown("route", route)
    text = "it returns to the position of its former name, and sends again what it has read without `was`"
    return f"{text}; to accept that: esb resume route {name}" if config.is_strict(route) else text


class _Stores:
    """The stores of this machine. One that is damaged, or is just being created, stops no change."""

    def __init__(self, config: Config) -> None:
        self._has_nodes = config.bus.broker != "embedded"
        self._folders = list(find_stores(bus_data_folder(config.data_folder)).values())

    def query(self, query: Callable[[sqlite3.Connection], T]) -> list[T]:
        results = []
        for folder in self._folders:
            with suppress(StoreError), open_any_format(folder) as db:
                results.append(query(db))
        return results

    def would_read_again(self, item: _Succession, *, trusts_stores: bool) -> bool:
        """A paused route may have saved its first position, but has read nothing."""
        has_read = self.has_position(item.new, item.spec) and not self.is_paused(item.new.route)
        if has_read or self.is_paused(item.old.route):
            return False
        may_be_elsewhere = self._has_nodes and item.spec.has_shared_position and not trusts_stores
        return may_be_elsewhere or self.has_position(item.old, item.spec)

    def has_position(self, source: _Source, spec: SourceSpec) -> bool:
        if "subscription" in spec.traits:
            return any(topics.get(source.route) == spec.main_value for topics in self.query(read_subscribed))
        with suppress(StoreError, OSError):
            if any(has_shared_position(folder, source.name) for folder in self._folders):
                return True
        return any(self.query(partial(_has_read, source=source, spec=spec)))

    def is_paused(self, route: str) -> bool:
        return any(route in paused for paused in self.query(read_paused))


def _has_read(db: sqlite3.Connection, source: _Source, spec: SourceSpec) -> bool:
    """A source that leaves its files in place has their IDs instead of a position."""
    kinds = ("positions", "source IDs") if spec.rereads else ("positions",)
    return any(source.name in count_by_user(db, memory, "route", source.route, 0.0) for memory in kinds)


def read_paused(db: sqlite3.Connection) -> set[str]:
    """The routes with a pause of the cause `LEFT_BEHIND`."""
    return {pause.name for pause in read_pauses(db) if pause.cause == LEFT_BEHIND}
