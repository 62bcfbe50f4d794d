"""Keeps the mark of this node's store, a rising version number, at the broker.

The mark reveals a start from an old snapshot. It also reveals a split brain, in which a standby has taken over while
this process still runs. And it says what is lost with the store.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final, NoReturn
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from esb.engine.peers import Disconnected
from esb.engine.store.store import Store
from esb.errors import EsbError, StoreError, describe
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import FrameRejected, MarkBroker, MarkUnavailable, Unconfirmed
from esb.features.cluster.store import marks
from esb.features.cluster.store.marks import StoreVersion

log = logging.getLogger("esb.cluster")

INTERVAL_S = 5.0
"""Seconds between two marks of a store that works."""
RETRY_DELAY_S = 30.0
"""Seconds until a mark that could not be read twice is read again."""
CONFIRM_WAIT_S: Final = 2.0
"""Seconds to wait for the confirm of a mark. Without one, the same number is sent again."""


class StoreSuperseded(StoreError):
    """The broker knows a later state of this store, so this process must stop."""


class StoreMark:
    """Keeps this store's mark, a rising version number, at the broker, to detect an old snapshot or a node that runs
    twice.

    It checks the mark at each connection, and raises it while the store works. Only the process that holds the lock on
    the node's name writes; any other one keeps checking. `on_restored` gets the time of the copy after a restore.
    """

    def __init__(self, store: Store, broker: MarkBroker, on_restored: Callable[[float], Awaitable[None]]) -> None:
        self.problem = ""
        """The reason why the broker has no current mark."""
        self._store = store
        self._broker = broker
        self._on_restored = on_restored
        self._frames = FrameCipher(store.cipher)
        self._own: StoreVersion | None = None
        """The last mark of this process; None before its first check."""
        self._confirmed = 0
        self._marked_commits: int | None = None
        """The store's count of commits at the last mark; None when a mark is due anyway."""
        self._may_write = False
        self._was_rejected = False
        self._check_at = 0.0
        self._lock = asyncio.Lock()

    async def read(self, node: str) -> StoreVersion | None:
        """Reads the version of a node's store from the broker; None when it has none. Raises MarkUnavailable."""
        data = await self._broker.read_mark(node)
        try:
            return None if data is None else msgspec.msgpack.decode(self._frames.open(data).data, type=StoreVersion)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            log.warning("the mark of node %s cannot be read and is ignored: %s", node, error)
            return None

    async def run(self) -> None:
        """Checks and publishes this store's version at the broker at regular intervals, until cancelled.

        Raises StoreSuperseded as `check` does.
        """
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self._broker.wait_until_ready()
            if not self._may_write and asyncio.get_running_loop().time() >= self._check_at:
                await self.check()
            await self.write()

    async def check(self) -> None:
        """Checks that this store is no outdated copy, by comparing its version with the one at the broker.

        Raises StoreSuperseded: S721 for an old store, S563 when another process has taken over.
        """
        async with self._lock:
            self._may_write = False
            has_lock = self._broker.has_node_lock
            try:
                found = await self.read(self._store.node)
                if self._own is None:
                    await self._check_first(found)
                elif marks.judge_later(self._own, self._confirmed, found) == "replaced":
                    self._end(f"a standby has taken over with a copy of this store ({self._store.node})", "S563")
            except StoreSuperseded:
                raise
            except (MarkUnavailable, EsbError) as error:
                self._check_at = asyncio.get_running_loop().time() + (RETRY_DELAY_S if self.problem else 0.0)
                self._report(describe(error))
                return
            self._may_write = has_lock
            self._marked_commits = None

    async def _check_first(self, found: StoreVersion | None) -> None:
        store = self._store
        generation = self._store.start.generation
        saved = await store.query(marks.read_mark)
        verdict = marks.judge_at_start(saved, found, generation)
        number = max(item.number if item else 0 for item in (saved, found))
        own = StoreVersion(marks.VERSION, number, uuid4().hex, saved.time if saved else 0.0, generation)
        if verdict == "old":
            assert found is not None
            with suppress(EsbError):  # then the next start finds the old number again
                await store.write(partial(marks.save_as_copy, mark=own))
            at = datetime.fromtimestamp(found.time, UTC).isoformat(timespec="seconds")
            text = f"the store is an old copy, such as a snapshot: this node has worked until {at}"
            self._end(f"{text}. The next start is paused, as after a restore", "S721")
        if verdict == "restored":
            await self._on_restored(own.time)
        self._own = own
        self._confirmed = number

    def _end(self, reason: str, code: str) -> NoReturn:
        error = StoreSuperseded(reason, code=code)
        self._store.writer.stop_accepting(error)
        raise error

    async def write(self) -> None:
        """Publishes this store's version to the broker, if the store has changed or the last one was not confirmed.

        The number rises only after a confirm, so that a copy cannot catch up with the broker by running without it.
        """
        async with self._lock:
            if self._own is None or not self._may_write:
                return
            try:
                if self._own.number == self._confirmed:
                    if self._marked_commits == self._store.commit_count:
                        return
                    await self._raise_number(self._own)
                mark = await self._store.query(marks.with_counts, self._own)
                outline = msgspec.msgpack.encode(replace(mark, counts=None, journal_records=0))
                with suppress(TimeoutError, Unconfirmed, Disconnected):  # the broker's own health names these
                    async with asyncio.timeout(CONFIRM_WAIT_S):
                        await self._broker.publish_mark(self._frames.seal_with(msgspec.msgpack.encode(mark), outline))
                    self._confirmed = mark.number
                    self._was_rejected = False
                    self.problem = ""
            except FrameRejected as error:
                if self._was_rejected:
                    self._report(str(error))
                self._may_write = False
                self._was_rejected = True  # the next check declares a missing queue again
            except EsbError as error:
                log.warning("the mark of the store cannot be saved now: %s", describe(error))

    async def _raise_number(self, own: StoreVersion) -> None:
        mark = replace(own, number=own.number + 1, time=self._store.clock.now())
        await self._store.write(partial(marks.save_mark, mark=mark))
        self._own = mark
        self._marked_commits = self._store.commit_count

    def _report(self, reason: str) -> None:
        if not self.problem:
            log.warning("S722 the mark of this node is not kept at the broker: %s", reason)
        self.problem = reason
