"""One membership in a consumer group: polls, follows rebalances, and commits the offsets of stored records.

The library's consumer is called only in its thread. A rebalance revokes all partitions. They are read again only after
the poll in which it happened, so that each record belongs to exactly one assignment.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, TopicPartition
from esb_plugins.adapters.kafka.cluster import Cluster, Faults, open_cluster
from esb_plugins.adapters.kafka.group import find_starts, read_facts, save_beginnings
from esb_plugins.adapters.kafka.offsets import OffsetMark, Topic
from esb_plugins.adapters.kafka.options import KafkaSource
from esb_plugins.adapters.kafka.partitions import Partition, Watch
from esb_plugins.adapters.kafka.records import to_incoming

from esb import BrokerSession, Context, DeliveryError, Incoming, StoreError, Unavailable
from esb import Consumer as SourceLoop

MAX_RECORDS: Final = 256
POLL_S: Final = 0.1
COMMIT_INTERVAL_S: Final = 0.25
HOLD_AFTER_S = 2.0
"""When the bus takes no records for this long, the partitions are paused, and polling goes on."""
HAND_OVER_TIMEOUT_S: Final = 2.0
"""A member that gives up its partitions waits this long for the deliveries that their next owner must not overtake."""
LEAVE_TIMEOUT_S: Final = 4.0
"""Time limit for the last commit and for leaving the group."""
_SETTINGS: Final = {
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "auto.offset.reset": "error",  # any other value passes deleted records silently
    "enable.partition.eof": True,
    "isolation.level": "read_committed",
    "check.crcs": True,
    "group.protocol": "classic",
    "partition.assignment.strategy": "range,roundrobin",
    "fetch.wait.max.ms": 100,
    "fetch.queue.backoff.ms": 10,
    "fetch.max.bytes": 4_194_304,
    "receive.message.max.bytes": 1_000_000_000,  # a broker sends a larger record whole, and takes over 100 MB
    "queued.max.messages.kbytes": 4096,
    "queued.min.messages": 10_000,
}
_REBALANCING: Final = (
    KafkaError.REBALANCE_IN_PROGRESS,
    KafkaError.ILLEGAL_GENERATION,
    KafkaError.UNKNOWN_MEMBER_ID,
    KafkaError._ASSIGNMENT_LOST,
)

Flush = Callable[[Callable[[Message], bool]], Awaitable[None]]


class ClientThread:
    """A thread that runs the blocking calls of a Kafka client one after the other.

    It is a daemon: a call that waits for an absent broker does not delay the process's exit.
    """

    def __init__(self, name: str) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        threading.Thread(target=self._serve, name=name, daemon=True).start()

    async def run[T](self, call: Callable[[], T]) -> T:
        """Runs a call in the thread, and returns its result.

        A cancellation ends the wait, but the call is still made.
        """
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        self._calls.put((call, future))
        return await asyncio.wrap_future(future)

    def end(self) -> None:
        """Ends the thread after the calls that it has got."""
        self._calls.put(None)

    def _serve(self) -> None:
        for call, future in iter(self._calls.get, None):
            try:
                future.set_result(call())
            except BaseException as error:
                future.set_exception(error)


class Member(BrokerSession[Message]):
    """A broker session as one member of a Kafka consumer group: polls records, and commits the offsets of stored ones.

    `_granted` are the partitions that the group has given to this member, and that are not yet in `_owned`.
    `prefix` begins the names of their positions.
    """

    in_order = True
    expects_items = False  # the lag includes the partitions of other members; `Watch` shows a silent broker

    def __init__(
        self, options: KafkaSource, context: Context, cluster: Cluster, watch: Watch, flush: Flush, prefix: str
    ) -> None:
        self._prefix = prefix
        self._options = options
        self._context = context
        self._cluster = cluster
        self._watch = watch
        self._flush = flush
        self._loop = asyncio.get_running_loop()
        self._thread = ClientThread(context.name)
        self._faults = Faults()
        self._consumer: Consumer
        self._owned: dict[int | None, Partition] = {}
        self._granted: list[int] = []
        self._records: list[Message] = []
        self._has_records = asyncio.Event()
        self._is_taken = asyncio.Event()
        self._is_held = self._is_leaving = False
        self._tasks: list[asyncio.Task[None]] = []
        self._failure: BaseException | None = None

    async def join(self, topic: Topic) -> None:
        """Subscribes to the topic, and starts the tasks that poll, release offsets, and watch the health."""
        await self._thread.run(self._subscribe)
        for work in (self._read(topic), self._release_offsets(), self._watch.run(self._cluster, topic, self._owned)):
            self._tasks.append(asyncio.ensure_future(work))
            self._tasks[-1].add_done_callback(self._end)

    async def leave(self) -> None:
        """Commits the offsets of the stored records, and leaves the group."""
        self._is_leaving = True
        for task in self._tasks:
            task.cancel()
        marks: Mapping[int, OffsetMark] = {}
        try:
            marks = await self._last_marks()
        finally:
            closing = asyncio.ensure_future(self._thread.run(partial(self._close, marks)))
            closing.add_done_callback(lambda _: self._thread.end())
            await asyncio.wait([closing, *self._tasks], timeout=LEAVE_TIMEOUT_S)
            closing.cancel()

    async def fetch(self, limit: int, /) -> Sequence[Message]:
        await self._has_records.wait()
        if self._failure is not None:
            raise self._failure
        return self._take_records()

    def to_incoming(self, item: Message, /) -> Incoming:
        partition = self._owned[item.partition()]
        return to_incoming(item, self._options.topic, partition.name, partition.id_prefix)

    def size_of(self, item: Message, /) -> int:
        return len(item)

    async def acknowledge(self, items: Sequence[Message], /) -> None:
        """Notes the offsets of stored records. They are committed later, between two polls."""
        for number, last in {item.partition(): item for item in items}.items():
            self._owned[number].note_stored(last.offset() or 0, last.timestamp()[1] / 1000)

    @property
    def lost(self) -> DeliveryError | None:
        return self._failure if isinstance(self._failure, DeliveryError) else None

    def _end(self, task: asyncio.Task[None]) -> None:
        """Keeps the error of a background task that has failed, so that `fetch` raises it."""
        if task.cancelled():
            return
        error = task.exception()
        if error is None or self._failure is not None:
            return
        if isinstance(error, KafkaException):
            error = self._cluster.error_of(error.args[0], f'group "{self._options.group}"')
        self._failure = Unavailable(str(error), code=error.code) if isinstance(error, StoreError) else error
        self._has_records.set()

    def _take_records(self) -> list[Message]:
        records, self._records = self._records, []
        if self._failure is None:
            self._has_records.clear()
        self._is_taken.set()
        return records

    async def _read(self, topic: Topic) -> None:
        while True:
            if self._granted:
                await self._take_over(topic)
            await self._hold_while_full()
            records = await self._thread.run(self._poll)
            if self._faults.refusal is not None:
                self._cluster.refuse_token()
                raise self._faults.refusal
            self._receive(records)
            await self._commit({item.number: item.released for item in self._owned.values() if item.is_due})

    async def _take_over(self, topic: Topic) -> None:
        """Finds where each newly assigned partition begins, and commits that before its first record is read.

        The next owner must give the records the same ids.
        """
        options = self._options
        context = self._context
        cluster = self._cluster
        facts = await read_facts(cluster, options, context, await self._watch.same_topic(cluster, topic))
        starts = await find_starts(cluster, options, facts, self._granted)
        await save_beginnings(context, facts, starts)
        await self._watch.report()
        if await self._commit({number: start.mark for number, start in starts.items()}):
            self._owned.update(
                {number: Partition(options, number, start.mark, self._prefix) for number, start in starts.items()}
            )
            self._granted = []
            self._is_held = True

    async def _hold_while_full(self) -> None:
        """Pauses all partitions while the bus does not take the polled records (backpressure), and resumes them
        afterwards.

        It pauses by an empty assignment: the library's own pause outlives a rebalance, and can lose the offset.
        """
        if self._records and not self._is_held:
            self._is_taken.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(HOLD_AFTER_S):
                    await self._is_taken.wait()
        if self._owned and self._is_held != bool(self._records):
            self._is_held = not self._is_held
            owned = () if self._is_held else self._owned.values()
            wanted = [TopicPartition(self._options.topic, item.number, item.fetched) for item in owned]
            await self._thread.run(partial(self._consumer.assign, wanted))

    def _receive(self, polled: list[Message]) -> None:
        """Keeps the records for `fetch`. Raises the error among them before any offset moves, so that the next
        membership reads them again. After a rebalance no partition is owned."""
        records = []
        ends = []
        owned = self._owned
        for record in polled:
            if (error := record.error()) is None:
                records.append(record)
            elif error.code() == KafkaError._PARTITION_EOF:
                ends.append(record)
            else:
                raise self._cluster.error_of(error, f'topic "{self._options.topic}"')
        for end in ends:
            if (partition := owned.get(end.partition())) is not None:
                partition.note_end(end.offset() or 0)
        if records and owned:
            for number, last in {record.partition(): record for record in records}.items():
                owned[number].note_read(last.offset() or 0)
            self._records += records
            self._has_records.set()
        elif not self._is_held:
            self._watch.is_idle = True

    async def _release_offsets(self) -> None:
        while True:
            await asyncio.sleep(COMMIT_INTERVAL_S)
            await self._release()

    async def _release(self) -> None:
        """Marks the offsets of stored records as ready to commit, once the deliveries that keep an order have ended.

        The next reader of a partition can then not overtake them.
        """
        marks = [(item, item.mark) for item in self._owned.values() if item.mark.offset > item.released.offset]
        if marks:
            await self._context.ordered_deliveries_ended()
        for partition, mark in marks:
            partition.release(mark)

    async def _last_marks(self) -> dict[int, OffsetMark]:
        """Returns the offsets to commit before the partitions are given up, after a short wait for ordered
        deliveries.
        """
        with suppress(TimeoutError, StoreError):
            async with asyncio.timeout(HAND_OVER_TIMEOUT_S):
                await self._release()
        return {item.number: item.released for item in self._owned.values() if item.is_due}

    async def _commit(self, marks: Mapping[int, OffsetMark]) -> bool:
        """Commits these offsets to the group, and returns whether it has done so.

        A commit that a rebalance or an absent coordinator has prevented is repeated later.
        """
        if not marks:
            return False
        error = await self._thread.run(partial(self._send_commit, marks))
        if error is None:
            for number in marks.keys() & self._owned.keys():
                self._owned[number].committed = marks[number].offset
        elif error.code() not in _REBALANCING:
            failure = self._cluster.error_of(error, f'group "{self._options.group}"')
            if failure.code != "D481":
                raise failure
            await self._watch.note_commit(f"the offsets cannot be committed: {failure}")
            return False
        await self._watch.note_commit("")
        return error is None

    async def _give_up(self) -> dict[int, OffsetMark]:
        """Gives up all partitions for a rebalance: finishes the storing that has begun, and returns the offsets to
        commit.
        """
        self._take_records()
        await self._flush(lambda record: True)
        marks = await self._last_marks()
        self._owned.clear()
        self._granted = []
        return marks

    # In the thread

    def _subscribe(self) -> None:
        timeout_ms = int(self._options.session_timeout * 1000)
        own = {
            "group.id": self._options.group,
            "session.timeout.ms": timeout_ms,
            "heartbeat.interval.ms": min(timeout_ms // 4, 1000),
            "error_cb": self._faults.add,
        }
        self._consumer = Consumer({**self._cluster.settings, **_SETTINGS, **own})
        self._consumer.subscribe([self._options.topic], on_assign=self._on_assign, on_revoke=self._on_revoke)

    def _poll(self) -> list[Message]:
        """Returns the records that have come, or waits briefly for the first. `consume` with a timeout would wait for a
        batch.
        """
        if records := self._consumer.consume(MAX_RECORDS, 0):
            return records
        first = self._consumer.poll(POLL_S)
        return [] if first is None else [first, *self._consumer.consume(MAX_RECORDS - 1, 0)]

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        consumer.assign([])
        self._granted = [item.partition for item in partitions]

    def _on_revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Commits the last offsets, and gives up all partitions, when a rebalance revokes them.

        Is also called when the group has excluded this member. The broker then refuses the commit.
        """
        if not self._is_leaving:
            self._send_commit(asyncio.run_coroutine_threadsafe(self._give_up(), self._loop).result())
        consumer.unassign()

    def _send_commit(self, marks: Mapping[int, OffsetMark]) -> KafkaError | None:
        topic = self._options.topic
        offsets = [TopicPartition(topic, number, mark.offset, mark.encode()) for number, mark in marks.items()]
        try:
            answers = self._consumer.commit(offsets=offsets, asynchronous=False) if offsets else []
        except KafkaException as error:
            return error.args[0]  # type: ignore[no-any-return]
        return next((item.error for item in answers if item.error is not None), None)

    def _close(self, marks: Mapping[int, OffsetMark]) -> None:
        if hasattr(self, "_consumer"):
            self._send_commit(marks)
            with suppress(KafkaException):
                self._consumer.close()


@asynccontextmanager
async def open_member(
    options: KafkaSource, context: Context, watch: Watch, flush: Flush, prefix: str = ""
) -> AsyncIterator[Member]:
    """Joins the consumer group for the block, and leaves it afterwards. Raises Unavailable or Unauthorized."""
    async with open_cluster(options, context) as cluster:
        topic = await cluster.describe(options.topic)
        member = Member(options, context, cluster, watch, flush, prefix)
        try:
            await member.join(topic)
            yield member
        finally:
            await member.leave()


def make_consumer(options: KafkaSource, context: Context, prefix: str = "") -> SourceLoop[Message]:
    """Builds the source that reads one topic, and joins its group again after each failure."""
    watch = Watch(context)
    consumer: SourceLoop[Message] = SourceLoop(
        context, lambda: open_member(options, context, watch, consumer.flush, prefix), options.topic
    )
    return consumer
