"""The names of doubts, by which a `[[waive]]` of W481 says which guess it accepts.

Stored doubts, notices and reasons have only the `meaning` of their guess, so a name is found by words of that meaning.
Names are part of users' configurations: never change one, and keep the former words when you reword a meaning.
"""

import re
from collections.abc import Mapping
from typing import Final

ABSENT_NAME: Final = "absent-name"
INCOMPLETE_GROUP: Final = "incomplete-group"
USED_NUMBER: Final = "used-number"
UNEXPECTED_DOCUMENT: Final = "unexpected-document"
NOT_FOUND_PAGE: Final = "not-found-page"
NEWER_VALUE: Final = "newer-value"
NO_ROW: Final = "no-row"
OTHER_DOUBT: Final = "other"
"""The name of a guess to which a plugin has given none."""

DOUBTS: Final[Mapping[str, tuple[str, ...]]] = {
    ABSENT_NAME: (
        "a long run of messages had this name",
        "a missing list counts as empty",
        "is missing, and that decides a condition",
    ),
    "csv-form": ("CSV is sent on with its sender's delimiter",),
    "cut-fraction": ("int() cuts the fraction",),
    "cut-off-file": ("a batch of HL7 without BTS or FTS", "a short last line without a line end"),
    "date-as-seconds": ("timestamp() takes digits that spell a date",),
    "day-or-month": ("has a date that begins with its month", "is read with the month first"),
    "decimal-mark": (
        "has fractions with the wrong decimal mark",
        "of a file with a found delimiter is read as 1250",
        "a string such as 1.250 is passed on as a fraction",
        "a file has a decimal comma, but a point before three digits",
    ),
    "dropped-for-others": (
        "drops the message for all targets and cases",
        "a step that drops one delivery also drops the later ones",
        "a step for one target of a slip drops the message",
    ),
    "empty-key": (
        "a key without a value is the same key",
        "the key seems to be only in the first row",
        "the items without a key become one message",
    ),
    "empty-list": ("so the statement would change every row",),
    "empty-value": ("is empty, which makes < and > false",),
    "expired": ("a message is delivered after its sender's expiration",),
    "formula": ("a spreadsheet would run as a formula",),
    "header-row": (
        "a line has the names of the declared columns",
        "a line repeats the header in another spelling",
        "messages repeat their header in a file",
        "the first line of a CSV file is repeated",
    ),
    INCOMPLETE_GROUP: ("If such groups may go on",),
    "key-case": ("finds its key only in another letter case",),
    "missed-path": ("in another place or spelling stays readable",),
    "list-in-sql": ("is compared as one string of JSON",),
    "missing-foot": ("the line that foot leaves out",),
    NEWER_VALUE: (
        "has overwritten the values of a newer file",
        "its file would overwrite the values of a newer file",
        "corrected rows may overwrite a newer value",
        "a message that was read late may have overwritten",
        "the items of a repeated window arrive after newer ones",
    ),
    NO_ROW: ("an UPDATE has found no row",),
    NOT_FOUND_PAGE: ("has answered with a web page, unlike its other responses",),
    "number-or-code": (
        "a string finds the key of the same number",
        "a number has no leading zeros",
        "has a different number of digits than the table expects",
        "a string matches a range of codes of another length",
        "does not find the key with another spelling",
        "a declared string does not find the key of the same number",
        "two strings of a schema have different characters",
        "a declared string is compared character by character",
    ),
    "refused-lookup": ("has refused a lookup or its response is incomplete",),
    "relayed-fields": ("a message is relayed without its",),
    "same-id": ("two sources have brought a message with the same ID",),
    "shifted-cells": ("a row that is too long only ends in empty cells", "a value in a nameless last column"),
    # It comes first, because a cell with such a time has also "lost its value".
    "time-zone": (
        "a time of the database is taken for one of the bus",
        "the hour in which the clocks change",
        "gets another day in UTC",
    ),
    "spreadsheet-cell": ("has lost its value", "resembles a key that a spreadsheet has shortened"),
    "split-condition": ("a message continues whole, because the if of its split",),
    "title-row": ("a line below the header looks like a title",),
    "totals-row": ("looks like totals",),
    UNEXPECTED_DOCUMENT: ("a response counts as a success, but", "a document counts as empty, but"),
    USED_NUMBER: ("was used for other content",),
    "written-type": (
        "whose shape has removed a zero or a plus",
        "an integer keeps its .0 in a string",
        "its sender calls a string is written as a number",
        "a string of a schema that looks like an amount",
    ),
    "xml-namespace": (
        "the root is written without the namespace",
        "an attribute has no namespace at its new place",
        "a copied element loses its namespace",
    ),
    "xml-order": ("copied elements lose their order",),
    "xml-text": (
        "the #text of an element ends before its first child",
        "an element with children never equals a string",
        "a space between two elements is left out",
    ),
    OTHER_DOUBT: (),
}
"""Each name, with words from the meanings of its guesses."""

_PLUGIN_DOUBT: Final = re.compile(r"[\w-]+\.[\w-]+")
_NAMED_MEANING: Final = re.compile(rf"\(doubt ({_PLUGIN_DOUBT.pattern})(?:, if accepted: ([^()]+))?\)")


def name_doubt(text: str) -> str:
    """Returns the name of a doubt. `text` is its meaning, or a warning or a reason that contains it."""
    if named := _NAMED_MEANING.search(text):
        return named[1]
    names = (name for name, phrases in DOUBTS.items() if any(phrase in text for phrase in phrases))
    return next(names, OTHER_DOUBT)


def is_doubt_name(name: str) -> bool:
    """Whether a name is in `DOUBTS`, or has the form of a plugin's name, such as `acme.unit`."""
    return name in DOUBTS or _PLUGIN_DOUBT.fullmatch(name) is not None


def find_plugin_reading(text: str) -> str:
    """Returns the reading that `with_doubt_name` has written into the meaning of a plugin's guess, or ""."""
    named = _NAMED_MEANING.search(text)
    return (named[2] or "") if named else ""


def with_doubt_name(meaning: str, name: str, reading: str = "") -> str:
    """Returns the meaning of a plugin's guess together with its name and its reading.

    Raises ValueError for a name of another form, and for a reading with parentheses.
    """
    if not _PLUGIN_DOUBT.fullmatch(name):
        raise ValueError(f'the doubt "{name}" needs the form PLUGIN.NAME, such as "acme.unit"')
    if "(" in reading or ")" in reading:
        raise ValueError(f'the reading of the doubt "{name}" must be one sentence without parentheses')
    return f"{meaning} (doubt {name}, if accepted: {reading})" if reading else f"{meaning} (doubt {name})"
