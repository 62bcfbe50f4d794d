"""One product at one job: fed, watched, killed, and asked for what it made."""

import asyncio
import os
import secrets
import signal
import sqlite3
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path

from ends import Receiver, Request, Senders
from jobs import FILE_TO_SQL, Job, files
from judge import Verdict, judge
from process_usage import cpu_seconds, family, peak_memory
from products import Place, Product
from queues import Queues, connected
from sql_tables import Postgres, SqlTables, open_tables
from support.bus_process import BusProcess, free_port
from support.servers.kafka import Kafka
from support.servers.rabbit import Rabbit
from support.waiting import until
from topics import Topics

Broker = Rabbit | Kafka | Postgres
Outputs = Queues | Topics | SqlTables
MIN_PAUSE_S, MAX_PAUSE_S = 0.01, 0.5
"""Between two counts of what came out. Counting costs the broker time, so it is frequent only near the end."""
PATIENCE = 120.0
"""Seconds without progress after which a run fails."""
QUIET = 8.0
"""Seconds without anything new from a product that is at work again, after which what is missing is lost."""


@dataclass(frozen=True)
class Figures:
    """Messages a second, microseconds of CPU a message (the product's, the broker's), the peak of each process in MB,
    the seconds from its start to the first message, and the bytes of esb's store for a row of `file_to_sql`."""

    rate: float
    cpu: float
    broker_cpu: float
    memory: Sequence[float]
    first: float
    stored: float


@dataclass(frozen=True)
class Mark:
    at: float
    cpu: float
    broker_cpu: float
    count: int
    pids: Sequence[int]


def store_bytes(folder: Path) -> int:
    """The used pages of esb's database, and the bodies in files. The WAL does not grow with the store."""
    pragmas = "pragma_page_count, pragma_freelist_count, pragma_page_size"
    with closing(sqlite3.connect(folder / "esb.db")) as db:
        [size] = db.execute(f"SELECT (page_count - freelist_count) * page_size FROM {pragmas}").fetchone()
    return int(size) + sum(file.stat().st_size for file in (folder / "bodies").rglob("*") if file.is_file())


