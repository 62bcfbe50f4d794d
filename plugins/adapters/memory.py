"""The source and target `memory`: exchange messages within this process, for tests and benchmarks."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Any

from msgspec import Struct

from esb import Accept, Component, Context, Delivery, Receipt, hook

delivered: dict[str, deque[tuple[str, bytes]]] = {}
"""The deliveries of each target, by its name: delivery id and body, the newest 10,000."""
acceptors: dict[str, Accept] = {}
"""The `accept` call of each running source, by its name."""


class MemoryOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source and the target `memory`.

    `keep` is the number of deliveries that are kept. `note` is stored with each, like the note of a real target.
    """

    name: str
    keep: int = 10_000
    note: str = ""


class MemoryTarget:
    """Accepts and remembers every delivery."""

    def __init__(self, options: MemoryOptions) -> None:
        self._deliveries = delivered.setdefault(options.name, deque(maxlen=options.keep))
        self._receipt = Receipt(note=options.note) if options.note else None

    async def deliver(self, delivery: Delivery) -> Receipt | None:
        self._deliveries.append((delivery.id, await delivery.body()))
        return self._receipt


class MemorySource:
    """A source that tests feed directly: while it runs, its `accept` call is in `acceptors`."""

    def __init__(self, options: MemoryOptions) -> None:
        self._name = options.name

    async def run(self, accept: Accept) -> None:
        acceptors[self._name] = accept
        try:
            await asyncio.Event().wait()
        finally:
            acceptors.pop(self._name, None)  # two nodes in one process share the name


@asynccontextmanager
async def _open_source(options: MemoryOptions, context: Context) -> AsyncIterator[MemorySource]:
    yield MemorySource(options)


def _open_target(options: MemoryOptions, context: Context) -> AbstractAsyncContextManager[MemoryTarget]:
    return nullcontext(MemoryTarget(options))


SOURCE = Component(
    kind="source",
    name="memory",
    about="Receives messages from the test in the same process",
    options=MemoryOptions,
    main="name",
    locations=lambda options: (),
    source_fields=lambda options: ["*"],
    open=_open_source,
    trusted=True,
    example='from = { memory = "in" }',
    answers=True,
)
TARGET = Component(
    kind="target",
    name="memory",
    about="Keeps deliveries in memory, for tests",
    options=MemoryOptions,
    main="name",
    locations=lambda options: (),
    open=_open_target,
    trusted=True,
    example='[target.out]\nmemory = "out"',
    idempotent="yes",
    traits=lambda options: ["writes"],
)


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
