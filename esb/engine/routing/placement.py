"""Decides where a plan runs: on the event loop, in a thread, or in the pool of processes.

- The pool gets the costly plans and the batches of a route under lasting load, if all its steps have the trait `pure`.
  It also gets the costly parts of a split, which are otherwise planned in the thread that reads them.
- A thread gets routes that block, large bodies, and small ones that have turned out to be slow.
- The event loop gets all others, and the small bodies of routes with unmarked code of others.

`esb.engine.ingress.plan_runner` and `esb.engine.staged.pooled_parts` carry the decision out.
"""

import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import cached_property
from typing import Final

from esb.config.route_graph import RouteGraph
from esb.config.sections.part_keys import has_order
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, all_recipients, all_steps
from esb.engine.routing.plan_threads import StaggeredThreads
from esb.plugin.loop_affinity import LoopAffinity
from esb.plugin.loop_budget import BUDGET_S
from esb.plugin.thread_shares import THREADS_OF_OWNER

log = logging.getLogger("esb.routing")

THREAD_DECODE_BYTES = 262_144
"""Larger bodies are planned in a thread at once, smaller ones when they have turned out to be slow."""

QUICK_IN_A_ROW = 16
"""After so many quick bodies in threads, a route's bodies are planned on the event loop again."""

MAX_THREADS = 2
"""Threads for the slow bodies of one route: a quick body can pass a slow one, and the loop still gets the interpreter
lock."""

HEAD_START_S = 0.2
HEAD_START_S_PER_BYTE = 3e-7
"""A body lets the one before it compute alone for so long: a few times as long as it will need itself."""

COSTLY_S: Final = 0.0005
"""A quicker plan or batch is not worth its way to the pool and back."""

TRIVIAL_S: Final = 0.00003
"""A quicker plan is not worth that way even in a batch."""

CHEAP_S: Final = 0.75 * COSTLY_S
"""Below this usual time, no single plan can make a route's plans count as costly."""

MAX_POOLED_BYTES: Final = 1_000_000
"""The tree of a larger body would take too much memory in each process."""

TREE_BYTES_PER_BYTE: Final = 30
"""About so much memory the bus needs to plan a body. The pool gives way if that is not free."""

MAX_RETURNED: Final = 128
REST_PLANS: Final = 4000
"""When the pool has returned so many more messages of a route than it has planned, it does not get the next ones."""

MEASURE_AFTER_PARTS: Final = 1000
"""After so many parts in the pool, the bus plans a batch itself to see whether they are still costly."""


