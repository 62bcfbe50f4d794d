"""The supervisor of `esb run --workers N`: starts the workers, restarts them when they die, and serves their merged
admin API."""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from esb.admin.api.addresses import page_address
from esb.admin.changes.approvals import PROMOTION_CHECK_S
from esb.admin.changes.file_watcher import watch_files
from esb.admin.endpoints import endpoint_of
from esb.admin.monitoring.status import read_status
from esb.admin.plain_values import to_plain
from esb.admin.store.data_folder import worker_folder
from esb.cli.cli_part import esb_cli
from esb.cli.hangup import stop_at_hangup
from esb.cli.service_manager import ServiceManager
from esb.cli.service_status import report_running
from esb.cli.start_faults import EXIT_INVALID_CONFIG, EXIT_TRY_AGAIN
from esb.clock import wait_for_event
from esb.config.locations import save_last_good
from esb.config.model import Config
from esb.config.tools.describe import describe_inputs
from esb.engine.tasks import watched_tasks
from esb.errors import Busy
from esb.features.workers.start_reports import StartReports
from esb.features.workers.workers_api import WorkersClient, serve_workers_api
from esb.hooks import call_hook
lazy from esb.admin.monitoring.bus_status import BusStatus

log = logging.getLogger("esb")

FIRST_RESTART_S = 0.5
"""The first pause before a dead worker is restarted."""
MAX_RESTART_S = 30.0
STEADY_S = 30.0
"""After so many seconds a worker counts as stable, and its next restart is quick again."""
FIRST_START_FAULTS: Final = {
    EXIT_INVALID_CONFIG: "worker %d ended: its configuration is invalid. All workers are stopped",
    EXIT_TRY_AGAIN: "worker %d cannot read a secret or a file. All workers are stopped",
}
"""The exit codes with which the first start of a worker ends the bus, with the line for the log."""


def worker_config(config: Config, number: int, count: int) -> Config:
    """The configuration of one worker, with its own store and admin socket and shared ports. Number 0 and numbers above
    the count are retired workers: they open no port, and serve the routes that their stores have."""
    folder = worker_folder(config.data_folder, number)
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    data = config.data_folder if number == 0 else folder
    settings = replace(
        config.bus, data=str(data), admin=f"unix:{folder / 'admin.sock'}", admin_key=None, page_url=page_address(config)
    )
    listeners = {name: replace(item, shared=True) for name, item in config.listeners.items()}
    return replace(config, bus=settings, listeners=listeners)


async def _promote_canaries(workers: WorkersClient) -> None:
    """Promotes a canary in all workers or in none, when the bus does that by itself. Runs until cancelled."""
    while True:
        await asyncio.sleep(PROMOTION_CHECK_S)
        await workers.promote()


async def _read_status(workers: WorkersClient) -> BusStatus:
    """The merged status of the workers. Raises Busy when none of them responds."""
    code, response = await workers.request(endpoint_of(read_status), {})
    if code != 200:
        raise Busy(response["title"])
    status: BusStatus = to_plain(response)
    return status


class Supervisor:
    """Runs the workers of one bus. `numbers` include the retired ones; `words` are the arguments that each gets."""

    def __init__(
        self, config: Config, count: int, numbers: Sequence[int], words: Sequence[str], manager: ServiceManager
    ) -> None:
        self._manager = manager
        self._reports = StartReports(manager, numbers)
        self._config = config
        self._count = count
        self._words = words
        self._numbers = numbers
        self._processes: dict[int, asyncio.subprocess.Process] = {}
        self._stopping = asyncio.Event()
        self._reporting: asyncio.Task[None] | None = None
        self._code = 0

    async def run(self) -> int:
        """Runs until SIGTERM; a second one stops at once. Gives the exit code."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        stop_at_hangup(self._stopping, self._stop)
        sockets = {
            str(number): worker_folder(self._config.data_folder, number) / "admin.sock" for number in self._numbers
        }
        workers = WorkersClient(sockets)
        async with AsyncExitStack() as stack:
            address = await stack.enter_async_context(serve_workers_api(self._config, workers))
            await asyncio.to_thread(save_last_good, self._config)
            log.info("bus %s is running with %d workers, admin API at %s", self._config.bus.name, self._count, address)
            log.info("sources: %s", describe_inputs(self._config))
            for part in call_hook(esb_cli):
                await part.announce(self._config)
            log.info("next: esb status")
            tasks = await stack.enter_async_context(watched_tasks())
            if self._config.bus.reload == "watch":
                tasks.start(watch_files(lambda: self._config, workers.reload), "configuration file watcher")
            tasks.start(_promote_canaries(workers), "canary promotion")
            if self._manager.is_listening:
                self._reporting = tasks.start(self._report_start(workers), "service manager")
            await asyncio.gather(*(self._run_worker(number, workers.changing) for number in self._numbers))
        return self._code

    async def _report_start(self, workers: WorkersClient) -> None:
        """Tells the service manager that the bus runs, or ends the bus if no worker has started.

        If some workers run, the others are restarted beside them.
        """
        await self._reports.wait()
        if any(1 <= number <= self._count for number in self._reports.ready):
            await report_running(self._manager, partial(_read_status, workers))
        else:
            log.error("no worker has started. The bus ends, so that its service manager starts it again")
            self._code = EXIT_TRY_AGAIN
            self._stop()

    def _stop(self) -> None:
        is_second = self._stopping.is_set()
        self._stopping.set()
        if self._reporting is not None:
            self._reporting.cancel()
        self._manager.report_stopping()
        for process in self._processes.values():
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGKILL if is_second else signal.SIGTERM)
        if is_second:
            os._exit(1)

    async def _run_process(self, number: int, arguments: Sequence[str]) -> int:
        """Runs the process of a worker once, and returns its exit code."""
        with self._reports.listening(number) as environment:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                "-m",
                "esb.cli",
                *self._words,
                *arguments,
                "--worker",
                f"{number}/{self._count}",
                stdin=asyncio.subprocess.PIPE,
                env=environment,
            )
            self._processes[number] = process
            if self._stopping.is_set():  # the stop came while the process was created
                with suppress(ProcessLookupError):
                    process.terminate()
            return await process.wait()

    async def _run_worker(self, number: int, changing: asyncio.Lock) -> None:
        """Runs one worker, and restarts it whenever it dies."""
        pause = FIRST_RESTART_S
        loop = asyncio.get_running_loop()
        arguments: Sequence[str] = ()
        while not self._stopping.is_set():
            start = loop.time()
            code = await self._run_process(number, arguments)
            if self._stopping.is_set():
                # A worker that was still starting has no signal handler yet.
                self._code = max(self._code, 0 if code in (0, -signal.SIGTERM) else 1)
                return
            if code in FIRST_START_FAULTS and not arguments:
                log.error(FIRST_START_FAULTS[code], number)
                self._code = code
                self._stop()
                return
            # It restarts with the configuration of the other workers, even if the one on disk has changed.
            arguments = ("--again",)
            if loop.time() - start > STEADY_S:
                pause = FIRST_RESTART_S
            log.error("worker %d ended with code %d and is restarted in %.1f s", number, code, pause)
            await wait_for_event(self._stopping, pause)
            async with changing:  # the snapshot is that of the others only when their change has ended
                pause = min(pause * 2, MAX_RESTART_S)
