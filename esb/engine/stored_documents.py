"""Connects the known documents of a running bus with its store and its waivers."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from datetime import datetime
from functools import partial

from esb.config.sections.waivers import is_doubt_waived
from esb.engine.running_config import RunningConfig
from esb.engine.store.partner_table import read_evidence, save_evidence
from esb.engine.store.store import Store


class StoredDocuments:
    """Saves and restores what the good responses and files of each partner look like, so that an error page is still
    recognised after a restart.

    This knowledge is called evidence. It is saved when it changes. That is rare, so a usual message writes nothing.
    """

    def __init__(self, running: RunningConfig, store: Store) -> None:
        self._running = running
        self._store = store
        self._documents = running.services.documents
        self._loop = asyncio.get_running_loop()
        self._unsaved: set[str] = set()

    async def restore(self) -> None:
        """Loads from the store what each partner's good responses and files have looked like in earlier runs, so that
        an unexpected error page is recognised at once.

        Call it before any component is opened.
        """
        self._documents.evidence = await self._store.read(read_evidence)
        self._documents.on_change = self._on_change
        self._documents.has_waiver = self._is_waived

    async def save_again(self) -> None:
        """Tries again to save what was learned about the partners' documents, after a write to the store has failed."""
        if self._unsaved:
            self._save(tuple(self._unsaved))
            self._unsaved.clear()

    def _is_waived(self, place: str, doubt: str) -> bool:
        services = self._running.services
        today = datetime.fromtimestamp(services.clock.now(), services.zone).date()
        return is_doubt_waived(place, doubt, self._running.config, today)

    def _on_change(self, key: str) -> None:
        with suppress(RuntimeError):  # the bus has stopped
            self._loop.call_soon_threadsafe(self._save, (key,))

    def _save(self, keys: Collection[str]) -> None:
        changes = {key: self._documents.evidence.get(key) for key in keys}
        self._store.write(partial(save_evidence, changes)).add_done_callback(partial(self._on_saved, keys))

    def _on_saved(self, keys: Collection[str], write: asyncio.Future[None]) -> None:
        if write.cancelled() or write.exception() is not None:
            self._unsaved.update(keys)