class Trial:
    """A product at work. `owed` are the numbers whose sender was told that they are taken, without those that
    the database has `refused`."""

    def __init__(
        self,
        job: Job,
        place: Place,
        product: Product,
        queues: Outputs,
        sink: Receiver,
        node: Broker,
    ) -> None:
        self.job = job
        environment = {**place.environment, **product.environment}
        self.running_bus = BusProcess(place.folder, product.command(job.routes, place), environment, fork=False)
        self.owed: set[int] = set()
        self.refused: set[int] = set()
        self._replaced: set[int] = set()
        self._next_number = 1
        self._product = product
        self._place = place
        self.queues = queues
        self._sink = sink
        self._node = node
        self.senders = Senders(job, place.port, self.owed)

    def new_numbers(self, count: int) -> range:
        numbers = range(self._next_number, self._next_number + count)
        self._next_number = numbers.stop
        return numbers

    async def start(self, warm: int) -> float:
        """Starts the product, and warms it up with so many messages at a time. Returns the seconds to its first one."""
        if self.job.senders:
            began = time.perf_counter()
            self.running_bus.start()
            first = await self.feed(1)
            warmed = await self.feed(warm - 1)
        else:
            began = await self._start_with_backlog(warm)
            first = await self.reached(1)
            warmed = await self.reached(len(self.owed))
        while warmed.at < first.at + self.job.warm_s:
            warmed = await self.feed(warm)
        return first.at - began

    async def _start_with_backlog(self, count: int) -> float:
        """Returns the time of the start."""
        if isinstance(self.queues, Topics):
            began = time.perf_counter()
            self.running_bus.start()
            await self.queues.joined(self._product.consumers)  # a rebalance may repeat records
            await self.offer(self.new_numbers(count))
        else:
            await self.offer(self.new_numbers(count))
            began = time.perf_counter()
            self.running_bus.start()
        return began

    async def feed(self, count: int) -> Mark:
        """Gives the running product so many messages, and returns when they have come out."""
        if self.job.senders:
            return await self.send(self.senders.prepare(self.new_numbers(count)))
        await self.offer(self.new_numbers(count))
        return await self.reached(len(self.owed))

    async def time_messages(self, count: int) -> tuple[Mark, Mark]:
        """The marks before and after so many messages, which are made before the first mark."""
        came = await self.count()
        if self.job.senders:
            requests = self.senders.prepare(self.new_numbers(count))
            begins = self.mark(came)
            return begins, await self.send(requests)
        await self.offer(self.new_numbers(count), stands_still=True)
        begins = self.mark(came)
        return begins, await self.reached(len(self.owed))

    async def offer(self, numbers: Sequence[int], *, stands_still: bool = False) -> None:
        """Lays them down where the product takes them: in the queue, in the folder."""
        bodies = files(self.job, numbers) if self.job.source == "file" else list(map(self.job.given, numbers))
        with self._standing_still() if stands_still else nullcontext():
            if self.job.source == "file":
                for at, text in enumerate(bodies):
                    part = self._place.folder / f"{numbers[0]}-{at:05}.part"
                    part.write_bytes(text)
                    part.rename(self._place.folder / "drop" / f"{numbers[0]:07}-{at:05}.csv")
            else:
                assert not isinstance(self.queues, SqlTables)
                await self.queues.fill("orders", bodies)
        self.refused.update(filter(self._product.is_refused, numbers))
        self._replaced = set(self.owed) if self._product.replaces else set()
        self.owed.update(set(numbers) - self.refused)

    async def send(self, requests: list[Request]) -> Mark:
        """Sends over the job's protocol, and returns when all that is owed has come out."""
        sending = asyncio.ensure_future(self.senders.send(requests))
        try:
            mark = await self.reached(len(self.owed) + len(requests))
            await sending
        finally:
            sending.cancel()
        return mark

    @contextmanager
    def _standing_still(self) -> Iterator[None]:
        """The product does nothing, so that what is laid down for it costs the figures nothing."""
        self._signal(signal.SIGSTOP)
        yield
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """SIGKILL for all its processes. They are stopped first, so that none sees the end of another."""
        self._signal(signal.SIGSTOP)
        self._signal(signal.SIGKILL)
        self.running_bus.kill()

    def _signal(self, number: int) -> None:
        """A worker of esb has a process group of its own."""
        assert self.running_bus.process is not None
        for process in family(self.running_bus.process.pid):
            with suppress(ProcessLookupError):
                os.kill(process.pid, number)

    async def count(self) -> int:
        """Messages that have come out."""
        return self._sink.count() if self.job.senders else await self.queues.count(*self.job.queues)

    async def reached(self, count: int) -> Mark:
        """When so many have come out."""
        began = changed = time.monotonic()
        first = last = await self.count()
        while (came := await self.count()) < count:
            now = time.monotonic()
            if came != last:
                last, changed = came, now
            assert self.running_bus.process is not None
            if self.running_bus.process.poll() is not None or now > changed + PATIENCE:
                raise RuntimeError(f"{self.job.name}: {came} of {count} came out\n{self.running_bus.tail()}")
            left_s = (now - began) * (count - came) / max(came - first, 1)
            await asyncio.sleep(max(MIN_PAUSE_S, min(left_s / 3, (now - began) / 10, MAX_PAUSE_S)))
        return self.mark(came)

    def mark(self, count: int) -> Mark:
        assert self.running_bus.process is not None
        leader = self.running_bus.process.pid
        return Mark(
            at=time.perf_counter(),
            cpu=cpu_seconds(leader),
            broker_cpu=cpu_seconds(self._node.pid),
            count=count,
            pids=[process.pid for process in family(leader)],
        )

    async def quiet(self) -> None:
        """Until nothing new comes out any more."""
        came, since = -1, time.monotonic()
        while time.monotonic() - since < QUIET:
            if (now := await self.count()) != came:
                came, since = now, time.monotonic()
            await asyncio.sleep(0.2)

    async def stored(self) -> int:
        """The bytes of esb's store at `file_to_sql`, once all outcomes are saved. Fails unless there is a dead
        letter for each refused row."""
        if self.job is not FILE_TO_SQL or not self._product.is_ours:
            return 0

        async def is_settled() -> bool:
            [target] = (await self.running_bus.ask("/status"))[1]["targets"]
            return not target["waiting"] and target["dead"] == len(self.refused)

        await self.running_bus.ready()
        await until(is_settled, f"{len(self.refused)} dead letters, and no backlog", seconds=PATIENCE, pause=0.2)
        return store_bytes(self._place.folder / "var")

    async def verdict(self) -> Verdict:
        """What came out, held against what is owed."""
        came = self._sink.take() if self.job.senders else await self.queues.take(*self.job.queues)
        return judge(self.job, self.owed - self._replaced, came)


