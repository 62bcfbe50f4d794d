"""Batches: a target that takes several deliveries at once gets them as one request; each keeps its own outcome."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from esb.clock import Clock
from esb.config.policies.retry import Failure, classify
from esb.config.specs.targets import BatchSpec, TargetSpec
from esb.engine.delivery.batch_body import BodyJoiner, batch_id, join_deliveries
from esb.engine.delivery.batch_collector import BatchCollector
from esb.engine.delivery.batch_results import BatchResults, is_of_one_route
from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder
from esb.engine.delivery.delivery_doubts import is_doubted
from esb.engine.delivery.failures import BatchFailure
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.grouping import Batch
from esb.engine.delivery.lane_context import DeliveryQueue
from esb.engine.delivery.outcomes import OutcomeWriter
from esb.engine.delivery.pipelining import PipelinedTarget
from esb.engine.delivery.sender import Result, Sender, SendWrapper
from esb.engine.store.outbox import delivery_batches
from esb.engine.store.records import AttemptRecord, Settlement
from esb.engine.store.store import Store
from esb.errors import DeliveryError
from esb.message.delivery_marks import SENT_DIGEST_KEY
from esb.message.message import Delivery
from esb.plugin.targets import BatchTarget

log = logging.getLogger("esb.delivery")


class BatchDeliveries:
    """Collects deliveries and sends them as one.

    The members of a batch are written to the store before it is sent. A repeat after a crash is therefore the same
    batch with the same id, and a target that ignores repeats sees each delivery once. When a batch is rejected as a
    whole, each half is tried by itself, until the bad delivery is alone.
    """

    def __init__(
        self,
        queue: DeliveryQueue,
        sender: Sender,
        connection: TargetConnection,
        builder: DeliveryBuilder,
        results: BatchResults,
        *,
        spec: BatchSpec,
        joiner: BodyJoiner,
        target: TargetSpec,
        flow: FlowControl,
        clock: Clock,
        store: Store,
        wrapper: SendWrapper,
    ) -> None:
        self.queue = queue
        self.sender = sender
        self._connection = connection
        self._builder = builder
        self._results = results
        self._joiner = joiner
        self._must_join = spec.envelope is not None or spec.results is not None
        self._reads_results = spec.each is not None or spec.results is not None
        self._target = target.name
        self._concurrency = target.concurrency
        self._clock = clock
        self._store = store
        self._wrapper = wrapper
        self._closing = False
        self._collector = BatchCollector(
            queue,
            spec,
            clock,
            is_stopping=lambda: self._closing or flow.current_pause is not None,
            overwrites=target.overwrites is not None,
        )
        self._collecting = asyncio.Lock()
        """Lets one worker collect at a time, so that batches become full."""

    @property
    def waiting(self) -> int:
        """Deliveries in memory that wait for others to fill their batch."""
        return self._collector.waiting

    def open(self) -> int:
        """Returns how many worker tasks the opened target needs: one for each batch that may be sent at the same
        time.
        """
        return self._concurrency

    async def next(self) -> Batch:
        """Takes the next batch when it is full, or has waited long enough."""
        async with self._collecting:
            rows, is_complete = await self._collector.collect()
        return Batch(rows[0].batch, rows) if is_complete else self.regroup(rows)

    def regroup(self, rows: Sequence[Any]) -> Batch:
        """Makes a new batch. Its id follows from its members, so it differs from that of any other batch."""
        return Batch(batch_id([row.sent_id for row in rows], self._target), rows)

    def close(self) -> None:
        """Stops waiting for more deliveries; the collected ones are sent."""
        self._closing = True
        self.queue.arrival().set()

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        """Records the members of the batch, then sends it."""
        if batch.rows[0].batch != batch.id and not _is_from_broker(batch):
            await self._store.write(lambda transaction: delivery_batches.save_batches(transaction, [_members(batch)]))
        for row in batch.rows:
            if row.content is None:
                await self._builder.check_body(row)
        deliveries = [self._builder.build(row) for row in batch.rows]
        target: Any = self._connection.target
        if isinstance(target, BatchTarget) and not self._must_join:
            if any(self._wrapper.applies_to(row.media) for row in batch.rows):
                deliver_many = partial(self._deliver_many, target, batch, task)
                return await self._wrapper.send_many(deliveries, batch.rows, deliver_many)
            return await self._deliver_many(target, batch, task, deliveries)
        joined = await join_deliveries(batch.id, deliveries, self._joiner)
        joined.exchange.address = deliveries[0].exchange.address
        joined.exchange.batch = batch.id
        joined.exchange.has_results = self._reads_results
        joined.exchange.reads_field = deliveries[0].exchange.reads_field
        joined.exchange.hold = deliveries[0].exchange.hold
        joined.exchange.secrets = deliveries[0].exchange.secrets
        for row in batch.rows:
            row.exchange = joined.exchange
        deliver = partial(self._connection.deliver, task=task)
        if self._wrapper.applies_to(joined.media_type):
            receipt = await self._wrapper.send(joined, batch.rows, deliver)
        else:
            receipt = await deliver(joined)
        return await self._results.read(batch, deliveries, receipt)

    async def _deliver_many(
        self, target: BatchTarget, batch: Batch, task: asyncio.Task[Any], deliveries: Sequence[Delivery]
    ) -> Sequence[Result]:
        """Gives the deliveries to a target that takes several in one call, without joining their bodies."""
        if self._connection.self_timed is not None and isinstance(target, PipelinedTarget):
            return await self._deliver_in_transactions(target, batch, task, dict(enumerate(deliveries)))
        results: Sequence[Result] = await self._connection.call(target.deliver_many(deliveries), task, deliveries)
        if len(results) != len(deliveries):
            raise TypeError(f"deliver_many gave {len(results)} outcomes for {len(deliveries)} deliveries")
        return results

    async def _deliver_in_transactions(
        self, target: PipelinedTarget, batch: Batch, task: asyncio.Task[Any], deliveries: Mapping[int, Delivery]
    ) -> Sequence[Result]:
        """Gives the deliveries to a target that divides them into transactions.

        The target puts each result into the batch, so that a stop between two transactions does not repeat the first.
        """
        try:
            await self._connection.call(target.deliver_pipelined(deliveries, batch.results), task, deliveries.values())
        except DeliveryError as error:
            if not batch.results:
                raise
            return [batch.results.get(position, error) for position in deliveries]
        return [batch.results[position] for position in deliveries]

    def failed(self, batch: Batch, error: BaseException, started: float, outcomes: OutcomeWriter) -> None:
        """Records the failure of a whole batch, or halves the batch when one member may be the cause.

        The failure counts once against the target, and all members are tried again at the same time.
        """
        failure = classify(error)
        is_held_whole = is_doubted(error) and is_of_one_route(batch)  # its halves would hide the doubt
        has_bad_member = failure.kind in ("permanent", "fault") and not (failure.is_about_caller or is_held_whole)
        # A target may refuse changed content because it has carried out this id. The halves would have new ids.
        may_be_known = any(SENT_DIGEST_KEY in row.values for row in batch.rows)
        if len(batch.rows) > 1 and has_bad_member and not may_be_known:
            self._halve(batch, failure, started, outcomes)
            return
        mask = outcomes.failures.mask_for(*batch.rows)
        keeps_evidence = is_of_one_route(batch)
        for position, row in enumerate(batch.rows):
            in_batch = BatchFailure(id=batch.id, counts=position == 0, mask=mask, keeps_evidence=keeps_evidence)
            outcomes.failures.failed(row, error, started, in_batch)

    def _halve(self, batch: Batch, failure: Failure, started: float, outcomes: OutcomeWriter) -> None:
        """Divides a batch with a bad member into two batches, which are due at once."""
        now = self._clock.now()
        middle = len(batch.rows) // 2
        halves = [self.regroup(batch.rows[:middle]), self.regroup(batch.rows[middle:])]
        if _is_from_broker(batch):
            self._requeue_halves(halves)
            return
        reason = outcomes.failures.mask_for(*batch.rows).text(failure.text)[:200]
        attempt = AttemptRecord(
            n=1,
            at=now,
            kind=failure.kind,
            code=failure.code,
            place=f"target.{self._target}",
            params={"text": f"{reason} (for all {len(batch.rows)} of a batch, so its halves are sent separately)"},
            ms=(now - started) * 1000,
        )

        def on_recorded(done: asyncio.Future[None]) -> None:
            """Requeues the deliveries after their halves are recorded, so that each is sent with its half.

            If the halves could not be recorded, the batch is sent and halved again.
            """
            if not done.cancelled() and done.exception() is not None:
                log.warning("target %s: the halves of a batch were not recorded: %s", self._target, done.exception())
            for row in batch.rows:
                outcomes.commits.settle(
                    Settlement(delivery=row, state="due", due=now, attempt=attempt, counts=False, reason=failure.code)
                )
            outcomes.commits.end_write()

        outcomes.commits.begin_write()
        members = [_members(half) for half in halves]
        write = self._store.write(lambda transaction: delivery_batches.save_batches(transaction, members))
        write.add_done_callback(on_recorded)

    def _requeue_halves(self, halves: Sequence[Batch]) -> None:
        """Puts the halves of a divided batch back into the queue, without recording them in the store.

        If the broker redelivers their frame, the same halves result.
        """
        for half in reversed(halves):
            for row in reversed(half.rows):
                row.batch = half.id
                self.queue.requeue(row)


def _is_from_broker(batch: Batch) -> bool:
    """Whether the batch came over a broker: then the node that keeps its rows has recorded the members."""
    return batch.rows[0].row < 0


def _members(batch: Batch) -> tuple[str, Sequence[int]]:
    """The id of a batch and the numbers of its rows, as the store saves them."""
    return batch.id, [row.row for row in batch.rows]
