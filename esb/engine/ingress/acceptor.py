"""Accepts the messages of a source.

A message is admitted and planned (`preparer.py`), and committed with its deliveries (`committer.py`). Only then does
the source get a result, and may acknowledge the message to its sender.
"""

from collections.abc import Awaitable, Callable, Sequence

from esb.config.specs.components import ReplySpec
from esb.engine.ingress.committer import Committer
from esb.engine.ingress.first_sender import FirstSender
from esb.engine.ingress.ingress_context import IngressContext
from esb.engine.ingress.preparer import FindPlanner, Preparer
from esb.engine.ingress.reply_waiter import ReplyWaiter
from esb.errors import EsbError
from esb.message.source_names import source_name
from esb.plugin.sources import Accepted, Incoming


class Acceptor:
    """The `accept` that one source calls with its messages.

    `name` is the name of the source, by default the first one of the route.
    """

    def __init__(
        self, route: str, find_planner: FindPlanner, reply: ReplySpec, context: IngressContext, name: str = ""
    ) -> None:
        waiter = None if reply.kind == "stored" else ReplyWaiter(context, reply, find_planner)
        self.route = route
        self.name = name or source_name(route, 0)
        self.context = context
        self.reply = reply
        self.preparer = Preparer(
            route=route, name=self.name, find_planner=find_planner, context=context, waits_for_reply=waiter is not None
        )
        self.committer = Committer(
            route=route, name=self.name, preparer=self.preparer, context=context, reply_waiter=waiter
        )
        self._find_planner = find_planner
        self._first_sender = FirstSender(self.preparer, self.committer, context)

    def close(self) -> None:
        """Refuses all further messages: the source was given up, and another one may run instead."""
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
        """Accepts a batch of messages, and returns a result for each, in their order.

        They share one commit where possible. The error of a single message is returned, not raised: the source must
        learn which others are stored.
        """
        started = self.context.clock.now()
        prepared = await self.preparer.prepare_all(messages, started)
        results = await self._first_sender.try_all(messages, prepared, started)
        if results is not None:
            return results
        return await self.committer.commit_all(messages, prepared, started)

    async def many_after(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /
    ) -> Sequence[Accepted | Exception]:
        """Accepts a batch like `many`, but commits only when `earlier` has returned.

        Small messages are planned meanwhile, so that a source can plan one batch while the store writes the one before.
        Raises the error of `earlier`.
        """
        if self.preparer.plans_at_once(messages):
            results = await self.plan_ahead(messages, earlier)
            if results is not None:
                return results
        else:
            await earlier()
        return await self.many(messages)

    async def plan_ahead(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]]
    ) -> Sequence[Accepted | Exception] | None:
        """Plans a batch of small messages while the batch before is still being stored, and commits it when `earlier`
        returns.

        Returns None, with nothing stored, if the plans are outdated after the wait.
        """
        planner = self._find_planner(self.route)
        started = self.context.clock.now()
        prepared = await self.preparer.prepare_all(messages, started)
        results = await self._first_sender.try_all(messages, prepared, started, earlier)
        if results is not None:
            return results
        await earlier()
        # The wait has no limit. A plan from before it would pass a drain, or outlive its configuration.
        is_ending = self.preparer.is_closed or self.context.store.is_draining
        if is_ending or self._find_planner(self.route) is not planner:
            return None
        return await self.committer.commit_all(messages, prepared, started)