def open_outputs(node: Broker, product: Product, prefix: str) -> AbstractAsyncContextManager[Outputs]:
    if isinstance(node, Postgres):
        return open_tables(node, product)
    return nullcontext(Topics(node, prefix)) if isinstance(node, Kafka) else connected(node.port)


@asynccontextmanager
async def trial(job: Job, product: Product, folder: Path, node: Broker) -> AsyncIterator[Trial]:
    """Everything is there and empty, and the product is not started yet. It is ended afterwards."""
    (folder / "drop").mkdir(parents=True)
    address, prefix = node.address if isinstance(node, Kafka) else node.url, f"{secrets.token_hex(4)}."
    async with Receiver(job).serving() as sink, open_outputs(node, product, prefix) as queues:
        await queues.fresh("orders", *job.queues)
        place = Place(folder, address, free_port(), sink.address, prefix)
        run = Trial(job, place, product, queues, sink, node)
        try:
            yield run
        finally:
            if run.running_bus.process is not None and run.running_bus.process.poll() is None:
                run.kill()


async def measure(
    job: Job, product: Product, folder: Path, node: Broker, count: int, warm: int
) -> tuple[Figures, Verdict]:
    """The figures of the last `count` messages, after at least `warm` others."""
    async with trial(job, product, folder, node) as run:
        first_s = await run.start(warm)
        stored_before = await run.stored()
        begins, ends = await run.time_messages(count)
        if begins.pids != ends.pids:
            print(f"{job.name} {product.name}: a process started or ended while the clock ran", file=sys.stderr)
        assert run.running_bus.process is not None
        memory = peak_memory(run.running_bus.process.pid)
        made = ends.count - begins.count
        figures = Figures(
            rate=made / (ends.at - begins.at),
            cpu=(ends.cpu - begins.cpu) / made * 1e6,
            broker_cpu=(ends.broker_cpu - begins.broker_cpu) / made * 1e6,
            memory=memory,
            first=first_s,
            stored=(await run.stored() - stored_before) / count,
        )
        await run.reached(len(run.owed))
        return figures, await run.verdict()


async def kill(job: Job, product: Product, folder: Path, node: Broker, count: int, kills: int) -> Verdict:
    """SIGKILL in the middle of the work, so many times, each with a start after it; then everything is counted."""
    async with trial(job, product, folder, node) as run:
        if job.senders:
            posting = asyncio.ensure_future(run.senders.send(run.senders.prepare(range(1, count + 1))))
        else:
            posting = asyncio.ensure_future(run.offer(range(1, count + 1)))
            await posting
        run.running_bus.start()
        for number in range(kills):
            await run.reached(count * (number + 1) // (kills + 1))
            run.kill()
            await asyncio.sleep(0.5)  # messages that were on their way are no sign of the next start
            came = await run.count()
            run.running_bus.start()
        await posting
        if came < count - len(run.refused):  # a fast product may have finished before the kill
            await run.reached(came + 1)
        await run.quiet()
        return await run.verdict()
