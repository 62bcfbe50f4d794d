"""Reaches the one store of a bus that owns all counters: this one, another worker's or another node's.

The owner does not change while its store exists. While it is away, deliveries that need it wait.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol
from uuid import uuid4

from msgspec import Struct

from esb.engine.delivery.sender import Unnumbered
from esb.engine.routing.component_services import CounterService
from esb.engine.store.counter_guards import is_owner
from esb.engine.store.reader import open_database
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import DeliveryError, EsbError, MaybeSent, Rejected
from esb.features.counters.awaited import Sending
from esb.features.counters.numbers import MAX_NAME_CHARS, clear
from esb.features.counters.requests import (
    Acknowledge,
    Count,
    CounterReply,
    CounterRequest,
    Expect,
    Failed,
    make_ticket,
    serve,
)
from esb.message.message import Delivery
from esb.plugin.declarations.numbering import Acknowledgement, Awaited
from esb.plugin.targets import NotAttempted
lazy from esb.features.workers.worker_group import WorkerGroup

REQUEST_TIMEOUT_S: Final = 10.0
CHECK_INTERVAL_S: Final = 2.0
"""Seconds between two requests without effect to an absent owner."""


class CounterOwner(Protocol):
    """A connection to the store that owns the counters.

    Its methods raise EsbError while the owner is unknown or away.
    """

    async def is_here(self) -> bool:
        """Whether the store of this process is the owner."""

    async def request(self, request: CounterRequest, /) -> CounterReply:
        """Returns the reply when its transaction is on the disk of the owner."""

    async def run(self) -> None:
        """Runs the background work of this connection, such as keeping a lock, until cancelled."""


class LocalOwner:
    """Serves requests for counters from this process's own store, as in a bus without workers and broker."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def is_here(self) -> bool:
        return True

    async def request(self, request: CounterRequest) -> CounterReply:
        return await self._store.write(partial(serve, request=request))

    async def run(self) -> None:
        """Returns at once: counters in the process's own store need no background work."""


class CounterCall(Struct, frozen=True, tag="counters"):
    """A request to the worker that owns the counters."""

    request: CounterRequest


class WorkerOwner:
    """Sends requests for counters to the worker that owns them: the one whose store has them already, or else the
    first.
    """

    def __init__(self, store: Store, workers: WorkerGroup) -> None:
        self._local = LocalOwner(store)
        self._workers = workers
        self._number: int | None = None

    async def is_here(self) -> bool:
        return await self._find() == self._workers.number

    async def request(self, request: CounterRequest) -> CounterReply:
        if await self.is_here():
            return await self._local.request(request)
        return await self._workers.request(await self._find(), CounterCall(request), CounterReply)

    async def run(self) -> None:
        """Returns at once."""

    async def _find(self) -> int:
        if self._number is None:
            self._number = await asyncio.to_thread(find_counter_store, self._workers.folder)
        return self._number


class CounterClient(CounterService):
    """Asks the owner of the counters for numbers, and reports its absence as the health of the component `counters`."""

    def __init__(self, owner: CounterOwner, store: Store, health: Callable[[str, str, str], None]) -> None:
        self.owner = owner
        self._store = store
        self._health = health
        self._is_away = asyncio.Event()

    async def run(self) -> None:
        """Asks an absent owner again, until cancelled: the delivery that noticed it may be retried at another node."""
        while True:
            await self._is_away.wait()
            await asyncio.sleep(CHECK_INTERVAL_S)
            with suppress(NotAttempted):
                await self.ask(Failed(tickets=()))

    async def next_number(self, counter: str, key: str, /) -> int:
        if not 0 < len(counter) <= MAX_NAME_CHARS or not counter.isprintable():
            raise Rejected(f"the name of a counter has 1 to {MAX_NAME_CHARS} printable characters", code="D801")
        return (await self.ask(Count([make_ticket(counter, key)], [counter]))).numbers[0]

    async def record_acknowledgements(self, answers: Sequence[Acknowledgement], /) -> Sequence[str]:
        return (await self.ask(Acknowledge(answers))).unknown

    @asynccontextmanager
    async def awaiting(self, delivery: Delivery, parts: Sequence[Awaited], within_s: float, /) -> AsyncIterator[None]:
        sending = Sending(
            ticket=make_ticket(delivery.id, delivery.created),
            attempt=uuid4().hex,
            target=delivery.target,
            messages=delivery.joined or [delivery.message_id],
            within_s=within_s,
            parts=parts,
        )
        await self.ask(Expect(sending))
        try:
            yield
        except DeliveryError as error:
            if not isinstance(error, MaybeSent):
                with suppress(NotAttempted):  # the acknowledgement becomes overdue, which is true as well
                    await self.ask(Failed(tickets=(), unsent=sending))
            raise

    async def reset(self) -> None:
        await self._store.write(clear)

    async def ask(self, request: CounterRequest) -> CounterReply:
        """Sends a request to the owner of the counters, and returns its reply. Raises NotAttempted when the sender has
        to wait, which never makes a dead letter.
        """
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                reply = await self.owner.request(request)
        except (EsbError, TimeoutError) as error:
            reason = str(error) or "their owner does not respond"
            self._is_away.set()
            self._health("counters", "degraded", f"deliveries wait for the counters: {reason}")
            raise Unnumbered(f"the counters are not available: {reason}") from error
        if self._is_away.is_set():
            self._is_away.clear()
            self._health("counters", "up", "")
        if reply.refusal:
            raise Unnumbered(reply.refusal)
        return reply


def find_counter_store(data: Path) -> int:
    """The number of the store that owns the counters; 1 when none has used any. Raises StoreError."""
    for number, folder in find_stores(data).items():
        with open_database(folder) as db:
            if is_owner(db):
                return number
    return 1
