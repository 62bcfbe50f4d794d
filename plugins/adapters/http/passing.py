"""The rules of HTTP for the option `pass_headers`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from esb_plugins.adapters.http.options import CONTROL_CHARACTER, FRAMING_HEADERS, HEADER_NAME

from esb import Context, HeaderFilter, PassedHeader, is_login_header

NEVER_PASSED: Final = FRAMING_HEADERS | {"host", "expect", "content-type", "accept-encoding", "proxy-authorization"}
"""Headers about one connection, and those that the client writes for its own request."""
_ABOUT_BYTES: Final = frozenset({"content-encoding", "content-md5", "content-digest", "repr-digest", "digest"})
_BEGINS: Final = {
    "gzip": (b"\x1f\x8b",),
    "x-gzip": (b"\x1f\x8b",),
    "deflate": (b"x\x01", b"x\x9c", b"x\xda"),
    "zstd": (b"\x28\xb5\x2f\xfd",),
}
_ABOUT_REQUEST: Final = frozenset({"range", "if-range", "if-none-match", "if-modified-since"})


def coding_of(declared: str, begin: bytes) -> str:
    """The Content-Encoding of a message, if its body is still packed so; else ""."""
    return declared.strip() if begin.startswith(_BEGINS.get(declared.strip().lower(), ())) else ""


def header_filter(patterns: Sequence[str], context: Context) -> HeaderFilter:
    """Some headers pass only where the option has their whole name."""
    named = {pattern.lower() for pattern in patterns}

    def refusal(header: PassedHeader) -> str:
        name = header.name.lower()
        if not HEADER_NAME.fullmatch(name) or CONTROL_CHARACTER.search(header.text):
            return "HTTP does not allow one of its characters"
        if name in named:
            return ""
        if is_login_header(name):
            return "a login passes only by its name"
        if name in _ABOUT_BYTES:
            return "a step may have changed the body; it passes only by its name"
        return "the response would lack content; it passes only by its name" if name in _ABOUT_REQUEST else ""

    return HeaderFilter(patterns, context.logger("http"), refusal=refusal)
