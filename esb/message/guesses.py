"""Passes on what esb has assumed for a message: to an explanation, or to the notices of the running bus."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, Literal, Protocol, TypeVar

from msgspec import Struct

T = TypeVar("T")


class Guess(Struct, frozen=True):
    """One guess: the `meaning` that was taken, and the `remedy` that ends it. `place` is a text or a path of the
    configuration; "" stands for the running expression, step, target or source. No part has a value of the message.

    A running bus reports a guess with `is_notice`: as a problem, unless it `is_information`. A result of format 1 has
    the name of its `difference`. `lacks` is the missing field that a notice is about; `is_over` ends it."""

    meaning: str
    remedy: str
    place: str = ""
    is_notice: bool = False
    difference: str = ""
    is_information: bool | Literal["if filtered"] = False
    lacks: str = ""
    is_over: bool = False


Listener = Callable[[Guess], None]


class NameWatch(Protocol):
    """Knows the names that a route reads (esb.engine.routing.absence_watch.AbsenceWatch)."""

    def names_only(self, name: str, other: str, *, is_removed: bool) -> bool: ...

    def note_missing(self, scope: Any, name: str, compared: str) -> None: ...


class Work(Struct, frozen=True):
    """The code that runs for a bus: the `place` of its step, target or source, and its message, as far as there is one.
    `report` takes the notices of that bus. `find_uid` stands for `uid` in the work on many rows."""

    report: Listener
    place: tuple[str | int, ...] = ()
    route: str = ""
    uid: str = ""
    watch: NameWatch | None = None
    find_uid: Callable[[], str] = str


def ignore_guess(guess: Guess) -> None:
    """The listener for code whose result decides nothing."""


WORK: Final[ContextVar[Work]] = ContextVar("work", default=Work(ignore_guess))  # noqa: B039
LISTENER: Final[ContextVar[Listener | None]] = ContextVar("guess_listener", default=None)
"""Takes all guesses in place of the running bus."""


def note_guess(
    meaning: str,
    remedy: str,
    place: str = "",
    *,
    is_notice: bool = False,
    is_information: bool | Literal["if filtered"] = False,
) -> None:
    """Tells `esb explain` what esb has assumed, and how to say what is meant. A running bus reports it too, once for
    each line: with `is_notice` as a problem, for a result that is probably wrong, and with `is_information` as
    information. `"if filtered"` is for a doubtful row, which is a problem only in a route that uses all rows. In an
    expression, `FIELD` in `remedy` stands for each operand that is a field."""
    is_notice = is_notice or bool(is_information)
    if (listener := LISTENER.get()) is not None or is_notice:
        (listener or WORK.get().report)(Guess(meaning, remedy, place, is_notice, "", is_information))


def is_noting_guesses() -> bool:
    """Whether guesses that are no notices are recorded, so that the work of finding one can be spared."""
    return LISTENER.get() not in (None, ignore_guess)


def call_with(variable: ContextVar[Any], value: Any, call: Callable[..., T], *arguments: Any) -> T:
    """Calls a function while a variable has this value. A context manager would take five times as long."""
    token = variable.set(value)
    try:
        return call(*arguments)
    finally:
        variable.reset(token)


def without_guesses(call: Callable[..., T], *arguments: Any) -> T:
    """Calls a function whose result decides nothing, such as a rule of the other format."""
    return call_with(LISTENER, ignore_guess, call, *arguments)


@contextmanager
def noting_guesses(listener: Listener) -> Iterator[None]:
    """Calls `listener` for each guess in this block, at the moment when it is made. The running bus gets none."""
    token = LISTENER.set(listener)
    try:
        yield
    finally:
        LISTENER.reset(token)
