"""The processes of a bus's pool. They know nothing of plans: they load setups, and answer questions about them.

They have no state that matters, so the pool ends them at any moment: when they are idle or hang, and when the bus needs
their memory. Their open questions then raise `NoAnswer`.
"""

import asyncio
import logging
import math
import os
import time
from collections.abc import Callable
from contextvars import Context
from typing import Any, Final, NamedTuple

from esb.engine.planner_pool.limits import Limits, Room
from esb.engine.planner_pool.process import NoAnswer, Process, open_process
from esb.errors import describe

log = logging.getLogger("esb.routing")

FORCE_VARIABLE: Final = "_ESB_FORCE_PLANNERS"
"""For esb's own tests: a number of processes that get all plans which they can make, however cheap."""
MAX_DEFAULT_SIZE: Final = 4
"""One store cannot keep more processes busy."""
IDLE_S = 15.0
"""The processes end when nobody has needed them for so long."""
CHECK_S = 0.25
FIRST_PAUSE_S = 1.0
MAX_PAUSE_S: Final = 300.0


class _Setup(NamedTuple):
    """A state that pool processes load to answer questions: the program that opens it, and the function that makes the
    program's argument.
    """

    program: str
    make_argument: Callable[[], object]


class Backoff:
    """Computes the pause before the pool starts a process again after a failure. It doubles while failures follow each
    other.
    """

    def __init__(self) -> None:
        self.until = 0.0
        self._pause_s = 0.0

    def add_failure(self, now: float) -> None:
        if now < self.until:
            return  # processes often fail together
        if now > self.until + MAX_PAUSE_S:
            self._pause_s = 0.0
        self._pause_s = min(2 * self._pause_s or FIRST_PAUSE_S, MAX_PAUSE_S)
        self.until = now + self._pause_s


