"""The common part of all checks: configures, opens, cancels and closes a component under observation."""

import asyncio
import gc
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final

from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.engine.routing.component_services import BusServices, StoreAccess
from esb.errors import ConfigError, EsbError, describe, failing_line
from esb.plugin.blocking_adapter import open_component
from esb.plugin.component import Component
from esb.plugin.registry import Registry
from esb.plugin.renamed_members import RenamedMember
from esb.plugin.renames import describe_fault
from esb.plugin.samples import Sample
from esb.plugin.validation import check_opened
from esb.testing.plugin_checks.examples import Example
from esb.testing.plugin_checks.findings import NotTried, Report, Request, Stuck, Violation
from esb.testing.plugin_checks.observer import Observer, count_resources
from esb.testing.plugin_checks.waiting import END_S, QUIET_S, WORK_S, SkippingClock, wait_until

OPENS: Final = "it opens and closes"
ENDS: Final = "it ends when it is cancelled"
LOGIN: Final = "a refused login is Unauthorized"
LEAKS: Final = "opening and closing twice leaks nothing"
NO_SERVER: Final = "its peer has no server that the check can stop"
NO_LOGIN: Final = "its sample names no login that the peer verifies"
WRONG_SECRET: Final = "wrong-secret-4Kp9"


class NotOpened(NotTried):
    """Raised when a component cannot be checked, because its `open` has raised an error that the bus expects."""


