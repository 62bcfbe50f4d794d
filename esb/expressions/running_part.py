"""The part of an expression that a thread evaluates, so that a guess can name its operator."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final


class _Running(threading.local):
    """An expression never awaits, so the thread is enough. A context variable would cost three times as much."""

    part: Any = None


RUNNING: Final = _Running()
"""Generated code sets `part` to the node around each call that can guess. It is None outside of expressions."""


def run_with_parts(run: Callable[[Any], Any], scope: Any) -> Any:
    """Calls generated code. A line that fails leaves its part set, and a later guess must not get it."""
    outer = RUNNING.part
    try:
        return run(scope)
    finally:
        RUNNING.part = outer
