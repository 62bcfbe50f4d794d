"""Spreads the messages of a source over the workers that own them."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from esb.engine.ingress.acceptor import Acceptor
from esb.engine.ingress.committer import must_keep_order, refuse_rest
from esb.engine.ingress.forwarding import NoForwarding
from esb.engine.ingress.ingress_context import ClosableAccept
from esb.engine.store.records import SAVED_ELSEWHERE
from esb.errors import StoreError
from esb.plugin.sources import Accepted, Incoming


def spread_over_workers(acceptor: Acceptor) -> ClosableAccept:
    """Wraps an acceptor so that it forwards each message to the worker that owns it. The acceptor of a probe, or of
    messages from another worker, is not wrapped: its messages must stay here.
    """
    return acceptor if isinstance(acceptor.context.forwarding, NoForwarding) else Spreader(acceptor)


class Spreader:
    """Accepts each message here, or forwards it to the worker that owns it. It wraps an `Acceptor`, and has the same
    methods.
    """

    def __init__(self, acceptor: Acceptor) -> None:
        self._acceptor = acceptor
        self._route = acceptor.route
        self._context = acceptor.context
        self._forwarding = acceptor.context.forwarding
        self._preparer = acceptor.preparer
        self._committer = acceptor.committer

    def close(self) -> None:
        self._acceptor.close()

    async def __call__(self, message: Incoming, /) -> Accepted:
        worker = self._forwarding.owner_before_planning(self._route, message)
        if worker is not None:
            return await self._committer.forward_one(worker, message)
        return await self._acceptor(message)

    async def many_after(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /
    ) -> Sequence[Accepted | Exception]:
        # Another worker would commit at once, without a wait for `earlier`.
        if not (self._stays_here(messages) and self._preparer.plans_at_once(messages)):
            await earlier()
        elif (results := await self._acceptor.plan_ahead(messages, earlier)) is not None:
            return results
        return await self.many(messages)

    def _stays_here(self, messages: Sequence[Incoming]) -> bool:
        """Whether this worker is known to accept all these messages itself."""
        if self._forwarding.is_planned_first(self._route):
            return False
        return all(self._forwarding.owner_before_planning(self._route, message) is None for message in messages)

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        indexes: dict[int | None, list[int]] = defaultdict(list)
        for index, message in enumerate(messages):
            indexes[self._forwarding.owner_before_planning(self._route, message)].append(index)
        is_spread = len(indexes) > 1 or self._forwarding.is_planned_first(self._route)
        if is_spread and must_keep_order(messages):
            return await self._spread(messages)
        # The other workers come first: they plan while this one does.
        workers = sorted(indexes, key=lambda worker: worker is None)
        parts = [[messages[index] for index in indexes[worker]] for worker in workers]
        found = await asyncio.gather(
            *(
                self._accept_here(part) if worker is None else self._committer.forward(worker, part)
                for worker, part in zip(workers, parts, strict=True)
            )
        )
        places = [index for worker in workers for index in indexes[worker]]
        results = dict(zip(places, [result for part in found for result in part], strict=True))
        return [results[index] for index in range(len(messages))]

    async def _spread(self, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        """Distributes an ordered batch of a source over the workers that own its messages, and saves the source's
        offsets in order.

        No target needs the order of these messages: such a route has one owner. The positions are saved after the
        commits, up to the first message that is not stored. The messages behind that one count as refused; those that
        are stored come again as duplicates.
        """
        results = await self.many(
            [replace(item, in_order=False, position=item.position and SAVED_ELSEWHERE) for item in messages]
        )
        offsets: dict[str, int] = {}
        for at, (message, result) in enumerate(zip(messages, results, strict=True)):
            if message.position is None:
                continue
            if not isinstance(result, Accepted):
                results = refuse_rest(results[: at + 1], len(messages))
                break
            offsets[message.position.partition] = message.position.offset
        if offsets:
            with suppress(StoreError):  # a position that stays behind only causes repeats
                await self._context.store.sources.save_positions(self._acceptor.name, offsets)
        return results

    async def _accept_here(self, messages: Sequence[Incoming]) -> Sequence[Accepted | Exception]:
        """Processes and commits messages in this worker, without choosing another worker first.

        The committer still forwards one whose idempotency key belongs to another worker.
        """
        started = self._context.clock.now()
        prepared = await self._preparer.prepare_all(messages, started)
        return await self._committer.commit_all(messages, prepared, started)
