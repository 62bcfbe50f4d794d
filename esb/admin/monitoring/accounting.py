"""The endpoint that checks the accounting."""

from __future__ import annotations

from typing import TypedDict

from esb.admin.api.merge_rules import (
    Identity,
)
from esb.admin.control_bus import ControlBus
from esb.admin.request_types import NoParameters
from esb.engine.store.outbox import accounting


class BookJson(TypedDict):
    book: Identity[str]
    name: Identity[str]
    came: int
    closed: int
    left: int
    entries: dict[str, int]


class Accounting(TypedDict):
    balanced: bool
    differences: list[str]
    books: list[BookJson]


async def check_accounting(control: ControlBus, request: NoParameters) -> Accounting:
    """The accounting check: every figure is counted again."""
    books = await control.query(accounting.check_accounting_now)
    return {
        "balanced": books.balanced,
        "differences": list(books.differences),
        "books": [
            {
                "book": item.book, "name": item.name, "came": item.came, "closed": item.closed, "left": item.left,
                "entries": dict(item.entries),
            }
            for item in books.sums
        ],
    }  # fmt: skip
