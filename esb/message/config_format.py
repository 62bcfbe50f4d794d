"""The formats of `routes.toml` (`esb = 1`, `esb = 2`), and the one table of their differences."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

FORMATS: Final = (1, 2)
LATEST_FORMAT: Final = FORMATS[-1]


class Difference(Struct, frozen=True):
    """One thing that the formats do differently: an `example`, and its result in each. The texts are Markdown."""

    subject: str
    example: str
    in_format_1: str
    in_format_2: str


DIFFERENCES: Final[Mapping[str, Difference]] = {
    # -- operators
    "division": Difference("Numbers", "`body.total / body.qty` of 10 and 4", "2", "2.5"),
    # -- keys and tables
    # -- days and times
    # -- maps
    # -- functions
    # -- formats
    # -- defaults
}
"""All differences, by the name that the code uses for each."""


class ConfigFormat:
    """The format of one configuration. In format 1 it collects the differences that messages have shown."""

    __slots__ = ("noted", "on_note", "version")

    def __init__(self, version: int = 1) -> None:
        self.version: Final = version
        self.noted: dict[tuple[str, str], None] = {}
        """Each difference that a message has shown, with its place, in the order of their first occurrence."""
        self.on_note: Callable[[str, str], None] | None = None
        """Called once for each new entry of `noted`, in the thread that plans the message."""

    def applies(self, difference: str) -> bool:
        """Whether the rule of format 2 holds for this entry of `DIFFERENCES`."""
        assert difference in DIFFERENCES, difference
        return self.version >= 2

    def note(self, difference: str, place: str) -> None:
        """Records that format 2 would have given a message another result. `place` is a text of the configuration,
        such as the expression. It never has a value of the message."""
        if (difference, place) not in self.noted and not self.applies(difference):
            self.noted[difference, place] = None
            if self.on_note is not None:
                self.on_note(difference, place)