class Placement:
    """Decides whether a route plans a message on the event loop, in a thread or in the process pool. It learns from the
    time that earlier plans have taken.
    """

    def __init__(self, route: CompiledRoute) -> None:
        self.route = route
        self.blocks = route.blocking
        """A step blocks, here or in a route that this one hands messages to."""
        self.gains_from_threads = False
        """A step may work without the interpreter lock, as a stylesheet does."""
        self.affinity = LoopAffinity()
        self.fits_pool = not route.stops and not route.ignores_body and _fits_pool(route)
        self.parts_fit_pool = _streams_documents(route) and _fits_pool(route)
        self.part_cost_s = 0.0
        """The time of a plan in the last batch of parts that the bus has planned."""
        self._part_read_s = 0.0
        self._unmeasured_parts = 0
        self._slow_from_bytes = math.inf
        self._quick_in_a_row = 0
        self._costs_s = [0.0] * 64
        """The usual time of a plan, for each power of two of the body's size."""
        self._returned = 0
        self._resting_plans = 0

    # The event loop or a thread

    @cached_property
    def _small_threads(self) -> StaggeredThreads:
        return StaggeredThreads(MAX_THREADS)

    @cached_property
    def _large_threads(self) -> StaggeredThreads:
        return StaggeredThreads(THREADS_OF_OWNER // 2)  # half of them stay for other routes

    def needs_thread(self, size: int) -> bool:
        """Whether a body of this size is planned in a thread, whatever code its route has."""
        return self.route.blocking or (size > THREAD_DECODE_BYTES and not self.route.ignores_body)

    def begins_on_loop(self, size: int) -> bool:
        """Whether the planning of a small body of this size begins on the event loop."""
        if self.affinity.is_bound:
            return not self.route.blocking
        return size < self._slow_from_bytes and not self.blocks

    def take_thread(self, size: int) -> AbstractAsyncContextManager[None]:
        """Waits until a body of this size may be planned in a thread."""
        if self.blocks:
            return nullcontext()
        threads = self._threads_for(size)
        if self.gains_from_threads:
            return threads.take(head_start_s=0.0)
        return threads.take(head_start_s=HEAD_START_S + size * HEAD_START_S_PER_BYTE)

    def has_line_for_threads(self, size: int) -> bool:
        """Whether a message of this size would have to queue behind others for a planning thread.

        If the process pool has planned it, it must not overtake them.
        """
        return self._threads_for(size).is_busy and (self.needs_thread(size) or not self.begins_on_loop(size))

    def _threads_for(self, size: int) -> StaggeredThreads:
        return self._large_threads if self.needs_thread(size) else self._small_threads

    @property
    def thread_owner(self) -> str:
        """The name under which the route's threads count against a limit. Steps that only compute gain nothing from
        more threads, so all routes without a blocking step share one name.
        """
        return f"route {self.route.spec.name}" if self.blocks else "planning"

    def note_slow(self, size: int) -> None:
        """Records that planning a body of this size has taken too long for the event loop, so that bodies from half
        that size on no longer begin there.
        """
        self._slow_from_bytes = min(self._slow_from_bytes, size // 2)
        self._quick_in_a_row = 0

    def note_thread_time(self, size: int, used_s: float, *, is_second_run: bool) -> None:
        """Notes the processor time of a plan in a thread. Quick ones bring small bodies back to the event loop."""
        self.note_cost(size, used_s)
        if self.needs_thread(size):
            return
        if used_s > BUDGET_S:
            self.note_slow(size)
        else:
            self._note_quick(is_second_run=is_second_run)

    def _note_quick(self, *, is_second_run: bool) -> None:
        self._quick_in_a_row += 1
        if is_second_run or self._quick_in_a_row >= QUICK_IN_A_ROW:
            self._slow_from_bytes = math.inf

    def warn_of_blocked_loop(self) -> None:
        """Logs a warning if a blocking step, in a route to which this one hands messages, runs on the event loop."""
        if self.blocks and self.begins_on_loop(0):
            log.warning(
                'route "%s" hands messages to a blocking step, which holds the event loop and so delays all routes. '
                "The cause is other code of a plugin on that way, which is not marked as blocking. Mark that code",
                self.route.spec.name,
            )

    # The pool

    def choose_clock(self, size: int) -> Callable[[], float]:
        """The clock for a plan on the event loop. Only the processor's clock leaves out pauses, but reading it is a
        system call, which would slow cheap plans."""
        return time.monotonic if self.cost_of(size) < CHEAP_S else time.thread_time

    def without_pause(self, size: int, used_s: float) -> float:
        """Returns the time of a plan without a long pause, which the clock of cheap plans includes."""
        return min(used_s, COSTLY_S) if self.cost_of(size) < CHEAP_S else used_s

    def note_cost(self, size: int, used_s: float) -> None:
        """Updates the moving average of how long a message of this size takes to process.

        A time far above the average counts little, because it may include a pause.
        """
        index = size.bit_length()
        usual_s = self._costs_s[index]
        self._costs_s[index] += (min(used_s, 2 * usual_s + COSTLY_S) - usual_s) / 8
        if self._resting_plans:
            self._resting_plans -= 1

    def cost_of(self, size: int) -> float:
        """The seconds that the plan of such a body usually takes."""
        return self._costs_s[size.bit_length()]

    def can_use_pool(self, size: int) -> bool:
        """Whether the pool may plan a body of this size."""
        return self.fits_pool and size <= MAX_POOLED_BYTES and not self.affinity.is_bound

    def is_worth_pool(self, size: int, count: int = 1) -> bool:
        """Whether the pool would spare the bus time with such a body, in a batch of `count` messages."""
        cost_s = self.cost_of(size)
        return cost_s * count > COSTLY_S and cost_s > TRIVIAL_S and not self._resting_plans and self.can_use_pool(size)

    def note_pooled(self, size: int, used_s: float) -> None:
        """Records the time of a plan that the process pool has made and the bus has used."""
        self.note_cost(size, used_s)
        self._returned = max(self._returned - 1, 0)
        if used_s <= BUDGET_S:
            self._note_quick(is_second_run=False)

    def note_returned(self) -> None:
        """Records that the pool has returned a message without a usable plan. After many of them the route avoids the
        pool for a while, so that it does not plan most messages twice.
        """
        self._returned += 1
        if self._returned >= MAX_RETURNED:
            self._returned = 0
            self._resting_plans = REST_PLANS

    # The parts of a split

    def are_parts_worth_pool(self) -> bool:
        """Whether the next batch of a split's parts should be planned in the process pool. A process reads each part
        again, which must not outweigh its plan.
        """
        if self._resting_plans or self._unmeasured_parts >= MEASURE_AFTER_PARTS:
            return False
        return self.part_cost_s > max(COSTLY_S, self._part_read_s)

    def note_parts(self, count: int, *, read_s: float, plan_s: float) -> None:
        """Records how long the bus has taken to read and to plan a batch of a split's parts."""
        self._part_read_s = read_s / count
        self.part_cost_s = plan_s / count
        self._unmeasured_parts = 0
        self._resting_plans = max(self._resting_plans - count, 0)

    def note_pooled_parts(self, count: int) -> None:
        self._unmeasured_parts += count


def follow_handovers(placements: Mapping[str, Placement], handovers: RouteGraph) -> None:
    """Makes each route's choice between event loop and thread consider the steps of the routes that it hands messages
    to, such as blocking ones.

    Those routes are planned in the same call. Any other following route is planned later.
    """
    steps = [(name, step) for name, placement in placements.items() for step in all_steps(placement.route)]
    blocking = handovers.feeding(name for name, step in steps if step.blocking)
    bound = handovers.feeding(name for name, step in steps if step.needs_loop)
    opaque = handovers.feeding(name for name, step in steps if step.foreign or step.effect.body == "unknown")
    for name, placement in placements.items():
        placement.blocks = name in blocking
        placement.affinity.is_bound = name in bound
        placement.gains_from_threads = name in opaque


def _fits_pool(route: CompiledRoute) -> bool:
    """Whether a route's messages may be planned in the process pool: all steps are pure computation, all recipients are
    targets, and it has no tap and no order.
    """
    if route.taps or has_order(route.spec):
        return False
    has_only_targets = all(to.target is not None for to in all_recipients(route.cases, route.always))
    return has_only_targets and all(map(_only_computes, all_steps(route)))


def _streams_documents(route: CompiledRoute) -> bool:
    """Whether the route's only staged step is a streamed split into self-contained documents, so that another process
    can parse each part alone. Delimited rows are not self-contained, because they take their form from their file.
    """
    if not route.streaming or len(route.stops) != 1:
        return False
    return "delimited" not in route.steps[route.stops[0] - 1].codec_traits


def _only_computes(step: CompiledStep) -> bool:
    """Whether a step is pure computation, and so can run in another process. Third-party code never is, whatever it
    declares: it either blocks or needs the event loop.
    """
    if step.foreign or step.blocking or step.needs_loop or "pure" not in step.spec.traits:
        return False
    return not step.codec_traits or "pure" in step.codec_traits
