"""Delivers messages before they are stored, for a source with `keep = "undelivered"`."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import compress
from typing import cast

from msgspec.structs import replace

from esb.engine.ingress.committer import Committer, must_keep_order
from esb.engine.ingress.forwarding import NoForwarding
from esb.engine.ingress.ingress_context import IngressContext
from esb.engine.ingress.preparer import Prepared, Preparer
from esb.engine.store.records import Acceptance, NewMessage
from esb.plugin.sources import Accepted, Incoming

SAMPLE_S = 1.0
"""Seconds after which a message is stored in any case: `esb plan`, the search for drift and status need recent ones."""


class FirstSender:
    """Sends the messages of a source with `keep = "undelivered"` before they are stored.

    The source still has them: it acknowledges a message when that is delivered and counted, or else stored.
    """

    def __init__(self, preparer: Preparer, committer: Committer, context: IngressContext) -> None:
        self._preparer = preparer
        self._committer = committer
        self._context = context
        self._sampled_at = 0.0

    async def try_all(
        self,
        messages: Sequence[Incoming],
        prepared: Sequence[Prepared],
        started: float,
        earlier: Callable[[], Awaitable[object]] | None = None,
    ) -> Sequence[Accepted | Exception] | None:
        """Accepts messages by delivering them before they are stored, where their source allows it.

        Returns None if nothing was done. The caller then commits them as usual.
        """
        is_wanted = bool(messages) and messages[0].keep != "all" and self._context.store.unsaved.is_allowed
        is_only_worker = isinstance(self._context.forwarding, NoForwarding)
        if not is_wanted or not is_only_worker or self._preparer.is_closed or must_keep_order(messages):
            return None
        if not self._committer.fit_one_commit(messages, prepared):
            return None
        return await self._send_and_commit(messages, cast(Sequence[Acceptance], prepared), started, earlier)

    async def _send_and_commit(
        self,
        messages: Sequence[Incoming],
        prepared: Sequence[Acceptance],
        started: float,
        earlier: Callable[[], Awaitable[object]] | None,
    ) -> Sequence[Accepted | Exception] | None:
        """Sends the messages, then counts the delivered ones and stores the others.

        Returns a result for each message, or None when nothing was sent. Commits only when `earlier` has returned, and
        raises its error.
        """
        context = self._context
        now = self._context.clock.now()
        candidates = list(map(_candidate, messages, prepared))
        if abs(now - self._sampled_at) >= SAMPLE_S:
            self._sampled_at = now
            candidates[0] = None  # it is stored as the sample
        with context.store.unsaved.open(candidates, now) as chunk:
            is_sent = chunk.send(context.send_unsaved)
            if not is_sent:
                return None
            await chunk.wait()
            if earlier is not None:
                await earlier()
            is_delivered = chunk.is_delivered()
            undelivered = [index for index, is_done in enumerate(is_delivered) if not is_done]
            to_save = []
            for index in undelivered:
                planned = chunk.to_save(index, prepared[index].message)
                to_save.append(replace(prepared[index], message=planned))
            saving = self._committer.commit_batch(
                messages=[messages[index] for index in undelivered],
                prepared=to_save,
                started=started,
                keeps_order=False,
            )
            counting = self._committer.count_delivered(
                messages=list(compress(messages, is_delivered)),
                prepared=list(compress(prepared, is_delivered)),
                started=started,
            )
            results = await chunk.commit(asyncio.gather(saving, counting))
        saved, counted = map(iter, results)
        return [next(counted if is_done else saved) for is_done in is_delivered]


def _candidate(message: Incoming, acceptance: Acceptance) -> NewMessage | None:
    """Returns the planned message if it may be delivered before it is stored, and otherwise None.

    It needs an id that is the same when the source repeats it, and must have no key or checkpoint to commit.
    """
    if message.keep == "all" or message.maybe_sent or message.source_id is None:
        return None
    has_more = acceptance.key is not None or acceptance.sender_key is not None or acceptance.checkpoint is not None
    return None if has_more else acceptance.message
