"""A record of the journal as a line of syslog (RFC 5424). Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final

_LOG_AUDIT: Final = 13
_WARNING, _INFORMATIONAL = 4, 6
_MAX_SEQUENCE: Final = 2**31 - 1


def format_syslog(record: Mapping[str, Any]) -> str:
    """One line of printable ASCII. The message is the record as JSON, with its long fields last, because receivers cut
    long lines. Own structured data would need an enterprise number."""
    priority = 8 * _LOG_AUDIT + (_WARNING if record["what"].startswith("refused ") else _INFORMATIONAL)
    number = record["number"]
    data = f'[meta sequenceId="{(number - 1) % _MAX_SEQUENCE + 1}"]' if number > 0 else "-"
    names = [_name(record["host"], 255), "esb", _name(record["store"], 128), _name(record["what"], 32)]
    message = json.dumps(record, separators=(",", ":")).replace("\x7f", "\\u007f")
    return f"<{priority}>1 {record['at']} {' '.join(names)} {data} {message}"


def _name(text: str, most: int) -> str:
    return re.sub(r"[^!-~]", "-", text)[:most] or "-"
