"""The connection to a target: opens its adapter and calls it within the target's timeout."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any, Protocol, runtime_checkable

from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.progress import Progress
from esb.engine.routing.request_builders import RequestBuilder
from esb.errors import MaybeSent, Unavailable
from esb.message.delivery_guesses import work_before_sending
from esb.message.guesses import WORK, Listener, Work
from esb.message.message import Delivery
from esb.plugin.deadlines import DEADLINE, POOL_WAITS, Deadlines, PoolWaits
from esb.plugin.members import AdapterMembers
from esb.plugin.stragglers import Stragglers
from esb.plugin.targets import Receipt, Target
from esb.plugin.watchdog import Watchdog


@runtime_checkable
class SelfTimedTarget(Protocol):
    """A trusted target that divides a call into transactions, and applies the timeout to each."""

    def keeps_timeout(self, count: int, /) -> bool:
        """Whether the target applies the timeout itself in a call with `count` deliveries."""

    @property
    def most_deliveries(self) -> int:
        """The number of deliveries that it can write in one transaction now."""

    @property
    def progressed_at(self) -> float:
        """The time of the event loop at which it has last done a step of a call."""

    def wind_down(self, error: Unavailable, /) -> None:
        """Makes a running call raise `error` instead of beginning another transaction."""


class TargetConnection:
    """Opens, calls and closes the adapter of one target."""

    def __init__(
        self,
        spec: TargetSpec,
        open_target: Callable[[], AbstractAsyncContextManager[Target]],
        watchdog: Watchdog,
        stragglers: Stragglers,
        report: Listener,
        requests: RequestBuilder | None = None,
    ) -> None:
        self._requests = requests
        self.target: Target | None = None
        """The adapter; None while it is not open."""
        self.self_timed: SelfTimedTarget | None = None
        """The same adapter, if it can apply the timeout itself."""
        self.was_opened = asyncio.Event()
        """Set after the first try to open the adapter, and for a target that is never opened."""
        self.is_opening = False
        self._timeout = spec.timeout
        self._open_target = open_target
        self._watchdog = watchdog
        self._owner = f"target {spec.name}"
        self.members = AdapterMembers()
        """The optional attributes of the adapter."""
        self._name = f"target.{spec.name}"
        self._stragglers = stragglers
        self.work = Work(report, ("target", spec.name))
        self._is_trusted = spec.component.trusted
        self._is_foreign = not self._is_trusted
        """Whether the adapter runs another author's code, whose calls are watched and whose results are checked."""
        self.pool_waits = PoolWaits()
        self._deadlines = Deadlines(float(spec.timeout))
        self._progress = Progress(float(spec.timeout))
        self._stack = AsyncExitStack()
        if spec.off is not None:
            self.was_opened.set()

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """Sets up the context for the lane's workers, and at the end of the block closes the adapter that `connect` has
        opened.
        """
        WORK.set(self.work)  # the workers of the lane inherit it
        POOL_WAITS.set(self.pool_waits)
        async with self._stack:
            try:
                yield
            finally:
                self.target = None

    async def connect(self) -> None:
        """Opens the adapter. Raises Unavailable when that takes longer than the timeout."""
        opening = self._open_target()
        if not self._is_trusted:
            opening = self._stragglers.hold(self._name, opening)
        self.is_opening = True
        try:
            async with asyncio.timeout(float(self._timeout)):
                if self._requests is not None:
                    await self._requests.open()
                self.target = await self._stack.enter_async_context(opening)
        except TimeoutError as error:
            raise Unavailable(f"not open within {self._timeout}") from error
        finally:
            self.is_opening = False
            self.was_opened.set()
        self.members = AdapterMembers.of(self.target)
        self._is_foreign = self.members.foreign or not self._is_trusted
        target: object = self.target
        self.self_timed = target if not self._is_foreign and isinstance(target, SelfTimedTarget) else None

    async def disconnect(self) -> None:
        """Closes the adapter before the end of `closing`."""
        self.target = None
        await self._stack.aclose()

    def deliver(self, delivery: Delivery, task: asyncio.Task[Any]) -> Awaitable[Receipt | None]:
        """Gives the target one delivery. Raises Unavailable when the target is not open."""
        if self.target is None:
            raise Unavailable("the connection was closed in the meantime")
        adapter_call = self.call(self.target.deliver(delivery), task, (delivery,))
        return self._check_receipt(adapter_call) if self._is_foreign else adapter_call

    async def _check_receipt(self, adapter_call: Awaitable[Receipt | None]) -> Receipt | None:
        receipt = await adapter_call
        if receipt is not None and not isinstance(receipt, Receipt):
            raise TypeError(f"deliver gave {type(receipt).__name__}, not a Receipt or None")
        return receipt

    async def call[T](
        self, adapter_call: Coroutine[Any, Any, T], task: asyncio.Task[Any], deliveries: Collection[Delivery]
    ) -> T:
        """Awaits a call of the adapter in the current `task`, within the target's timeout.

        When the timeout ends the call, raises MaybeSent, or Unavailable if the adapter has sent none of the deliveries.
        """
        if self._requests is not None:
            try:
                await self._requests.record(deliveries)
            except BaseException:
                adapter_call.close()
                raise
        loop = task.get_loop()
        self._progress.begin(loop.time())
        try:
            if self.self_timed is not None and self.self_timed.keeps_timeout(len(deliveries)):
                return await adapter_call
            return await self._call_in_time(adapter_call, task, deliveries)
        finally:
            self._progress.end(loop.time())

    def find_stall(self) -> str:
        """Returns why the target makes no progress, or "" if it does, or has nothing to do."""
        stepped_at = 0.0 if self.self_timed is None else self.self_timed.progressed_at
        now = asyncio.get_running_loop().time()
        return self._progress.find_stall(now, stepped_at=stepped_at, waiting_calls=self.pool_waits.count)

    async def _call_in_time[T](
        self, adapter_call: Coroutine[Any, Any, T], task: asyncio.Task[Any], deliveries: Collection[Delivery]
    ) -> T:
        deadline = self._deadlines.start(task)
        DEADLINE.set(deadline)
        try:
            if not self._is_trusted:
                return await self._call_untrusted(adapter_call, deliveries)
            if self._is_foreign:
                return await self._watchdog.guard_coroutine(self._owner, adapter_call)
            return await adapter_call
        except asyncio.CancelledError as error:
            has_timed_out = deadline.end()
            if has_timed_out:
                raise self._timeout_error(deliveries) from error
            raise
        finally:
            deadline.end()

    def _timeout_error(self, deliveries: Collection[Delivery]) -> Unavailable | MaybeSent:
        if all(delivery.exchange.is_unsent for delivery in deliveries):
            return Unavailable(f"not connected within {self._timeout}, so nothing was sent", code="D414")
        skipped = [delivery.exchange.skipped for delivery in deliveries if delivery.exchange.skipped]
        detail = f"; {skipped[0]}" if skipped else ""
        return MaybeSent(f"no response within {self._timeout}{detail}", code="D451")

    async def _call_untrusted[T](self, adapter_call: Coroutine[Any, Any, T], deliveries: Collection[Delivery]) -> T:
        """Awaits a call that may ignore its cancellation. One that is given up may still send its deliveries."""

        async def guarded() -> T:
            WORK.set(work_before_sending(deliveries))
            return await self._watchdog.guard_coroutine(self._owner, adapter_call)

        def mark_sent() -> None:
            for delivery in deliveries:
                delivery.exchange.is_unsent = False

        return await self._stragglers.run(self._name, guarded(), "deliver", on_give_up=mark_sent)
