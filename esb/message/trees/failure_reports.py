"""Recognises a response with a success status that itself tells of a failure. Pure functions.

They need no earlier document of the partner, so they also judge its first one.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from http import HTTPStatus
from typing import Any, Final

import msgspec

_MAX_ERROR_BYTES: Final = 4096
_ERROR_FIELD: Final = re.compile(rb'"(?:errors?"|(?:success|ok)"\s*:\s*false)')
_FAILED_VERDICT: Final = re.compile(rb'(?<!\\)"(?:(?:success|ok)"\s*:\s*false|errors"\s*:\s*true)')
"""A verdict at any depth of JSON. A `status` does not count, because it may be a field of the stored record."""
_FAILED_ITEMS: Final = "it reports failed items. For a batch, each tells them from the others"
_OUTAGE_WORDS: Final = re.compile(
    rb"(?:down for|closed for|under|undergoing|scheduled|planned) maintenance|maintenance mode|wartungsarbeiten"
    rb"|(?:service|temporarily|currently) unavailable|back (?:soon|shortly)|bad gateway|welcome to nginx"
    rb"|<(?:title|h1|body)[^>]*>\s*(?:maintenance|wartung|error|access denied|request rejected|log ?in|sign ?in)\s*<",
    re.IGNORECASE,
)
_PASSWORD_FIELD: Final = re.compile(rb"""<input[^<>]*\btype\s*=\s*["']?password""", re.IGNORECASE)
_FAILED_STATUS: Final = re.compile(r"(?:http/[\d.]+ )?[45]\d\d(?: .*)?|error|failed|failure|rejected", re.IGNORECASE)
_STATUS_NAME: Final = re.compile(r"(?:http_?)?status(?:_?code)?", re.IGNORECASE)
_FAILED_XML_STATUS: Final = re.compile(rb"status>\s*(?:HTTP/[\d.]+ )?[45]\d\d\b", re.IGNORECASE)
"""A status of WebDAV (RFC 4918, 14.28)."""


def judge_first_page(page: bytes, *, is_unread: bool) -> str:
    """Says why a partner's first web page is no answer to the request, or returns "".

    A page that a route reads may have a form for a login beside its content.
    """
    if _OUTAGE_WORDS.search(page) or (is_unread and _PASSWORD_FIELD.search(page)):
        return "it is a web page about an outage or a login"
    return ""


def judge_report(status: int, body: bytes, *, is_batch: bool = False) -> str:
    """Says why a response reports that its request has failed, wholly or in part, or returns ""."""
    if status == HTTPStatus.MULTI_STATUS and (_FAILED_XML_STATUS.search(body) or _has_failed_item(_parse_json(body))):
        return _FAILED_ITEMS
    if _reports_error(body):
        return "it is a report of an error"
    return _FAILED_ITEMS if is_batch and _FAILED_VERDICT.search(body) else ""


def _reports_error(body: bytes) -> bool:
    """Whether a body is a short JSON object that says that its request has failed."""
    if len(body) > _MAX_ERROR_BYTES or not _ERROR_FIELD.search(body):
        return False
    fields = _parse_json(body)
    if not isinstance(fields, dict):
        return False
    verdict = fields.get("success", fields.get("ok"))
    if isinstance(verdict, bool):
        return not verdict
    contents = {name for name, value in fields.items() if value}
    return bool(contents) and contents <= {"error", "errors"}


def _has_failed_item(tree: Any) -> bool:
    """Whether any object in a tree has the status or the errors of a failure."""
    unseen = [tree]
    while unseen:
        value = unseen.pop()
        if isinstance(value, list):
            unseen += value
        elif isinstance(value, dict):
            if any(_means_failure(name, field) for name, field in value.items()):
                return True
            unseen += value.values()
    return False


def _means_failure(name: str, value: Any) -> bool:
    if name in ("success", "ok"):
        return value is False
    if name in ("error", "errors", "failed", "failures"):
        return bool(value)
    return _STATUS_NAME.fullmatch(name) is not None and _FAILED_STATUS.fullmatch(str(value)) is not None


def _parse_json(body: bytes) -> Any:
    """Returns the tree of a body, or None if it is not JSON."""
    try:
        return msgspec.json.decode(body.removeprefix(BOM_UTF8))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
