"""Watches the code of a component: its tasks and sockets, how long it blocks the event loop, and its log. It changes
the whole process, so only the process of a check uses it."""

import asyncio
import contextvars
import logging
import socket
import sys
import threading
import time
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from esb.plugin.process_clock import queued_seconds

NOTABLE_HOLD_S: Final = 0.05
_SIDE: Final[contextvars.ContextVar[str]] = contextvars.ContextVar("side", default="")
"""The owner of the running code: "component", "check" (including the peer), or "" in a thread without this context."""


class Observer(logging.Handler):
    """Records the tasks, sockets, long callbacks and log lines of the component under check."""

    def __init__(self) -> None:
        super().__init__(logging.DEBUG)
        self.holds: list[float] = []
        """The durations of the component's long callbacks, in seconds."""
        self.texts: list[tuple[str, str]] = []
        """The texts that the component has shown, each with its place."""
        self._tasks: WeakSet[asyncio.Task[Any]] = WeakSet()
        self._sockets: WeakSet[socket.socket] = WeakSet()

    def install(self) -> None:
        """Hooks into logging, tasks, sockets and the event loop to watch the component, for the rest of the process."""
        _SIDE.set("check")
        logging.basicConfig(level=logging.DEBUG, handlers=[self], force=True)
        asyncio.get_running_loop().set_task_factory(self._create_task)
        sys.addaudithook(self._audit)
        run = asyncio.Handle._run

        def measured(handle: Any) -> None:
            if handle.get_context().get(_SIDE) != "component":
                return run(handle)
            modules = len(sys.modules)
            begun = _own_seconds()
            run(handle)
            held = _own_seconds() - begun
            if held > NOTABLE_HOLD_S and len(sys.modules) == modules:  # imports happen once
                self.holds.append(held)
            return None

        asyncio.Handle._run = measured  # type: ignore[method-assign,assignment]

    def start[T](self, call: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Runs code of the component. All tasks and sockets that it creates count as its own."""
        context = contextvars.copy_context()
        context.run(_SIDE.set, "component")
        return asyncio.create_task(call, context=context)

    def emit(self, record: logging.LogRecord) -> None:
        if _SIDE.get() != "check":
            self.texts.append(("the log", self.format(record)))

    def show(self, place: str, *texts: object) -> None:
        """Records texts that an operator or a sender would see."""
        self.texts += [(place, str(text)) for text in texts]

    @property
    def is_listening(self) -> bool:
        """Whether the component has a port open."""
        return any(item.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) for item in self._open_sockets())

    @property
    def connections(self) -> int:
        """The number of the component's open sockets."""
        return len(self._open_sockets())

    def leftovers(self) -> list[str]:
        """The tasks and sockets of the component that are still open."""
        tasks = [f"task {getattr(task.get_coro(), '__qualname__', '')}" for task in self._tasks if not task.done()]
        return tasks + [_describe_socket(item) for item in self._open_sockets()]

    def forget_leftovers(self) -> None:
        """Forgets the tasks and sockets that the component has left open, so that a leak is reported only once."""
        self._tasks.clear()
        self._sockets.clear()

    def _open_sockets(self) -> list[socket.socket]:
        return [item for item in self._sockets if item.fileno() != -1]

    def _create_task(self, loop: asyncio.AbstractEventLoop, call: Any, /, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(call, loop=loop, **options)
        if _SIDE.get() == "component":
            self._tasks.add(task)
        return task

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.__new__" and _SIDE.get() == "component" and isinstance(arguments[0], socket.socket):
            self._sockets.add(arguments[0])


def _describe_socket(item: socket.socket) -> str:
    for relation, read_address in (("to", item.getpeername), ("at", item.getsockname)):
        with suppress(OSError):
            address = read_address()
            return (
                f"a socket {relation} {f'{address[0]}:{address[1]}' if isinstance(address, tuple) else repr(address)}"
            )
    return "a socket"


def _own_seconds() -> float:
    """A clock that stands still while this thread waits for a processor."""
    with suppress(OSError):
        for _ in range(3):
            waited = _waited_seconds()
            now = time.monotonic()
            if waited == _waited_seconds():
                return now - waited
        return time.monotonic() - _waited_seconds()
    return time.monotonic()


def _waited_seconds() -> float:
    return queued_seconds(Path("/proc/thread-self/schedstat").read_bytes())


def count_resources() -> tuple[int, int]:
    """The numbers of open files and threads of this process, without the threads of the default pool, which stay."""
    pool = sum(thread.name.startswith("asyncio_") for thread in threading.enumerate())
    return len(list(Path("/dev/fd").iterdir())), threading.active_count() - pool
