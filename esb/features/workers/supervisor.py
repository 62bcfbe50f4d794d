"""The supervisor of `esb run --workers N`: starts the workers, restarts them when they die, and serves their merged
admin API."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress

from msgspec.structs import replace

from esb.admin.api.addresses import page_address
from esb.admin.changes.file_watcher import watch_files
from esb.admin.store.data_folder import worker_folder
from esb.cli.cli_part import esb_cli
from esb.cli.hangup import stop_at_hangup
from esb.clock import wait_for_event
from esb.config.locations import save_last_good
from esb.config.model import Config
from esb.config.tools.describe import describe_inputs
from esb.engine.tasks import watched_tasks
from esb.features.canary.promotion import PROMOTION_CHECK_S
from esb.features.workers.workers_api import WorkersClient, serve_workers_api
from esb.hooks import call_hook

log = logging.getLogger("esb")

FIRST_RESTART_S = 0.5
"""The first pause before a dead worker is restarted."""
MAX_RESTART_S = 30.0
STEADY_S = 30.0
"""After so many seconds a worker counts as stable, and its next restart is quick again."""
EXIT_INVALID_CONFIG = 2
"""The exit code of a worker with an invalid configuration. A worker that has never run is then not restarted."""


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


class Supervisor:
    """Runs the workers of one bus. `numbers` include the retired ones; `words` are the arguments that each gets."""

    def __init__(self, config: Config, count: int, numbers: Sequence[int], words: Sequence[str]) -> None:
        self._config = config
        self._count = count
        self._words = words
        self._numbers = numbers
        self._processes: dict[int, asyncio.subprocess.Process] = {}
        self._stopping = asyncio.Event()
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
            await asyncio.gather(*(self._run_worker(number, workers.changing) for number in self._numbers))
        return self._code

    def _stop(self) -> None:
        is_second = self._stopping.is_set()
        self._stopping.set()
        for process in self._processes.values():
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGKILL if is_second else signal.SIGTERM)
        if is_second:
            os._exit(1)

    async def _run_worker(self, number: int, changing: asyncio.Lock) -> None:
        """Runs one worker, and restarts it whenever it dies."""
        pause = FIRST_RESTART_S
        loop = asyncio.get_running_loop()
        arguments: Sequence[str] = ()
        while not self._stopping.is_set():
            start = loop.time()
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
            )
            self._processes[number] = process
            code = await process.wait()
            if self._stopping.is_set():
                # A worker that was still starting has no signal handler yet.
                self._code = max(self._code, 0 if code in (0, -signal.SIGTERM) else 1)
                return
            if code == EXIT_INVALID_CONFIG and not arguments:
                log.error("worker %d ended: its configuration is invalid; all workers are stopped", number)
                self._code = EXIT_INVALID_CONFIG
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
