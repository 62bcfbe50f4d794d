"""Stops a running bus in an orderly way when it gets SIGHUP."""

import asyncio
import logging
import signal
from collections.abc import Callable

log = logging.getLogger("esb")


def stop_at_hangup(stopping: asyncio.Event, stop: Callable[[], None] | None) -> None:
    """Lets SIGHUP begin an orderly stop, unless `nohup` has turned it off. A terminal that closes may send it twice,
    and to each worker. So it never counts as a second stop. A worker has no `stop`: it waits for its supervisor."""

    def handle() -> None:
        if stop is not None and not stopping.is_set():
            log.warning("SIGHUP stops the bus. To load a changed configuration, use esb apply")
            stop()

    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, handle)
