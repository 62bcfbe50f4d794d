"""Finds a call that computes on the event loop for longer than its budget, and decides whether it may be given up."""

import gc
import threading
import time
from collections.abc import Callable, Collection, Sequence
from types import FrameType
from typing import Final

from esb.plugin.loop_affinity import AFFINITY

BUDGET_S = 0.01
"""A call is over its budget when it has computed this long after a check has first seen it."""

_UNSTOPPABLE_PACKAGES: Final = frozenset({"concurrent", "importlib", "logging", "threading", "weakref", "_weakrefset"})
"""An exception in their code could leave half a module, a held lock, a dead reference or a thread that never ends.
It could also lose a line of the log."""


def can_give_up(frames: Sequence[FrameType], plugin_packages: Collection[str]) -> bool:
    """Returns whether a long call on the event loop can safely be interrupted by an exception, to begin again in a
    thread.

    `frames` are its stack. It is not safe in these cases:

    - The call has met third-party code without `blocking`, so it could not begin again in a thread.
    - A finalizer or a callback of the garbage collector is running, which is no part of the call.
    - A plugin or one of `_UNSTOPPABLE_PACKAGES` is running. It may be filling a cache, and would go on with half of it.
    """
    affinity = AFFINITY.get()
    if affinity is not None and affinity.is_bound:
        return False
    callbacks = [getattr(callback, "__code__", None) for callback in gc.callbacks]
    if any(frame.f_code.co_name == "__del__" or frame.f_code in callbacks for frame in frames):
        return False
    packages = {str(frame.f_globals.get("__name__")).partition(".")[0] for frame in frames}
    return packages.isdisjoint(_UNSTOPPABLE_PACKAGES) and packages.isdisjoint(plugin_packages)


class LoopBudget:
    """Detects a call that computes on the event loop for longer than its budget, `BUDGET_S`.

    It watches from a thread, which sleeps while there are no calls. A call is identified by its start time. Before each
    call the caller sets `started`, and calls `wake` unless `is_awake`. `running` returns the start of the call that is
    under way. When a call is over its budget, `overdue` is set to its start and `on_overdue` is called.
    """

    def __init__(self, running: Callable[[], float], on_overdue: Callable[[], None]) -> None:
        self.started = self.overdue = -1.0
        self.is_awake = False
        self._start_of_running_call = running
        self._on_overdue = on_overdue
        self._wakeup = threading.Event()
        self._is_closed = False

    def wake(self) -> None:
        """Wakes the thread that looks for slow calls on the event loop, so that it resumes its checks."""
        self.is_awake = True
        self._wakeup.set()

    def close(self) -> None:
        """Stops the monitoring of the event loop: `watch` returns."""
        self._is_closed = True
        self._wakeup.set()

    def watch(self, thread: int) -> None:
        """Monitors the event loop's `thread` until `close`, and calls `on_overdue` for a call that computes too long.

        Only its processor time counts: a quick call that waits for a processor stays within the budget.
        """
        clock = time.pthread_getcpuclockid(thread)
        seen_start = -1.0
        used_when_seen_s = 0.0
        while self._wakeup.wait() and not self._is_closed:
            time.sleep(BUDGET_S / 2 if seen_start == self._start_of_running_call() else BUDGET_S)
            started = self.started
            used_s = time.clock_gettime(clock)
            if started != seen_start:
                seen_start = started
                used_when_seen_s = used_s
            elif started != self._start_of_running_call():
                self._wakeup.clear()
                self.is_awake = False
                if self.started != seen_start or self._is_closed:
                    self.wake()
            elif used_s - used_when_seen_s >= BUDGET_S:
                self.overdue = started
                used_when_seen_s = used_s
                self._on_overdue()
