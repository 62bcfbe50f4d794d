"""Recognises a successful response that is not from the service, such as the maintenance page of a proxy. The library
would read it as an empty queue, as an object, or as a finished copy."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

_ERROR_NAMES: Final = frozenset({"error", "errors", "message", "__type"})


def is_foreign_page(headers: Mapping[str, str], body: bytes | None) -> bool:
    """Whether a response is a web page that does not come from the service.

    `body` is None for an object. An object that is HTML itself has an ETag or a header of the service.
    """
    if not headers.get("content-type", "").lower().startswith("text/html"):
        return False
    if body is None:
        return not any(name.startswith(("etag", "x-amz")) for name in headers)
    return not body.lstrip().startswith(b"{") and b"<html" in body.lower()  # some servers call everything text/html


def lacks_messages(body: bytes) -> bool:
    """Whether a response to ReceiveMessage is another document. An empty queue may omit its list."""
    try:
        fields = msgspec.json.decode(body.strip() or b"{}", type=dict[str, msgspec.Raw])
    except (msgspec.DecodeError, UnicodeDecodeError):
        return b'"Messages"' not in body  # the library reads more, such as half of a surrogate pair
    return "Messages" not in fields and any(name.lower() in _ERROR_NAMES for name in fields)
