"""The purpose for which steps run. Each effect of planning, such as a count or a line in the log, asks it."""

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.specs.components import Place
from esb.config.tables.database_lookup import QueryResult, SavedResult
from esb.engine.routing.guesses.doubts import Doubt
from esb.message.guesses import call_with, hide_guess, noting_guesses
from esb.message.message import Message


class MissedRow(Struct, frozen=True):
    """A search in a lookup, a decision table or a route's cases that has found no row."""

    section: Place
    """The section of its table."""
    values: Mapping[str, Any]
    """The values that were looked for, by column. For the cases of a route they are the variables of expressions."""


class Purpose(Struct, frozen=True, kw_only=True):
    """Says why steps run, and so which side effects they may have, such as logging and counting.

    The defaults are those of a real message that passes its steps for the first time.
    """

    counts: bool = True
    """The message adds to statistics, such as the uses of a table's rows."""
    logs: bool = True
    """Steps write their lines to the log."""
    logs_faults: bool = True
    """All other lines are written, such as the traceback of a plugin."""
    is_repeat: bool = False
    """The message has passed these steps before, so a step that only logs is left out."""
    is_restore: bool = False
    """The steps rebuild a stored message, whose first result may have been used already."""
    preview_rows: dict[SavedResult, QueryResult | None] | None = None
    """The rows that each SQL lookup had at its first use in a preview. A refresh does not replace them."""
    is_preview: bool = False
    """The result is only shown or compared. A replay plans like a dry run but sends its result, so it is no preview."""
    shows_hidden: bool = False
    """The message is explained to a person who may see its hidden values."""
    missed_rows: list[MissedRow] | None = None
    """Collects the rows that a dry run misses."""
    passed_steps: list[tuple[Place, Message]] | None = None
    """Collects the place and the input of each step that runs in any route, while two configurations are compared."""
    tried_doubt: Doubt | None = None
    """The doubt whose rows are left out or repeated in this plan."""
    row_times: int = 0
    """The read of that doubt gives its rows so many times, to find out whether they change the result."""


PURPOSE: Final[ContextVar[Purpose]] = ContextVar("purpose", default=Purpose())  # noqa: B039

logging.getLogger("esb.steps").addFilter(lambda record: PURPOSE.get().logs)


@contextmanager
def planning_with(**changes: Any) -> Iterator[None]:
    """Overrides fields of the current `Purpose` within the block, and so which side effects steps have, such as logging
    and counting. The block must not await or start tasks, since they may plan real messages.
    """
    token = PURPOSE.set(replace(PURPOSE.get(), **changes))
    try:
        yield
    finally:
        PURPOSE.reset(token)


@contextmanager
def with_same_rows() -> Iterator[None]:
    """Gives all plans within the block the same rows from each SQL lookup, so that they can be compared."""
    outer = PURPOSE.get().preview_rows
    with planning_with(preview_rows={} if outer is None else outer):
        yield


@contextmanager
def previewing() -> Iterator[None]:
    """Makes planning within the block a preview, which logs, counts and reports nothing. The block must not await or
    start tasks. All its plans get the same rows from SQL lookups.
    """
    with planning_with(is_preview=True, counts=False, logs=False), with_same_rows(), noting_guesses(hide_guess):
        yield


def call_as_repeat[T](call: Callable[..., T], *arguments: Any) -> T:
    """Calls a function that runs steps for the second time, with their logging and counting turned off."""
    purpose = replace(PURPOSE.get(), is_repeat=True, counts=False, logs=False)
    return call_with(PURPOSE, purpose, call, *arguments)


def is_live_record(record: logging.LogRecord) -> bool:
    """Whether a log record comes from live processing. A comparison logs nothing."""
    return PURPOSE.get().logs_faults
