"""Checks the texts and times of a request. Commands do so too, so this module imports no query of the store."""

import re
from collections.abc import Mapping
from datetime import UTC
from typing import Any

import msgspec

from esb.errors import EsbError
from esb.message.values.scalar_format import read_moment

_EPOCH_SECONDS = re.compile(r"0(\.0)?|\d{9,11}(\.\d*)?", re.ASCII)
_TIME = re.compile(
    r"(\d{4}-\d\d-\d\d|\d{8})([Tt ](\d\d:\d\d(:\d\d([.,]\d+)?)?|\d{4}(\d\d([.,]\d+)?)?)([Zz]|[+-]\d\d(:?\d\d)?)?)?",
    re.ASCII,
)


class BadRequest(EsbError):
    """The request is not valid."""

    code = "C400"
    admin_status = 400


def check_unicode(request: Mapping[str, Any]) -> None:
    """Raises BadRequest for a text that could be neither stored nor shown, as from a terminal in Latin-1."""
    for name, value in request.items():
        try:
            msgspec.json.encode(value, enc_hook=str)
        except UnicodeEncodeError:
            raise BadRequest(f"{name} is not UTF-8. Check the encoding of the terminal or the script") from None


def parse_time(value: Any) -> float | None:
    """Seconds since the epoch, from RFC 3339, a date or a number of at least nine digits; None when it is missing. A
    shorter number is a date (`20261224`) or a mistake. Raises BadRequest."""
    if value in (None, ""):
        return None
    text = str(value).strip()
    try:
        if _EPOCH_SECONDS.fullmatch(text):
            return float(text)
        if _TIME.fullmatch(text) is None:
            raise ValueError
        moment = read_moment(text)
        return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except ValueError, OverflowError:
        raise BadRequest(
            f'{value!r:.40} is not a time. Write 2026-03-01, "2026-03-01 02:10" or 2026-03-01T02:10:00+01:00'
        ) from None
