"""Accepts the messages of a source: admits and plans a message (`preparer.py`), commits it with its deliveries
(`committer.py`), and only then returns."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from esb.config.model import ReplySpec
from esb.engine.ingress.committer import Committer
from esb.engine.ingress.first_sender import FirstSender
from esb.engine.ingress.ingress_context import IngressContext
from esb.engine.ingress.preparer import FindPlanner, Preparer
from esb.engine.ingress.reply_waiter import ReplyWaiter
from esb.errors import EsbError
from esb.message.source_names import source_name
from esb.plugin.sources import Accepted, Incoming


class Acceptor:
    """The `accept` of one source; `name` is the source's own where its route has several. `find_planner` gives the
    planner of a route in the running configuration."""

    def __init__(
        self, route: str, find_planner: FindPlanner, reply: ReplySpec, context: IngressContext, name: str = ""
    ) -> None:
        waiter = None if reply.kind == "stored" else ReplyWaiter(context, reply, find_planner)
        self.route = route
        self.name = name or source_name(route, 0)
        self.context = context
        self.reply = reply
        self.preparer = Preparer(route, self.name, find_planner, context, waiter is not None)
        self.committer = Committer(route, self.name, self.preparer, context, waiter)
        self._find_planner = find_planner
        self._first_sender = FirstSender(self.preparer, self.committer, context)

    def close(self) -> None:
        """Refuses all further messages: the source was given up, and another one may run in its place."""
        self.preparer.is_closed = True

    async def __call__(self, message: Incoming, /) -> Accepted:
        """Accepts a message: it is on disk when this returns.

        Raises Busy or Closing when it cannot be accepted now, a MessageError when it is refused permanently, and
        StoreError when it may or may not be stored.
        """
        started = self.context.clock.now()
        try:
            acceptance = await self.preparer.prepare(message, started)
            return await self.committer.commit(message, acceptance, started)
        except EsbError as error:
            self.context.counters.refused(self.route, error.code)
            raise

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        """Accepts several messages: planned concurrently, accepted in their order in one commit. Returns their results
        in order, and raises no error of a single message: the source must learn which others are stored."""
        started = self.context.clock.now()
        prepared = await self.preparer.prepare_all(messages, started)
        results = await self._first_sender.try_all(messages, prepared, started)
        return await self.committer.commit_all(messages, prepared, started) if results is None else results

    async def many_after(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /
    ) -> Sequence[Accepted | Exception]:
        """Like `many`, but commits only when `earlier` has returned, and passes on its error. Small messages are
        planned meanwhile, so that a source can plan one batch while the store writes the one before."""
        if not self.preparer.plans_at_once(messages):
            await earlier()
        elif (results := await self.plan_ahead(messages, earlier)) is not None:
            return results
        return await self.many(messages)

    async def plan_ahead(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]]
    ) -> Sequence[Accepted | Exception] | None:
        """Prepares small messages, waits for `earlier`, and commits them. None: the plans are outdated after the wait,
        and nothing is stored."""
        planner, started = self._find_planner(self.route), self.context.clock.now()
        prepared = await self.preparer.prepare_all(messages, started)
        if (results := await self._first_sender.try_all(messages, prepared, started, earlier)) is not None:
            return results
        await earlier()
        # The wait has no limit. A plan from before it would pass a drain, or outlive its configuration.
        is_ending = self.preparer.is_closed or self.context.store.is_draining
        if is_ending or self._find_planner(self.route) is not planner:
            return None
        return await self.committer.commit_all(messages, prepared, started)
