"""The fields of a JSON log line that identify its subject.

Code names them with `extra=`, by the keys of `FIELDS`; `component` is a name such as `target.erp`. A format with
`route %s`, `target %s` or `message %s` needs no `extra`. Only the format is searched, never the text of a sender.
"""

from __future__ import annotations

import logging
import re
import zlib
from functools import lru_cache
from typing import Final

from esb.errors import EsbError

FIELDS: Final = {
    "route": "esb.route",
    "target": "esb.target",
    "message_id": "esb.message_id",
    "delivery_id": "esb.delivery_id",
    "event": "event.code",
    "code": "error.code",
}
_SUBJECTS: Final = {"route": "esb.route", "target": "esb.target", "message": "esb.message_id"}
_PLACEHOLDER: Final = re.compile(r"%%|(?:\b(route|target|message) )?%")
_COMPONENT: Final = re.compile(r"(route|target)[. ]([^. ]+)")
_TRACEPARENT: Final = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-")


def subject_fields(record: logging.LogRecord) -> dict[str, str]:
    """The event code of a record, and its route, target, message, error code and trace as far as it has them."""
    event, subjects = _read_format(record.name, record.msg if isinstance(record.msg, str) else "")
    arguments = record.args if isinstance(record.args, tuple) else ()
    extra = record.__dict__
    fields = {"event.code": event} | {name: str(arguments[at]) for at, name in subjects if at < len(arguments)}
    error = record.exc_info[1] if record.exc_info else None
    if error is not None:
        fields["error.type"] = type(error).__name__
    if code := next((item.code for item in (*arguments, error) if isinstance(item, EsbError)), ""):
        fields["error.code"] = code
    if component := _COMPONENT.match(str(extra.get("component", ""))):
        fields[_SUBJECTS[component[1]]] = component[2]
    if context := _TRACEPARENT.match(str(extra.get("traceparent", ""))):
        fields["trace.id"], fields["span.id"] = context.groups()
    return fields | {name: str(extra[key]) for key, name in FIELDS.items() if extra.get(key)}


@lru_cache(maxsize=1024)
def _read_format(logger: str, text: str) -> tuple[str, tuple[tuple[int, str], ...]]:
    """The event code of all lines with this format, and the positions of the arguments that are fields."""
    words = [found[1] for found in _PLACEHOLDER.finditer(text) if found[0] != "%%"]
    subjects = tuple((at, _SUBJECTS[word]) for at, word in enumerate(words) if word)
    return f"{logger}.{zlib.crc32(text.encode('utf-8', 'replace')):08x}", subjects
