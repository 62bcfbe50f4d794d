"""The line about a running bus that `systemctl status` shows."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from esb.admin.monitoring.shown_problems import with_all_problems
from esb.cli.service_manager import ServiceManager
from esb.errors import counted, join_first
lazy from esb.admin.monitoring.bus_status import BusStatus

log = logging.getLogger("esb")

type ReadStatus = Callable[[], Awaitable[BusStatus]]

FIRST_LINE_WAIT_S: Final = 2.0
"""The longest time for which the start waits for its line. Another node may be slow to respond."""
MIN_PAUSE_S: Final = 5.0
MAX_PAUSE_S: Final = 60.0
PAUSE_FACTOR: Final = 100
"""The pause between two lines as a multiple of the time that a status takes, so that a large bus is not kept busy."""
NAMED_ROUTES: Final = 5
UNKNOWN_LINE: Final = "running, but the number of problems is unknown: esb status"


def format_status_line(status: BusStatus) -> str:
    """Names the routes, and counts the problems as `esb status` does."""
    names = [route["name"] for route in status["routes"]]
    routes = counted(len(names), "route") + (f" ({join_first(names, NAMED_ROUTES)})" if names else "")
    count = len(with_all_problems(status)["all_problems"])
    return f"{routes}, {counted(count, 'problem')}{': esb status' if count else ''}"


async def report_running(manager: ServiceManager, read_status: ReadStatus) -> None:
    """Reports that the bus is ready, and then keeps its line up to date. Runs until cancelled."""
    manager.report_ready(await _read_line(read_status, FIRST_LINE_WAIT_S))
    loop = asyncio.get_running_loop()
    duration_s = 0.0
    while True:
        await asyncio.sleep(min(max(MIN_PAUSE_S, duration_s * PAUSE_FACTOR), MAX_PAUSE_S))
        begin = loop.time()
        manager.report_status(await _read_line(read_status, MAX_PAUSE_S))
        duration_s = loop.time() - begin


async def _read_line(read_status: ReadStatus, timeout_s: float) -> str:
    try:
        async with asyncio.timeout(timeout_s):
            return format_status_line(await read_status())
    except Exception:  # no fault of the status may end the bus, and `esb status` names it
        log.debug("the status for the service manager cannot be read", exc_info=True)
        return UNKNOWN_LINE
