"""Parses headers that are typed on the command line or in the page."""

import re
from collections.abc import Iterable
from typing import Final

_HEADER: Final = re.compile(r"\s*([^\s=:]+)\s*[=:]\s*(.*?)\s*")


def parse_header_lines(given: Iterable[str]) -> dict[str, str]:
    """Headers from `NAME=VALUE` or `NAME: VALUE`. Spaces around both are ignored, as in HTTP. Raises ValueError."""
    headers: dict[str, str] = {}
    for text in given:
        found = _HEADER.fullmatch(text)
        if found is None:
            raise ValueError(f'"{text}" is not a header: it needs the form NAME=VALUE')
        headers[found[1].lower()] = found[2]
    return headers
