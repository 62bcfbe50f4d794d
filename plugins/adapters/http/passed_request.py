"""The request of a caller on its way from a source with a prefix to a target with the method `*`. Pure functions."""

import re
from collections.abc import Mapping
from string import punctuation
from typing import Final
from unicodedata import normalize
from urllib.parse import quote, unquote

from esb_plugins.adapters.http.options import FRAMING_HEADERS
from esb_plugins.adapters.http.serving.router import METHODS

from esb import Rejected

MAX_DECODINGS: Final = 4
_REQUEST: Final = re.compile(rf"({'|'.join(METHODS)}) (\S*) (/[^\s?#]*|)(\?[^\s#]*|)")
_PLAIN_PATH: Final = re.compile(r"/[A-Za-z0-9][A-Za-z0-9/_-]*")
_WAY_OUT: Final = re.compile(r"^/[/\\]|[/\\]\.[. ]*(?:[/\\;?#]|$)|[\x00-\x1f]|(?i:%u00(?:2e|2f|5c))")
"""A path that begins like a host, a segment of dots, or a control character. Servlet containers ignore what follows a
`;`, and Windows takes `\\` for `/` and ignores spaces at the end of a name. IIS reads `%u002e` as a dot."""


def leaves_prefix(path: str) -> bool:
    """Whether a server could read the rest of a path as a way out of its prefix. Each server on the way may decode the
    path once more."""
    if _PLAIN_PATH.fullmatch(path):
        return False
    for _ in range(MAX_DECODINGS):
        path, before = normalize("NFKC", unquote(path)), path
        if path == before:
            return _WAY_OUT.search(path) is not None
    return True


def write_request(method: str, path_and_query: str, prefix_segments: int) -> str:
    """Returns the method, the prefix, and the rest of the path with the query, as they came: `GET /old /a%2Fb?x=`.
    Raises ValueError for a path that leaves its prefix."""
    path, mark, query = quote(path_and_query, punctuation, errors="surrogateescape").partition("?")
    prefix = "/".join(path.split("/")[: prefix_segments + 1])
    rest = path.removeprefix(prefix)
    if leaves_prefix(rest) or leaves_prefix(prefix):  # a parameter of the prefix can be in the URL of the target
        raise ValueError("a server could read this path as one outside the prefix of the route")
    return f"{method} {prefix} {rest}{mark}{query}"


def read_request(line: str) -> tuple[str, str, str, str]:
    """Returns the method, the prefix, the rest of the path, and the query with its `?`. Raises Rejected. The path is
    checked again, because the source may be that of a plugin."""
    match = _REQUEST.fullmatch(line)
    if match is None or leaves_prefix(match[3]):
        raise Rejected(
            "the message did not come as an HTTP request below a prefix, so it cannot be passed on", code="D442"
        )
    return match[1], match[2], match[3], match[4]


def hop_by_hop(headers: Mapping[str, str]) -> frozenset[str]:
    """Returns the names of the headers that are about one connection (RFC 9110, 7.6.1)."""
    return FRAMING_HEADERS.union(map(str.strip, headers.get("connection", "").lower().split(",")))