class ComponentTrial:
    """The state of `esb plugin check` for one component: configures, opens and closes it, and watches for leaks.

    `secrets` are the values that it has read. `closings` counts how often it was closed, and `resources` is the count
    of files and threads after the first time.
    """

    def __init__(self, component: Component[Any], registry: Registry, request: Request, report: Report) -> None:
        self.component = component
        self.sample = component.sample or Sample(body=b"{}")
        self.registry = registry
        self.request = request
        self.report = report
        self.observer = Observer()
        self.secrets: set[str] = set()
        self.closings = 0
        self.resources: tuple[int, int] | None = None
        self._has_leaked = False

    @staticmethod
    def new_folder() -> Path:
        """An empty folder, which is removed with the temporary files of the process."""
        return Path(tempfile.mkdtemp())

    def body(self, number: int) -> bytes:
        """Returns the body for the message with this number, from 0. The two bodies of the sample alternate."""
        return self.sample.body if number % 2 == 0 else self.sample.other or self.sample.body

    def fault(self, error: BaseException) -> str:
        """Describes an error of the plugin's code, with the line in its file."""
        line = failing_line(self.request.path and str(Path(self.request.path).resolve()), error)
        return f"{describe_fault(error)}{line}"

    def configure(
        self,
        folder: Path,
        options: Mapping[str, Any] | None = None,
        sections: Mapping[str, Any] = {},
        store: StoreAccess | None = None,
    ) -> BusServices:
        """Loads the component's example configuration, with the `options` that lead to its simulated peer, and returns
        the services for it.
        """
        example = Example(self.component).change(self.sample.options).change(options or {}, sections)
        is_real = bool(self.request.server) or (self.request.connect and options is None)
        try:
            config = example.load(folder, self.registry, own_secrets=is_real)
        except ConfigError as error:
            raise Stuck(describe(error), "the options of its sample are accepted") from error
        services = BusServices(config, self.registry, SkippingClock(), store=store)
        services.open_auths()
        return services

    def require_login(self) -> None:
        """Raises NotTried unless the peer verifies a login."""
        if not self.sample.login:
            raise NotTried(NO_LOGIN)

    def spoil_login(self, folder: Path) -> None:
        """Gives the secret of the login a value that the peer refuses."""
        (folder / "secrets").mkdir(exist_ok=True)
        (folder / "secrets" / self.sample.login).write_text(WRONG_SECRET)

    def spec(self, config: Config) -> Any:
        """Returns the first source, target or step of the configuration that uses the component under check."""
        routes = config.routes.values()
        specs: list[ComponentSpec] = [*config.targets.values(), *(s for r in routes for s in (*r.sources, *r.do))]
        wanted = (self.component.kind, self.component.name)
        return next(spec for spec in specs if (spec.component.kind, spec.component.name) == wanted)

    def open(self, services: BusServices) -> AbstractAsyncContextManager[Any]:
        """Opens the component as the bus does."""
        spec = self.spec(services.config)
        context = services.context(spec, f"target.{spec.name}" if self.component.kind == "target" else "route.check")
        if self.component.kind == "step":
            return self.component.open(spec.options, context)
        return open_component(self.component, spec.options, context)

    @asynccontextmanager
    async def peer[T](self, start: Callable[[], AbstractAsyncContextManager[T]]) -> AsyncIterator[T]:
        """Runs the peer, the simulated other system that the component's sample provides, for the duration of the
        block.
        """
        async with AsyncExitStack() as stack:
            try:
                started = await stack.enter_async_context(start())
            except (ImportError, FileNotFoundError) as error:
                raise NotTried(f"the peer of its sample needs more: {describe(error)}") from error
            except Exception as error:
                raise Stuck(self.fault(error), "the peer of its sample starts") from error
            yield started

    @asynccontextmanager
    async def opened(self, services: BusServices) -> AsyncIterator[Any]:
        """Opens the component under check for the block, and yields it.

        Raises NotOpened when it cannot be opened here.
        """
        found: list[Any] = []
        closing = asyncio.Event()

        async def hold() -> None:
            async with self.open(services) as component:
                check_opened(self.component, component)
                found.append(component)
                await closing.wait()

        async with self.running(services, hold(), closing.set) as task:
            if not await wait_until(lambda: found or task.done(), WORK_S):
                raise Stuck(f"it is not open after {WORK_S:g} s", OPENS)
            if not found:
                error = task.exception()
                if isinstance(error, RenamedMember):
                    raise Stuck(describe(error), OPENS) from error
                if isinstance(error, (EsbError, OSError)):
                    self.observer.show("an error", error)
                    raise NotOpened(f"it was not opened: {describe(error)}") from error
                raise Stuck(self.fault(error or RuntimeError()), OPENS)
            yield found[0]
        if error := task.exception():
            raise Violation(self.fault(error), OPENS)

    @asynccontextmanager
    async def running(
        self, services: BusServices, call: Coroutine[Any, Any, None], stop: Callable[[], object] | None = None
    ) -> AsyncIterator[asyncio.Task[None]]:
        """Runs the coroutine `call`, which opens the component under check, in a task for the duration of the block.

        Afterwards it is ended by `stop`, or cancelled, and must leave nothing open.
        """

        async def run() -> None:
            async with services:
                await call

        task = self.observer.start(run())
        try:
            yield task
        except Stuck:
            raise
        except Violation, NotTried:
            await self._close(services, task, stop)
            raise
        await self._close(services, task, stop)

    async def cancel(self, task: asyncio.Task[Any]) -> None:
        """Cancels code of the component, and waits for its end."""
        task.cancel()
        if self.component.blocking and self.component.kind == "target" and not await wait_until(task.done, QUIET_S):
            task.cancel()  # nothing can end a blocking wait for the peer, so the bus gives such a delivery up
        if not await wait_until(task.done, END_S):
            hint = ". Give its calls a timeout, and test context.stopping" if self.component.blocking else ""
            raise Stuck(f"it still runs {END_S:g} s after it was cancelled{hint}", ENDS)

    async def _close(self, services: BusServices, task: asyncio.Task[None], stop: Callable[[], object] | None) -> None:
        self.secrets |= services.secrets.known_values()
        if stop is None:
            await self.cancel(task)
        else:
            stop()
            if not await wait_until(task.done, 2 * END_S):
                raise Stuck(f"it is not closed after {2 * END_S:g} s", OPENS)
        self.closings += 1
        if not self._has_leaked and not await self.becomes(lambda: not self.observer.leftovers()):
            self._has_leaked = True
            leftovers = ", ".join(self.observer.leftovers()[:5])
            self.report.record(LEAKS, False, f'open after closing: {leftovers} (in the rule "{self.report.current}")')
        self.observer.forget_leftovers()

    async def becomes(self, is_clean: Callable[[], bool]) -> bool:
        """Waits for `is_clean`: whether resources are released in time, if need be by the garbage collector."""
        if await wait_until(is_clean, QUIET_S):
            return True
        gc.collect()
        return await wait_until(is_clean, END_S)

    async def mark_resources(self) -> None:
        """Records the numbers of open files and threads as the baseline for finding leaks.

        They are counted after the component's first use, which may open some for the life of the process.
        """
        await asyncio.sleep(0.02)
        self.resources = count_resources()
