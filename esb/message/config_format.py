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
    "day": Difference(
        "Days",
        '`date("01.01.2027", "%d.%m.%Y")`, `plainDate(x)`, `today`',
        "`date()` gives a timestamp at midnight, the others a text",
        "a day: `2027-01-01` in texts, a date in workbooks, HL7, EDI and databases",
    ),
    "time_in_zone": Difference(
        "Times",
        "`now.getHours()` and `string(now)` at noon in Berlin",
        "11 and `11:00:00Z`: in UTC",
        "12 and `12:00:00+01:00`: in the time zone of the bus, also in templates and writers",
    ),
    "day_of_text": Difference("Days", '`plainDate("2026-02-28T23:00:00Z")` in Berlin', "28 February", "1 March"),
    "day_as_number": Difference("Days", "`timestamp(20260301)`", "seconds since 1970", "the start of 1 March 2026"),
    "two_digit_year": Difference("Date formats", "`%y` of 55", "2055: from 1969 to 2068", "1955: from 1950 to 2049"),
    "date_format": Difference(
        "Date formats", '`formatDate(t, "dd.MM.yyyy")`, `%Y-%M-%d`', "used as written, with a warning", "an error"
    ),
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
    "copied_numbers": Difference(
        "Formats",
        '`<Net>100.50</Net>` in CSV with `decimal = ","`, and in xlsx',
        "`100.50`, and a text",
        "`100,50`, and a number",
    ),
    "xml_type_prefix": Difference(
        "Formats",
        '`xsi:type="ns2:Company"`, read with `prefixes = true`',
        "`ns2:Company`",
        "the prefix of `[namespaces]`",
    ),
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
