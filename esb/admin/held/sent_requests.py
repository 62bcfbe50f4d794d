"""Finds the request that a target has built for a stored delivery, and compares it with a new plan."""

from __future__ import annotations

import sqlite3
from functools import cache, partial

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.messages.past_configs import LoadedConfig
from esb.config.model import Config
from esb.dry_run.replan import Replanner
from esb.dry_run.request_changes import RequestChange, find_request_change
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.request_builders import RequestBuilders, builds_request
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox.engine_queries import definition
from esb.engine.store.records import NewDelivery, SentRecord, StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.errors import ConfigError
from esb.message.built_request import BuiltRequest


class SentRequest(Struct, frozen=True):
    """The `recorded` request. A delivery without one has the stored configuration that ran when it ended."""

    recorded: BuiltRequest | None = None
    config_hash: str = ""
    definition: bytes | None = None


class SentRequestReader:
    """Reads the requests for those targets of `config` that build one."""

    def __init__(self, db: sqlite3.Connection, config: Config | None) -> None:
        self._db = db
        self._targets = {} if config is None else config.targets
        self._read_definition = cache(partial(definition, db))

    def read(self, sent: StoredDelivery, ended_at: float | None) -> SentRequest:
        if not builds_request(self._targets.get(sent.target)):
            return SentRequest()
        packed = select_value(self._db, "SELECT record FROM sent WHERE delivery = ?", (sent.row,))
        recorded = None if packed is None else msgspec.msgpack.decode(packed, type=SentRecord).request
        if recorded is not None and not recorded.compared:  # the note of a batch, or changed by an erasure
            recorded = None
        changes = read_history(self._db, 1, ended_at) if recorded is None and ended_at is not None else []
        if not changes:
            return SentRequest(recorded)
        name = changes[0].plan.after
        return SentRequest(config_hash=name, definition=self._read_definition(name))


class RequestComparison:
    """Compares sent requests with those of one configuration. Each earlier configuration is loaded once. Blocks."""

    def __init__(self, replanner: Replanner) -> None:
        self._current = replanner.requests
        self._builders = {replanner.config.hash: replanner.requests}
        self._loaded: list[LoadedConfig] = []
        """Keeps the files of these configurations."""

    def compare(
        self, request: SentRequest, sent: StoredDelivery, new: NewDelivery, body: bytes
    ) -> RequestChange | None:
        """The change of a delivery whose `body` is the same."""
        old = request.recorded
        if request.definition is not None:
            if request.config_hash not in self._builders:
                self._builders[request.config_hash] = self._load(request.config_hash, request.definition)
            stored = replace(new, values=sent.values, headers=sent.headers, media=sent.media)
            old = self._builders[request.config_hash].of_planned(stored, body, sent.headers, sent.uid)
        if old is None:
            return None
        current = self._current.of_planned(new, body, sent.headers, sent.uid)
        return find_request_change(old, current, sent.values, new.values)

    def differs_as_stored(self, request: SentRequest, sent: StoredDelivery, body: bytes) -> bool:
        """Whether the target no longer builds the sent request of the stored body and values."""
        stored = NewDelivery(target=sent.target, nr=sent.nr, values=sent.values, headers=sent.headers, media=sent.media)
        if request.recorded is None:
            return self.compare(request, sent, stored, body) is not None
        current = self._current.of_planned(stored, body, sent.headers, sent.uid)
        return current is None or current.compared != request.recorded.compared

    def _load(self, name: str, stored: bytes) -> RequestBuilders:
        services = self._current.services
        if services is None:
            return self._current
        try:
            loaded = LoadedConfig(name, services.config.file, services.registry, stored)
        except (ConfigError, msgspec.DecodeError):
            return RequestBuilders(None)
        self._loaded.append(loaded)
        return RequestBuilders(BusServices(loaded.config, services.registry, services.clock))
