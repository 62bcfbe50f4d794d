"""The process in which texts are tried. A slow expression or a large sample must not hold up the bus."""

import asyncio
import sys
from contextlib import suppress
from functools import cached_property
from typing import Final

from esb.errors import EsbError
from esb.plugin.child_process import LENGTH_BYTES, frame
from esb.plugin.process_clock import ProcessClock

TIMEOUT_S: Final = 60.0
_CHECK_S: Final = 1.0
IDLE_S: Final = 600.0
"""The process ends after this time without a job."""


class TrialStopped(EsbError):
    """The trial process has timed out or ended without a result."""

    code = "C400"
    admin_status = 400


class TrialProcess:
    """The child process that tries the editor's texts, one job at a time.

    It starts with the first job, and again after it was stopped.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._process: asyncio.subprocess.Process | None = None
        self._idle: asyncio.TimerHandle | None = None

    @cached_property
    def second(self) -> TrialProcess:
        """A second child process, for long jobs that must not delay the editor's result after an edit."""
        return TrialProcess()

    async def run(self, job: bytes) -> bytes:
        """Sends an encoded job to the process, and returns its encoded result. Raises TrialStopped."""
        async with self._lock:
            if self._idle is not None:
                self._idle.cancel()
            try:
                async with asyncio.timeout(TIMEOUT_S) as limit:
                    extending = asyncio.create_task(self._extend(limit))
                    try:
                        return await self._exchange(job)
                    finally:
                        extending.cancel()
            except TimeoutError:
                await self._stop()
                raise TrialStopped(f"the sample took more than {TIMEOUT_S:.0f} s, and was stopped") from None
            except asyncio.IncompleteReadError, OSError:
                await self._stop()
                raise TrialStopped("the process that tries the sample has ended unexpectedly. See the log") from None
            except asyncio.CancelledError:  # the next job would get the result of this one
                await self._stop()
                raise

    async def _extend(self, limit: asyncio.Timeout) -> None:
        """Keeps extending the timeout by the time that the process spends waiting for a processor."""
        await asyncio.sleep(_CHECK_S)
        clock = ProcessClock(self._process.pid if self._process else 0)
        while True:
            await asyncio.sleep(_CHECK_S)
            if not limit.expired():
                limit.reschedule((limit.when() or 0.0) + _CHECK_S * (1 - clock.share()))

    async def _exchange(self, job: bytes) -> bytes:
        process = self._process
        if process is None or process.returncode is not None or process.stdin is None or process.stdin.is_closing():
            await self._stop()
            process = self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                "-m",
                "esb.features.workbench.trial",
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
            )
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(frame(job))
        await process.stdin.drain()
        result = await process.stdout.readexactly(int.from_bytes(await process.stdout.readexactly(LENGTH_BYTES)))
        self._idle = asyncio.get_running_loop().call_later(IDLE_S, process.stdin.close)
        return result

    async def close(self) -> None:
        """Ends both child processes: this one, and the `second` one for long jobs."""
        await self._stop()
        await self.second._stop()

    async def _stop(self) -> None:
        process, self._process = self._process, None
        if self._idle is not None:
            self._idle.cancel()
        if process is not None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
