"""Stops Python code of plugins that computes too long, and ends the process when code cannot be stopped.

Begin with `Watchdog.guard`. A signal interrupts code on the event loop, and `raise_in_thread` interrupts other threads.
"""

import asyncio
import ctypes
import logging
import os
import signal
import sys
import threading
import time
import traceback
import types
from collections.abc import Awaitable, Callable, Collection, Coroutine, Generator, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple

from esb.errors import StepTimeout
from esb.message.time_limit import EXTRA_S_PER_BYTE, LIMIT, extra_time
from esb.plugin.loop_affinity import GivenUp
from esb.plugin.loop_budget import BUDGET_S, LoopBudget, can_give_up
from esb.plugin.process_clock import ProcessClock, ThreadClock
from esb.plugin.progress import expected_wait
from esb.plugin.time_meter import TimeMeter, Times, read_times

log = logging.getLogger("esb.plugins")

STALL_S = 0.05
"""Code that blocks the event loop for longer is reported."""

KILL_AFTER_S = 30.0
"""Code that still runs this long after its time limit cannot be stopped, so the process is ended. The next start knows
the cause."""

_thread_state = threading.local()
"""Holds `slow_code`, the name that `name_if_slow` has noted in this thread."""


def name_if_slow[**P, R](name: str, call: Callable[P, R], *arguments: P.args, **options: P.kwargs) -> R:
    """Calls a function, and records `name` if it is slow, so that the report of a blocked event loop can name it.

    It runs as a part of a call that the watchdog guards.
    """
    started = time.monotonic()
    try:
        return call(*arguments, **options)
    finally:
        if time.monotonic() - started > STALL_S:
            _thread_state.slow_code = name


@contextmanager
def allow_waiting(seconds: float) -> Iterator[None]:
    """Allows the block to wait for this many seconds, without a step timeout or the report of a poll that hangs."""
    with extra_time(seconds), expected_wait(seconds):
        yield


def raise_in_thread(thread: int, error: type[BaseException] | None) -> None:
    """Raises the error in a thread when that next runs Python code. None withdraws an error that has not arrived."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), error and ctypes.py_object(error))


class StepStopped(StepTimeout):
    """The timeout that the watchdog raises in another thread.

    Python creates it there without arguments, so it brings its own text.
    """

    def __init__(self) -> None:
        super().__init__("computed for longer than step_timeout allows and was stopped")
        LIMIT.count(self)


class Stall(NamedTuple):
    """The report that a guarded `call` of `owner` has blocked the event loop.

    `part` names the slow code in it, where that is known.
    """

    owner: str
    call: str
    part: str
    seconds: float


class GuardedCall:
    """The time limits of one call that the watchdog supervises.

    It is interrupted when its meter reaches `deadline`; the process is ended at `kill_at`.
    """

    __slots__ = ("deadline", "is_interrupted", "kill_at", "meter", "name", "owner", "timeout")

    def __init__(self, owner: str, name: str, timeout: float, size: int = 0) -> None:
        self.owner = owner
        self.name = name
        self.timeout = timeout
        self.meter = TimeMeter()
        self.is_interrupted = False
        self.renew(size)

    def renew(self, size: int) -> None:
        """Restarts the call's timeout for its next piece of work, with extra time for its `size` bytes."""
        self.deadline = deadline = self.meter.used_s + self.timeout + size * EXTRA_S_PER_BYTE
        self.kill_at = deadline + KILL_AFTER_S

    def extend(self, seconds: float) -> None:
        """Postpones the call's timeout, and the killing of the process, by these seconds, which may be negative."""
        self.deadline += seconds
        self.kill_at += seconds


