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
    "plus": Difference(
        "Numbers",
        "`body.Net + body.Freight` of the texts 100 and 19",
        "`10019`",
        "`esb check` asks for `decimal()` or `string()`",
    ),
    "equality": Difference(
        "Numbers", '`body.code == 154` for the text `154`; `body.land == "DE"` for ` DE `', "false", "true"
    ),
    "order": Difference(
        "Numbers",
        "`body.Total > body.Limit` of the texts 1000.00 and 500.00",
        "false, by their letters",
        "true, as numbers",
    ),
    "lists": Difference(
        "Numbers",
        "`sort`, `min`, `max` and `distinct` of texts that are numbers, days or empty",
        "by their letters, or refused",
        "by their values; no value comes last, and is never the least",
    ),
    "no value in comparisons": Difference(
        "No value",
        '`body.reason != ""` for null; `body.ValidTo < today` for an empty element; '
        '`body.land != "DE"` for an absent field',
        "true; true; a missing field, which makes a case false",
        "false; false; true",
    ),
    "has": Difference("No value", "`has(body.note)` for null, an empty text or an empty list", "true", "false"),
    "default": Difference("No value", '`default(body.Discount, "0")` for `<Discount/>`', '`""`', '`"0"`'),
    "optional": Difference(
        "No value", "`optional(body.note)` and `body.?note` for null or an empty text", "that value", "no field; none"
    ),
    # -- keys and tables
    # -- days and times
    # -- maps
    # -- functions
    "format": Difference(
        "Functions",
        '`"%.2f".format([body.price])` of 0.125; `"%s".format([body.note])` of null',
        "`0.12`; `null`",
        "`0.13`, as `round` gives; an empty text",
    ),
    "index": Difference(
        "Functions",
        '`body.Order.Line.transformList(i, l, {"index": i, "line": l})` for one line',
        "an item for each field of the line",
        "one item with the index 0. For a name such as `n` in place of `i`, `esb check` asks for `i` or `k`",
    ),
    "one element": Difference(
        "Functions",
        '`reverse()` of one XML element; `body.Tags.Tag.indexOf("red")` for one tag `darkred`',
        "its letters in reverse; 4",
        "a list of one, or `esb check` asks which is meant; -1",
    ),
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
