"""Keeps third-party code on the event loop, unless it is marked as blocking.

Such unmarked code may use an object that belongs to one thread, such as a connection of sqlite3. `require_loop` is
called whenever it is opened or called, so the bus needs no list of the routes that use it.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import update_wrapper
from typing import Any, Final


class GivenUp(BaseException):
    """Aborts the processing of a message, so that it begins again in another thread.

    It is no Exception, so that no step takes it for a fault of its message.
    """


class LoopAffinity:
    """Records whether a step or a route has third-party code that is not marked as blocking, and so needs the event
    loop.

    If it `is_bound`, its small bodies stay on the event loop.
    """

    __slots__ = ("is_bound",)

    def __init__(self) -> None:
        self.is_bound = False


AFFINITY: Final[ContextVar[LoopAffinity | None]] = ContextVar("affinity", default=None)
"""The affinity of the step that is being opened, or of the route whose small body is being planned."""
_IS_MOVED: Final = ContextVar("is_moved", default=False)


def require_loop() -> None:
    """Binds the current step or route to the event loop, because third-party code without `blocking` is about to run.

    Raises GivenUp if the planning was moved into a thread.
    """
    if (affinity := AFFINITY.get()) is not None:
        affinity.is_bound = True
        if _IS_MOVED.get():
            raise GivenUp


class WrappedFunction:
    """A wrapper that passes a function and its arguments to the interceptor `call`, and keeps its attributes."""

    def __init__(self, function: Callable[..., Any], call: Callable[..., Any]) -> None:
        self._function = function
        self._call = call
        update_wrapper(self, function, updated=())

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._call(self._function, *arguments, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._function, name)


def loop_bound(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a third-party function so that it is kept on the event loop: `require_loop` runs before each call."""
    return WrappedFunction(function, _call_on_loop)


def _call_on_loop[R](function: Callable[..., R], /, *arguments: Any, **options: Any) -> R:
    require_loop()
    return function(*arguments, **options)


@contextmanager
def noting_affinity() -> Iterator[LoopAffinity]:
    """Detects whether the code in the block needs the event loop.

    Yields a LoopAffinity that is bound when the block has opened or called third-party code without `blocking`.
    """
    affinity = LoopAffinity()
    token = AFFINITY.set(affinity)
    try:
        yield affinity
    finally:
        AFFINITY.reset(token)


def run_moved[R](affinity: LoopAffinity, plan: Callable[[], R]) -> R:
    """Runs the steps (`plan`) for a small message that was moved from the event loop into this thread.

    The thread must have its own copy of the context. Raises GivenUp before third-party code without `blocking` would
    run.
    """
    AFFINITY.set(affinity)
    _IS_MOVED.set(True)
    return plan()
