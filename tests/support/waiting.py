"""Waits of tests. A test waits for a condition, never for a number of seconds."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

Condition = Callable[[], Any]
TIMEOUT_S = 90.0
# An entry or a file that a condition reads may not be there yet.
_NOT_YET = (LookupError, FileNotFoundError)


async def until(condition: Condition, what: str = "", *, seconds: float = TIMEOUT_S, pause: float | None = None) -> Any:
    """Polls a plain or async condition and returns its first true value.

    Fails after `seconds` with `what` and the text of the condition. By default the pause grows from 2 to 20 ms.
    """
    start = time.monotonic()
    while True:
        waited = time.monotonic() - start
        try:
            value = condition()
            if inspect.iscoroutine(value):
                value = await value
        except _NOT_YET:
            if waited > seconds:
                raise
            value = None
        if value:
            return value
        assert waited <= seconds, _describe_timeout(condition, what, seconds)
        await asyncio.sleep(min(max(waited / 10, 0.002), 0.02) if pause is None else pause)


def block_until(condition: Condition, what: str = "", *, seconds: float = TIMEOUT_S, pause: float = 0.05) -> Any:
    """Polls like `until`, but blocks the thread."""
    start = time.monotonic()
    while True:
        waited = time.monotonic() - start
        try:
            value = condition()
        except _NOT_YET:
            if waited > seconds:
                raise
            value = None
        if value:
            return value
        assert waited <= seconds, _describe_timeout(condition, what, seconds)
        time.sleep(pause)


def _describe_timeout(condition: Condition, what: str, seconds: float) -> str:
    try:
        text = inspect.getsource(condition).strip()
    except (OSError, TypeError):
        text = repr(condition)
    return f"not within {seconds:g} s: {what}\n{text}"
