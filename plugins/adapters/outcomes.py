"""Work on several items gives a result or an error for each. A caller that waits for one item raises its error."""

from __future__ import annotations

from typing import TypeVar

T = TypeVar("T")


def result_or_raise(outcome: T | BaseException) -> T:
    """Returns a result, and raises an error."""
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome
