"""Compares the totals that a file states with those of its rows."""

from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from esb import DecodeError, Headers, Message


def message_for_totals(about: Mapping[str, Any], codec: Any) -> Message:
    """Builds the empty message on which the expression of a file's control total is evaluated.

    It has only the source fields of the read.
    """
    return Message(uid="", route="", accepted_at=0.0, body={}, raw=b"", headers=Headers(), source=about, codec=codec)


def check_total(name: str, expected: Any, actual: int | Decimal, place: str, hint: str = "") -> None:
    """Raises DecodeError if the total that a file states differs from the actual total of its rows."""
    if isinstance(expected, bool) or expected != actual:
        message = f"control total: {name}: expected {expected}, found {actual}{hint}"
        raise DecodeError(message, code="M291", place=place)
