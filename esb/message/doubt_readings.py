"""What it means to accept each doubt. An operator reads that sentence before sending an item anyway."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from esb.message.doubt_names import (
    ABSENT_NAME,
    INCOMPLETE_GROUP,
    NEWER_VALUE,
    NO_ROW,
    NOT_FOUND_PAGE,
    OTHER_DOUBT,
    UNEXPECTED_DOCUMENT,
    USED_NUMBER,
    find_plugin_reading,
    name_doubt,
)


class Reading(Struct, frozen=True):
    """The result of accepting a doubt, in one sentence. One that `is_harmful` is never advised."""

    text: str
    is_harmful: bool = False


def _harm(text: str) -> Reading:
    return Reading(text, is_harmful=True)


_LINE_IS_DATA: Final = Reading("The line counts as a row of data; if it is none, discard it instead.")
_FILE_IS_WHOLE: Final = Reading("The file counts as complete, so nothing more will come.")

READINGS: Final[Mapping[str, Reading | None]] = {
    ABSENT_NAME: Reading("The missing field counts as empty, so it matches no value."),
    "csv-form": Reading("The file goes on with the delimiter, encoding and title of its sender."),
    "cut-fraction": Reading("The fraction is cut off, so 2.7 becomes 2."),
    "cut-off-file": _FILE_IS_WHOLE,
    "date-as-seconds": Reading("The digits count as seconds since 1970, and not as the date that they spell."),
    "day-or-month": Reading("The date keeps the order of day and month in which esb has read it."),
    "decimal-mark": Reading("The number keeps the value with which esb has read it."),
    "dropped-for-others": Reading("The message is dropped for the other targets too."),
    "empty-key": _harm("All items without a key count as one, so they are joined or overwrite each other."),
    "empty-list": _harm("The statement changes or deletes every row of the table."),
    "empty-value": Reading("The comparison with the empty value is false, also where it would be true for 0."),
    "expired": Reading("The message is delivered although its sender's time limit has passed."),
    "formula": _harm("A spreadsheet that opens the file may run the cell as a formula."),
    "header-row": _LINE_IS_DATA,
    INCOMPLETE_GROUP: Reading("The group goes on without its missing items, as if nothing more will come."),
    "key-case": Reading("The key does not find the row in another letter case, and takes the default or general row."),
    "missed-path": _harm("The target gets a readable value that was meant to be protected or removed."),
    "list-in-sql": _harm("The list is compared as one text, so the statement finds the wrong rows or none."),
    "missing-foot": Reading("The last line is left out, and the file counts as complete."),
    NEWER_VALUE: _harm("This may overwrite a newer value at the target."),
    NO_ROW: None,
    NOT_FOUND_PAGE: None,
    "number-or-code": Reading("The value stays the number or the code as which esb has read it."),
    "refused-lookup": None,
    "relayed-fields": Reading("The message goes on without its reply address, so its sender gets no reply."),
    "same-id": Reading("It counts as a message of its own, so the target gets both."),
    "shifted-cells": _harm("The target may get values in the wrong columns."),
    "time-zone": Reading("The time stays in the time zone that esb has assumed."),
    "spreadsheet-cell": _harm("The target gets a cell whose real value a spreadsheet has lost."),
    "split-condition": Reading("The message goes on whole, and is not split."),
    "title-row": _LINE_IS_DATA,
    "totals-row": _LINE_IS_DATA,
    UNEXPECTED_DOCUMENT: Reading("The document counts as a good one without items."),
    USED_NUMBER: Reading("The message goes on although another one had its number, so the target gets both."),
    "written-type": Reading("The value is written in the form that esb has chosen, which may lose zeros or a sign."),
    "xml-namespace": Reading("The XML goes on without that namespace."),
    "xml-order": Reading("The elements go on grouped by name, and not in their original order."),
    "xml-text": Reading("The text goes on as esb has read it, without the rest of its element."),
    OTHER_DOUBT: None,
}
"""Send anyway is not offered for a doubt with None, because the data that it needs is not there or nobody has said
what would happen."""


def find_reading(text: str) -> Reading | None:
    """Returns the reading of a doubt, or None. `text` is its meaning, or a warning or a reason that contains it."""
    declared = find_plugin_reading(text)
    return Reading(declared) if declared else READINGS.get(name_doubt(text))