class Watchdog:
    """Limits the computing time of calls on the event loop and in threads. A guarded call costs a few assignments;
    a thread checks the limits ten times a second.

    `owner` names the part of the configuration that a call belongs to (`route orders`, `target erp`). `on_kill` gets
    the owner and the seconds that its code held on, just before the process is ended because of it.
    `plugin_packages` returns the packages whose code is never given up."""

    def __init__(
        self,
        step_timeout: float,
        on_stall: Callable[[Stall], None] | None = None,
        on_kill: Callable[[str, float], None] | None = None,
        plugin_packages: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._timeout = step_timeout
        self._plugin_packages = plugin_packages
        self._budget = LoopBudget(running=lambda: self._started, on_overdue=self._send_alarm)
        self._given_up_start = -1.0  # the start of the last call that was given up
        self._on_stall = on_stall or (lambda stall: None)
        self._on_kill = on_kill or (lambda owner, seconds: None)
        self.was_slow = False
        self._owner = ""
        self._interval_s = min(0.1, step_timeout / 4)
        self._loop_call: tuple[float, GuardedCall] | None = None
        self._overdue_start = 0.0  # the start of the call on the loop that must be stopped
        self._started = 0.0
        self._ignored_threads: set[int | None] = set()
        self._process_clock = ProcessClock(os.getpid(), self._ignored_threads)
        self._loop_clock = ThreadClock()
        self._read_at = 0.0
        self._loop_times = (0.0, 0.0)  # the last reading of that clock
        self._stop = threading.Event()
        self._main_thread = threading.main_thread().ident
        self._calls: dict[int, GuardedCall] = {}
        self._awaited_count = 0
        self._lock = threading.Lock()

    @property
    def is_idle(self) -> bool:
        """Whether no task is waiting for time-limited work in a thread or another process."""
        return not self._awaited_count

    def guard[**P, R](self, owner: str, call: Callable[P, R], *arguments: P.args, **options: P.kwargs) -> R:
        """Runs a call on the event loop. Raises StepTimeout in it when it computes longer than `step_timeout`."""
        self._begin(owner)
        try:
            return call(*arguments, **options)
        finally:
            self._finish(call)

    def guard_briefly[R](self, owner: str, call: Callable[..., R], *arguments: Any) -> R:
        """Runs a call without side effects on the event loop like `guard`, and aborts it if it is not quick.

        Raises GivenUp when it is over the budget of `LoopBudget`, unless a plugin's code runs then. Afterwards
        `was_slow` says whether such calls belong in a thread.
        """
        budget = self._budget
        budget.started = self._begin(owner)
        try:
            if not budget.is_awake:
                budget.wake()
            return call(*arguments)
        finally:
            self._finish(call)

    def _begin(self, owner: str) -> float:
        """Starts to time a call on the event loop, and returns the start time, which identifies the call.

        One reading of the thread's clock serves several quick calls.
        """
        now = time.monotonic()
        if now - self._read_at > BUDGET_S:
            self._loop_times = self._loop_clock.read()
            self._read_at = now = time.monotonic()
        self._owner = owner
        self._started = now
        return now

    def _finish(self, code: Any) -> None:
        """Stops timing a call on the event loop, and reports it if it has blocked the loop for too long.

        Raises GivenUp if the call was aborted to begin again in a thread.
        """
        started, self._started = self._started, 0.0
        elapsed_s = time.monotonic() - started if started else 0.0  # an inner guarded call has reported already
        self.was_slow = started == self._budget.overdue
        if elapsed_s > STALL_S:
            self._check_stall(code, started, elapsed_s)
        if started == self._given_up_start:
            raise GivenUp  # also when a library has caught the first one

    def _check_stall(self, code: Any, started: float, elapsed_s: float) -> None:
        """Reports a call that has blocked the loop for too long. Its wait for a processor does not count."""
        part = getattr(_thread_state, "slow_code", "")
        _thread_state.slow_code = ""
        computed_s, queued_s = (new - old for new, old in zip(self._loop_clock.read(), self._loop_times, strict=True))
        computed_s -= started - self._read_at  # at most this belongs to earlier calls
        self.was_slow |= computed_s > STALL_S  # the budget does not see a library that keeps the interpreter lock
        if (held_s := max(computed_s, elapsed_s - queued_s)) > STALL_S:
            self._on_stall(Stall(owner=self._owner, call=_name_of(code), part=part, seconds=held_s))

    @types.coroutine
    def guard_coroutine[R](self, owner: str, coroutine: Coroutine[Any, Any, R]) -> Generator[Any, Any, R]:
        """Awaits a plugin's coroutine. Its code between two waits is guarded like a call."""
        value: Any = None
        error: BaseException | None = None
        while True:
            self._begin(owner)
            try:
                awaited = coroutine.send(value) if error is None else coroutine.throw(error)
            except StopIteration as done:
                result: R = done.value
                return result
            finally:
                self._finish(coroutine)
            try:
                value = yield awaited
                error = None
            except BaseException as thrown:
                error = thrown

    async def run_in_thread[**P, R](
        self, owner: str, size: int, call: Callable[P, R], *arguments: P.args, **options: P.kwargs
    ) -> R:
        """Runs a call that processes `size` bytes in a thread. Raises StepTimeout in it after `step_timeout` plus a
        second for each megabyte."""

        def guarded() -> R:
            return self.guard_in_thread(owner, size, call, *arguments, **options)

        return await self.wait_for(asyncio.to_thread(guarded))

    async def wait_for[R](self, work: Awaitable[R]) -> R:
        """Waits for the work of a thread or another process, which has a time limit of its own."""
        self._awaited_count += 1
        try:
            with expected_wait():
                return await work
        finally:
            self._awaited_count -= 1

    async def wait_for_thread(self, pending: Future[None], seconds: float) -> None:
        """Waits at most that long for work that guarded code has left to another thread."""
        self._awaited_count += 1
        try:
            await asyncio.wait([asyncio.wrap_future(pending)], timeout=seconds)
        finally:
            self._awaited_count -= 1

    def guard_in_thread[**P, R](
        self, owner: str, size: int, call: Callable[P, R], *arguments: P.args, **options: P.kwargs
    ) -> R:
        """Runs a call like `run_in_thread`, but in the current thread, which must not be the event loop's."""
        thread = threading.get_ident()
        guarded = GuardedCall(owner, _name_of(call), self._timeout, size)
        with self._lock:
            self._calls[thread] = guarded
        outer_call, LIMIT.call = LIMIT.call, guarded
        try:
            return call(*arguments, **options)
        except (SystemExit, KeyboardInterrupt, GeneratorExit) as error:
            # asyncio passes these from its threads to the loop, which would end, and the bus with it.
            raise RuntimeError(f"{type(error).__name__}: {error}") from error
        finally:
            LIMIT.call = outer_call
            with self._lock:
                self._calls.pop(thread, None)
                if guarded.is_interrupted:
                    # An exception that has not arrived yet must not interrupt the thread's next work.
                    raise_in_thread(thread, None)

    @property
    def thread_call(self) -> GuardedCall:
        """The time limits of the call that runs in this thread. The call renews them for each piece of work."""
        call: GuardedCall = LIMIT.call
        return call

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Runs the checking threads and the signal handler for the duration of the block. Outside the process's main
        thread no handler can be set, and only code in threads is stopped."""
        handles_signals = threading.get_ident() == self._main_thread and sys.platform != "win32"
        previous_handler = signal.signal(signal.SIGALRM, self._on_alarm) if handles_signals else None
        threads = [
            threading.Thread(target=self._check_until_stopped, args=(handles_signals,), name="watchdog", daemon=True)
        ]
        if handles_signals:
            threads.append(
                threading.Thread(target=self._budget.watch, args=(self._main_thread,), name="budget", daemon=True)
            )
        for thread in threads:
            thread.start()
        self._ignored_threads.update(thread.native_id for thread in threads[1:])  # it wakes too often to be a sign
        try:
            with self._loop_clock:
                self._read_at = 0.0
                yield
        finally:
            self._stop.set()
            self._budget.close()
            for thread in threads:
                thread.join(timeout=1.0)
            if handles_signals:
                signal.signal(signal.SIGALRM, previous_handler)

    def _check_until_stopped(self, handles_signals: bool) -> None:
        while not self._stop.wait(self._interval_s):
            if handles_signals:
                self._check_loop()
            self._check_threads()

    def _check_loop(self) -> None:
        """Sends the alarm signal if the call on the event loop is over its time limit."""
        started = self._started
        if not started:
            return
        if self._loop_call is None or self._loop_call[0] != started:
            self._loop_call = (started, GuardedCall(self._owner, name="", timeout=self._timeout))
        _, call = self._loop_call
        thread = self._main_thread or 0
        is_overdue = self._check_limits(call, thread, read_times(thread), thread_name="the loop")
        if is_overdue:
            self._overdue_start = started
            os.kill(os.getpid(), signal.SIGALRM)

    def _send_alarm(self) -> None:
        """Sends SIGALRM to the main thread, to interrupt a call that computes too long on the event loop."""
        if signal.getsignal(signal.SIGALRM) == self._on_alarm:  # another bus of this process may have changed it
            signal.pthread_kill(self._main_thread or 0, signal.SIGALRM)

    def _check_threads(self) -> None:
        """Raises StepStopped in each thread whose call is over its time limit."""
        with self._lock:
            samples = [(thread, call, read_times(thread)) for thread, call in self._calls.items()]
        for thread, call, now in samples:
            # The check may read files, so it does not hold the lock.
            is_overdue = self._check_limits(call, thread, now, thread_name=f"the thread of {call.name}")
            if is_overdue:
                with self._lock:
                    if self._calls.get(thread) is call:
                        call.is_interrupted = True
                        raise_in_thread(thread, StepStopped)

    def _check_limits(self, call: GuardedCall, thread: int, now: Times, thread_name: str) -> bool:
        """Measures a call, and returns whether it must be interrupted now.

        In that case its deadline moves on, so that it is interrupted again if it continues. The process is ended when
        interrupting has had no effect for too long.
        """
        used_s = call.meter.sample(now, self._process_clock, self._interval_s, self._timeout)
        if used_s > call.kill_at:
            self._kill_process(call.owner, thread_name, thread, used_s)
        if used_s <= call.deadline:
            return False
        call.deadline = used_s + self._timeout
        return True

    def _on_alarm(self, number: int, frame: types.FrameType | None) -> None:
        """Interrupts the call on the loop that is over its limit or its budget, if that call still runs.

        This signal handler runs in the main thread, between two bytecodes.
        """
        if self._started and self._started == self._overdue_start:
            self._overdue_start = 0.0
            self._budget.overdue = -1.0
            raise LIMIT.count(StepTimeout(f"computed for longer than {self._timeout:g} s and was stopped"))
        if self._started == self._budget.overdue and frame is not None:
            self._give_up(frame)

    def _give_up(self, innermost: types.FrameType) -> None:
        """Aborts the slow call on the event loop with GivenUp, if its stack shows that this is safe."""
        frames = list_frames(innermost, within=Watchdog.guard_briefly.__code__)
        if frames and frames[-1].f_globals is not globals() and can_give_up(frames, self._plugin_packages()):
            self._given_up_start = self._started
            raise GivenUp

    def _kill_process(self, owner: str, thread_name: str, thread: int, held_s: float) -> None:
        """Logs where the thread is stuck, calls `on_kill`, and ends the process at once."""
        frame = sys._current_frames().get(thread)
        stack = "".join(traceback.format_stack(frame)[-3:]) if frame is not None else ""
        text = "%s is blocked for %.0f s by code of %s that cannot be stopped. The process ends\n%s"
        log.critical(text, thread_name, held_s, owner, stack, extra={"component": owner})
        self._on_kill(owner, held_s)
        os._exit(70)


def list_frames(innermost: types.FrameType | None, within: types.CodeType) -> list[types.FrameType]:
    """Returns the frames of a stack from the innermost one up to, but without, the function `within`."""
    stack = (frame for frame, _ in traceback.walk_stack(innermost))
    return list(takewhile(lambda frame: frame.f_code is not within, stack))


def _name_of(code: object) -> str:
    """Returns the name of a function or coroutine for the log. Its repr could show headers and bodies."""
    while isinstance(code, partial):
        code = code.func
    return getattr(code, "__qualname__", type(code).__qualname__)
