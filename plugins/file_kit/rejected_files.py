"""The files that a source writes into `bad` for the rejected rows of a file."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from esb_plugins.file_kit import rejected_lines, rejected_rows
from esb_plugins.file_kit.new_names import fit_name

from esb import MessageError

_WORKBOOK_NAME: Final = re.compile(r"(.*)\.xls[xm](\.\w+)?", re.IGNORECASE | re.DOTALL)
"""Also with the ending of an encryption or a compression."""


def rejected_files(name: str, rejected: Sequence[tuple[int | None, bytes, str]]) -> dict[str, bytes]:
    """The content of each file by its name: JSON Lines or a workbook for a file with such an ending, else CSV."""
    if rejected_lines.is_json_lines(name):
        return rejected_lines.format_rejected_lines(name, rejected)
    if workbook := _WORKBOOK_NAME.fullmatch(name):
        with suppress(ImportError, MessageError):  # another codec has made the rows
            from esb_plugins.formats.xlsx import row_parts

            return {fit_name(workbook[1], ".bad.xlsx"): row_parts.format_rejected(rejected)}
    return {fit_name(name.removesuffix(".csv"), ".bad.csv"): rejected_rows.format_rejected(rejected)}
