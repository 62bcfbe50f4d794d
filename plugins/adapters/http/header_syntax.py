"""The syntax of headers: strict for the requests of esb, lenient for the responses of old servers. Pure functions."""

from __future__ import annotations

import re
from typing import Final

CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f]")
"""Control characters, which no header may contain (RFC 9110, 5.5). A tab is allowed."""
END_OF_HEAD: Final = re.compile(rb"\r?\n\r?\n")
_FOLD: Final = re.compile(rb"\r?\n[ \t]+")
_INTERIM: Final = re.compile(rb"HTTP/1\.[01] 1(?!01)\d\d\b")


def normalize_response(received: bytes) -> bytes | None:
    """Returns the beginning of a response with its head in strict syntax, or None while the head is incomplete.

    RFC 9112 lets a client accept folded lines, line ends without CR, a repeated Content-Length, and one beside
    Transfer-Encoding. Other faults stay, so that the parser refuses them.
    """
    if not received.startswith(b"HTTP/"):
        return received
    begin = 0
    for end in END_OF_HEAD.finditer(received):
        if not _INTERIM.match(received, begin):
            return _normalize_head(received[begin : end.start()]) + received[end.end() :]
        begin = end.end()
    return None


def _normalize_head(head: bytes) -> bytes:
    status, *lines = re.split(rb"\r?\n", _FOLD.sub(b" ", head))
    fields = [(name.rstrip().lower(), value) for name, _, value in (line.partition(b":") for line in lines)]
    lengths = {part.strip() for name, value in fields if name == b"content-length" for part in value.split(b",")}
    fields = [field for field in fields if field[0] != b"content-length"]
    if all(name != b"transfer-encoding" for name, _ in fields):
        fields += [(b"content-length", length) for length in lengths]
    return b"\r\n".join([status, *map(b":".join, fields), b"", b""])
