"""Planning that goes on after the commit: splitting, aggregating, and steps that ask other systems."""

import asyncio
from collections.abc import Mapping

from esb.config.specs.components import ReplySpec
from esb.engine.cluster import Cluster
from esb.engine.routing.plan_registry import PlannerChoice
from esb.engine.routing.planner import Planner
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.staged.aggregator import Aggregator
from esb.engine.staged.request_reply import RequestReply
from esb.engine.staged.splitter import Splitter
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.stages import StageProgress, stages_of
from esb.engine.tasks import Tasks
from esb.plugin.sources import PlanResult
from esb.plugin.thread_shares import threads_of


class StagedWork:
    """Creates and starts the three tasks for staged messages: the splitter, the aggregator, and the task for requests.

    `recheck` is set after a change that may concern messages at any stage, such as a reload or the action of an
    operator.
    """

    def __init__(
        self,
        context: StageContext,
        pending_replies: PendingReplies,
        replies: Mapping[str, ReplySpec],
        choice: PlannerChoice,
        cluster: Cluster,
        recheck: asyncio.Event,
    ) -> None:
        self.context = context
        self.on_answered = choice.on_answered
        """Gets the route and the id of a stored message that needs no more replies."""
        self._recheck = recheck
        self.splitter = Splitter(context, cluster, self._commit_to_groups)
        notify = self.splitter.notify
        self.request_reply = RequestReply(context, notify, choice.on_answered, pending_replies, replies)
        self.aggregator = Aggregator(
            context,
            choice.config_hashes,
            cluster.owns_state,
            notify,
            choice.on_answered,
            cluster.delivery_to_key_owner,
        )

    async def _commit_to_groups(self, planner: Planner, chunk: StageProgress) -> bool:
        return await self.aggregator.commit_chunk(planner, chunk)

    def start(self, tasks: Tasks) -> None:
        """Starts the three tasks, and a fourth that wakes them after `recheck`."""
        tasks.start(self.splitter.run(), name="splitter")
        tasks.start(self.aggregator.run(), name="aggregator")
        with threads_of("requests"):  # each slow message of a page takes a thread
            tasks.start(self.request_reply.run(), name="request and reply")
        tasks.start(self._wake_all_on_recheck(), name="recheck of staged messages")

    async def _wake_all_on_recheck(self) -> None:
        context = self.context
        while await self._recheck.wait():
            self._recheck.clear()
            for wakeup in (context.planning_wakeup, context.aggregation_wakeup, context.request_wakeup):
                wakeup.set()

    def on_staged(self, message: NewMessage) -> None:
        """Wakes the tasks that continue a message which has just been stored."""
        self.context.wake_for(stages_of([message]))

    @property
    def is_idle(self) -> bool:
        """Whether every staged message waits for something from outside."""
        tasks = (self.splitter, self.aggregator, self.request_reply)
        return not self._recheck.is_set() and all(task.is_idle for task in tasks)

    async def wait_planned(self, uid: str) -> PlanResult:
        """Returns when the planning of a message has ended."""
        return await self.splitter.wait_planned(uid)
