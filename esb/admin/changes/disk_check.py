"""Tells commands the errors of the configuration on disk, so that they need not load it.

Changed files are loaded once, by a process of its own: their plugins must not run in the bus before they are applied.
"""

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from esb.admin.changes.plan_main import PlanJob
from esb.admin.changes.plan_process import run_plan_job
from esb.clock import cancel_and_wait
from esb.config.file_paths import LAST_GOOD_FOLDER
from esb.config.head import equals_snapshot, read_file_versions
from esb.errors import Busy

RESPONSE_WAIT_S: Final = 0.5
"""How long a request waits for a check. The command asks again."""
ERRORS_LIFETIME_S: Final = 60.0
"""Errors are checked again after this time: their cause may be outside of the files, such as the sample of a test."""


class DiskCheck:
    """Checks the configuration on disk for commands, and caches the last result for each environment."""

    def __init__(self, file: Path, data: Path) -> None:
        self._file = file.absolute()
        self._snapshot = data / LAST_GOOD_FOLDER
        self._checks: dict[str, tuple[object, asyncio.Task[list[str] | None]]] = {}
        self._failed_at: dict[str, float] = {}

    async def serve(self, request: web.Request) -> web.Response:
        """Responds with the lines in `errors`, whose paths begin with `folder`, or with `is_checking`. `errors` is
        null when this bus cannot tell, so that the command loads the files itself."""
        environment = request.query.get("environment", "")
        state = await asyncio.to_thread(self._read_state, Path(request.query.get("file", "")), environment)
        if state is None:
            return web.json_response({"errors": None})
        checked, check = self._checks.get(environment, (None, None))
        is_outdated = time.monotonic() - self._failed_at.get(environment, float("inf")) >= ERRORS_LIFETIME_S
        if check is None or checked != state or is_outdated:
            if check is not None and not check.done():  # one process at a time, however often the files are saved
                await asyncio.wait([check], timeout=RESPONSE_WAIT_S)
                return web.json_response({"is_checking": True})
            self._failed_at.pop(environment, None)
            check = asyncio.create_task(self._find_errors(environment))
            self._checks[environment] = state, check
        await asyncio.wait([check], timeout=RESPONSE_WAIT_S)
        if not check.done():
            return web.json_response({"is_checking": True})
        return web.json_response({"errors": check.result(), "folder": str(self._file).removesuffix(self._file.name)})

    async def close(self) -> None:
        """Ends the checks that still run."""
        await cancel_and_wait(*(check for _, check in self._checks.values()))

    def _read_state(self, file: Path, environment: str) -> object:
        """The versions of the files; None when `file` is not the main file of this bus, or it has no snapshot yet."""
        with suppress(OSError, ValueError):
            if file.name == self._file.name and file.parent.samefile(self._file.parent) and self._snapshot.is_dir():
                return read_file_versions(self._file, environment)
        return None

    async def _find_errors(self, environment: str) -> list[str] | None:
        if await asyncio.to_thread(equals_snapshot, self._file, environment, self._snapshot):
            return []
        try:
            output, _ = await run_plan_job(PlanJob(str(self._file), environment=environment))
        except Busy, OSError:
            return None
        errors: list[str] | None = msgspec.json.decode(output)["errors"] if output else None
        if errors:
            self._failed_at[environment] = time.monotonic()
        return errors