class ProcessPool:
    """Starts the pool's processes on demand, passes questions to them, and ends them when they are idle.

    `wanted_size` gives their number, or None for one on each core. `failure` says why fewer of them run than the load
    asks for.
    """

    def __init__(self, wanted_size: Callable[[], int | None], limits: Limits | None = None) -> None:
        self._wanted_size = wanted_size
        self._limits = limits or Limits()
        self._forced_size = int(os.environ.get(FORCE_VARIABLE) or 0)
        self.is_forced = self._forced_size > 0
        self.answers = 0
        self.failure = ""
        self._cores: int | None = None
        self._all_needed_at = -math.inf
        self._room = Room()
        self._backoff = Backoff()
        self._setups: dict[str, _Setup] = {}
        self._needed_at: dict[str, float] = {}
        self._processes: list[Process] = []
        self._runners: list[asyncio.Task[None]] = []
        self._supervisor: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    @property
    def size(self) -> int:
        """The most processes that the pool runs under load, if the machine has room for them."""
        wanted = self._wanted_size()
        if self.is_forced:
            return wanted or self._forced_size
        if wanted is not None:
            return wanted
        if self._cores is None:
            self._cores = self._limits.count_cores()
        return min(self._cores, MAX_DEFAULT_SIZE) if self._cores > 1 else 0

    @property
    def needed_size(self) -> int:
        """The number of processes for the present load. Of the default number, half run unless `need_all` is called."""
        is_fixed = self.is_forced or self._wanted_size() is not None
        if is_fixed or time.monotonic() < self._all_needed_at + IDLE_S:
            return self.size
        return math.ceil(self.size / 2)

    def need_all(self) -> None:
        """Records that the present load can keep all processes busy."""
        self._all_needed_at = time.monotonic()

    @property
    def pids(self) -> list[int]:
        """The ids of the processes that have loaded a state from `add_setup`."""
        return [process.child.pid for process in self._processes if process.keys]

    def add_setup(self, key: str, program: str, make_argument: Callable[[], object]) -> None:
        """Declares a setup: a state that the processes load under `key` to answer questions.

        `program` is `MODULE:FUNCTION`, an async context manager that yields the function which answers. A process
        enters it with the result of `make_argument`, which the bus calls in a thread.
        """
        self._setups[key] = _Setup(program, make_argument)

    def drop_setup(self, key: str) -> None:
        """Lets the pool's processes unload the state, such as a configuration, that `add_setup` has declared under this
        key. Requests that were sent already are still answered.
        """
        self._setups.pop(key, None)
        self._notify()

    def start(self, key: str) -> None:
        """Starts the pool's processes in the background, and has them load the state that `add_setup` has declared
        under this key. Each call marks that state as still needed.
        """
        if key not in self._setups or not self.size:
            return
        if key not in self._needed_at:
            self._notify()
        self._needed_at[key] = time.monotonic()
        if self._supervisor is None or self._supervisor.done():
            self._supervisor = asyncio.create_task(self._supervise(), name="planners", context=Context())

    def is_ready(self, key: str) -> bool:
        return bool(self._find_ready(key))

    async def wait_until_ready(self, key: str) -> None:
        """Starts the pool like `start`, and waits until a process has loaded the state under this key, or the pool has
        a failure.
        """
        self.start(key)
        while key in self._find_needed() and not self.failure and not self.is_ready(key):
            await self._changed.wait()

    async def ask(self, key: str, question: object) -> Any:
        """Sends a question to the ready process that has the least to do, and returns its answer. Raises NoAnswer."""
        ready = self._find_ready(key)
        if not ready:
            raise NoAnswer("no process is ready")
        answer = await min(ready, key=lambda process: len(process.waiting)).request("ask", key, question)
        self.start(key)
        self.answers += 1
        return answer

    def make_room(self, needed_bytes: int) -> None:
        """Ends the processes at once, if the bus is about to need their memory."""
        if self._runners:
            self._give_way(Room(spare_bytes=self._room.spare_bytes - needed_bytes))

    async def close(self) -> None:
        self._setups.clear()
        self._shrink(0)
        if self._supervisor is not None:
            self._supervisor.cancel()
            await asyncio.wait([self._supervisor, *self._runners])

    def _find_ready(self, key: str) -> list[Process]:
        return [process for process in self._processes if process.serves(key)] if key in self._setups else []

    def _find_needed(self) -> set[str]:
        return self._needed_at.keys() & self._setups.keys()

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def _supervise(self) -> None:
        """Scales the number of the pool's processes while they are in demand, and then ends them all. The demand for a
        state that `drop_setup` has removed counts too, so that the processes survive a reload.
        """
        try:
            while self._needed_at and self.size:
                await self._adjust()
                await asyncio.sleep(CHECK_S)
                self._forget_idle()
        finally:
            self._needed_at.clear()
            self._shrink(0)
            self._cores = None
            self.failure = ""
            self._notify()

    def _forget_idle(self) -> None:
        is_busy = self.is_forced or any(process.waiting for process in self._processes)
        in_use = self._find_needed() if is_busy else set()
        oldest = time.monotonic() - IDLE_S
        self._needed_at = {key: moment for key, moment in self._needed_at.items() if moment > oldest or key in in_use}
        self._notify()

    async def _adjust(self) -> None:
        try:
            self._room = await asyncio.to_thread(self._limits.read_room)
        except RuntimeError:  # no thread can start
            self._room = Room(spare_tasks=-1)
        self._give_way(self._room)
        self._shrink(self.needed_size)
        if len(self.pids) >= self.needed_size and time.monotonic() >= self._backoff.until:
            self.failure = ""
        self._grow()

    def _give_way(self, room: Room) -> None:
        """Kills all processes if the bus lacks memory or tasks."""
        lack = room.find_lack(0)
        if lack and self._runners:
            self._shrink(0)
            for process in self._processes:
                process.kill()
            self._fail(lack)

    def _shrink(self, size: int) -> None:
        for runner in self._runners[size:]:
            if not runner.cancelling():
                runner.cancel()

    def _grow(self) -> None:
        if time.monotonic() < self._backoff.until or not self._find_needed():
            return
        while len(self._runners) < self.needed_size:
            starting = len(self._runners) - len(self.pids)  # they do not have their memory yet
            if lack := self._room.find_lack(starting + 1):
                self._report(lack, logging.INFO)
                return
            runner = asyncio.create_task(self._run(), name="planner")
            runner.add_done_callback(self._runners.remove)
            self._runners.append(runner)

    def _fail(self, reason: str) -> None:
        self._backoff.add_failure(time.monotonic())
        self._report(reason, logging.WARNING)

    def _report(self, reason: str, level: int) -> None:
        if reason != self.failure:
            log.log(level, "the bus works with fewer planners: %s", reason)
            self.failure = reason
            self._notify()

    async def _run(self) -> None:
        """Runs one process. No failure of it may end the bus."""
        try:
            async with open_process(self._notify) as process:
                await self._keep_updated(process)
                await process.wait_for_exit()
        except NoAnswer as error:
            self._fail(f"the configuration was not loaded: {error}")
        except Exception as error:
            self._fail(f"a process cannot start: {describe(error)}")
        else:
            self._fail(process.describe_end())

    async def _keep_updated(self, process: Process) -> None:
        self._processes.append(process)
        try:
            while not process.has_ended:
                await self._update(process)
        except NoAnswer:
            if not process.has_ended:
                raise
        finally:
            self._processes.remove(process)

    async def _update(self, process: Process) -> None:
        """Brings a pool process up to date: makes it unload or load one state from `add_setup`, such as a
        configuration, or waits until that is needed. It unloads first, so that a reload needs no memory for two
        configurations.
        """
        needed = self._find_needed()
        process.is_loading = process.keys != needed
        if dropped := process.keys - needed:
            key = dropped.pop()
            process.keys.remove(key)
            await process.request("drop", key)
        elif missing := needed - process.keys:
            key = missing.pop()
            setup = self._setups[key]
            await process.request("load", key, setup.program, await asyncio.to_thread(setup.make_argument))
            process.keys.add(key)
        else:
            await self._changed.wait()
            return
        self._notify()
