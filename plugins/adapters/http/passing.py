"""The rules of HTTP for the option `pass_headers`."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from esb_plugins.adapters.http.options import CONTROL_CHARACTER, FRAMING_HEADERS, HEADER_NAME

from esb import Context, HeaderFilter, PassedHeader, is_login_header

NEVER_PASSED: Final = FRAMING_HEADERS | {"host", "expect", "content-type", "accept-encoding", "proxy-authorization"}
"""Headers about one connection, and those that the client writes for its own request."""
_ABOUT_BYTES: Final = frozenset({"content-encoding", "content-md5", "content-digest", "repr-digest", "digest"})
_MAGIC_BYTES: Final = {
    "gzip": (b"\x1f\x8b",),
    "x-gzip": (b"\x1f\x8b",),
    "deflate": (b"x\x01", b"x\x9c", b"x\xda"),
    "zstd": (b"\x28\xb5\x2f\xfd",),
}
_ABOUT_REQUEST: Final = frozenset({"range", "if-range", "if-none-match", "if-modified-since"})
_OF_CALLER: Final = re.compile(
    r"accept(-charset|-encoding|-language)?|access-control-request-(headers|method)|cache-control|origin|prefer|range"
    r"|content-(disposition|encoding|language|range)|if-(match|none-match|range|(un)?modified-since)|soapaction"
    r"|user-agent"
)
"""The headers that always go on with a caller's request. Any other header may be a login, or may be one that the
backend believes because it comes from esb."""
_OVERRIDING: Final = re.compile(r"forwarded|x-(forwarded|original|rewrite|real|http-method|method-override|host).*")
"""Headers that give a request another path, method, host or sender."""


def headers_of_caller(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the caller's headers that always go on with its request, and adds esb to Via (RFC 9110, 7.6.3)."""
    via = ", ".join(filter(None, [headers.get("via"), "1.1 esb"]))
    return {name: value for name, value in headers.items() if _OF_CALLER.fullmatch(name)} | {"via": via}


def logs_connection_in(passed: Mapping[str, str]) -> bool:
    """Whether these headers log in the whole connection, as NTLM does (RFC 4559, 6).

    The server would take the next request on it for one of the same user."""
    logins = (text.lower() for name, text in passed.items() if name.lower() == "authorization")
    return any(login.startswith(("ntlm ", "negotiate ")) for login in logins)


def coding_of(declared: str, begin: bytes) -> str:
    """Returns the declared Content-Encoding if the beginning of the body shows that it is still packed, or else ""."""
    return declared.strip() if begin.startswith(_MAGIC_BYTES.get(declared.strip().lower(), ())) else ""


def header_filter(patterns: Sequence[str], context: Context, *, passes_requests: bool = False) -> HeaderFilter:
    """Returns the filter for `pass_headers`.

    Logins and other risky headers pass only by their whole name, not by a pattern."""
    listed_names = {pattern.lower() for pattern in patterns}

    def refusal(header: PassedHeader) -> str:
        name = header.name.lower()
        if not HEADER_NAME.fullmatch(name) or CONTROL_CHARACTER.search(header.text):
            return "HTTP does not allow one of its characters"
        if name in listed_names:
            return ""
        if is_login_header(name):
            return "a login passes only if pass_headers lists its name"
        if passes_requests and _OVERRIDING.fullmatch(name.replace("_", "-")):
            return (
                "it could change the path, the method or the sender, so it passes only if pass_headers lists its name"
            )
        if name in _ABOUT_BYTES:
            return "a step may have changed the body, so it passes only if pass_headers lists its name"
        if name in _ABOUT_REQUEST:
            return "the response would lack content, so it passes only if pass_headers lists its name"
        return ""

    return HeaderFilter(patterns, context.logger("http"), refusal=refusal)
