"""Gives the store the keys of a changed `[bus] encrypt` secret while the bus runs.

A new key first only opens values. It seals after the secret has stayed the same for a while: by then the other workers
have it too, and a file that was half written has been completed.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from esb.config.store_key import store_cipher
from esb.engine.running_config import RunningConfig
from esb.engine.store.store import Store
from esb.engine.tasks import Tasks
from esb.errors import EsbError, SecretMissing, describe
from esb.features.encryption.data_encryption import encrypt_data_folder
from esb.keys import Keys
from esb.plugin.secret_readers import RENEW_AFTER_S
from esb.redaction import PluginReference

log = logging.getLogger("esb.store")

CHECK_INTERVAL_S: Final = 2.0
SETTLE_S: Final = 10.0
HEALTH_COMPONENT: Final = "encryption.key"


class KeyWatcher:
    """For a store that has a key. A secret that cannot be used changes nothing; the status says why."""

    def __init__(self, running: RunningConfig, store: Store, tasks: Tasks) -> None:
        self._running = running
        self._store = store
        self._tasks = tasks
        self._converting = self._start_conversion()
        self._taken = store.cipher.keys
        self._seen: Keys | None = None
        self._seen_at = 0.0
        self._has_failed = False
        self._fault = ""

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await self._store.clock.sleep(CHECK_INTERVAL_S)
            try:
                await self._check()
            except EsbError as error:
                self._has_failed, self._seen = True, None
                reason = f"the changed key is tried again: {describe(error)}"
                self._running.services.health(HEALTH_COMPONENT, "degraded", reason)
            else:
                if self._has_failed and (self._seen is None or self._is_in_use(self._seen)):
                    self._has_failed = False
                    self._running.services.health(HEALTH_COMPONENT, "up", "")

    async def _check(self) -> None:
        keys, now = await self._read_changed_keys(), self._store.clock.now()
        if keys is not None and keys != self._seen:
            await self._store.rotation.add_keys(keys)
            self._seen_at = now
        elif keys is not None and now - self._seen_at >= self._settle_s():
            await self._use(keys)
        self._seen = keys

    async def _read_changed_keys(self) -> Keys | None:
        try:
            keys = (await asyncio.to_thread(store_cipher, self._running.config)).keys
        except SecretMissing as error:
            self._log_once(str(error))
            return None
        missing = " and the key ".join(self._store.conversion.keys.missing_in(keys))
        self._log_once(missing and f"the secret of [bus] encrypt lacks the key {missing}, which the store needs")
        return None if missing or self._is_in_use(keys) else keys

    def _log_once(self, fault: str) -> None:
        if fault and fault != self._fault:
            log.warning("the bus keeps its keys, but the next start will fail: %s", fault)
        self._fault = fault

    def _is_in_use(self, keys: Keys) -> bool:
        """The cipher alone does not tell: it has an added key at once, and may have the keys of a failed change."""
        return keys == self._taken == self._store.cipher.keys

    def _settle_s(self) -> float:
        """Each worker keeps the value of a plugin's secret for a while."""
        config = self._running.config
        reference = config.secrets.get(str(config.bus.encrypt).removeprefix("secret:"))
        return SETTLE_S + (RENEW_AFTER_S if isinstance(reference, PluginReference) else 0.0)

    async def _use(self, keys: Keys) -> None:
        """A conversion that went on would forget a key that it has not replaced."""
        self._converting.cancel()
        await asyncio.wait((self._converting,))
        try:
            await self._store.rotation.use_keys(keys)
        except EsbError:
            self._converting = self._start_conversion()
            raise
        self._taken, self._converting = keys, self._start_conversion()
        log.info("the secret of [bus] encrypt has changed; its keys are %s", ", ".join(key.id for key in keys.all))

    def _start_conversion(self) -> asyncio.Task[None]:
        return self._tasks.start(encrypt_data_folder(self._store, self._running.services.health), name="encryption")
