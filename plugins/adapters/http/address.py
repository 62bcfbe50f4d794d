"""Parses and encodes URLs."""

import re
from string import punctuation
from typing import Final
from urllib.parse import quote, urlsplit

from esb_plugins.adapters.http.options import CONTROL_CHARACTER
from msgspec import Struct

from esb import OptionError, sized_cache

_NOT_URL: Final = re.compile(r"[^\x21-\x7e]")
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")


class Origin(Struct, frozen=True):
    """Scheme, host and port of a URL. `authority` is the value of the Host header."""

    scheme: str
    host: str
    port: int
    authority: str


@sized_cache(1024)
def parse_origin(root: str) -> Origin:
    """Parses `scheme://host[:port]`. Raises ValueError."""
    if _NOT_URL.search(root):
        advice = "Write an international name in the form that begins with xn--"
        raise ValueError(f"the host of the URL has a space or a character outside ASCII. {advice}")
    parts = urlsplit(root)
    if parts.scheme not in ("http", "https"):
        raise ValueError(f'a URL begins with http:// or https://, not "{parts.scheme or root}"')
    if not parts.hostname:
        raise ValueError("the URL has no host")
    if parts.username is not None or parts.password is not None:
        raise ValueError('the URL contains a login. Use auth = "NAME"')
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return Origin(parts.scheme, parts.hostname, port, parts.netloc)


def encode_url(url: str | bytes) -> str:
    """Percent-encodes spaces and characters outside ASCII, as browsers do. An escape such as `%20` stays as it is."""
    return quote(url, safe=punctuation)


@sized_cache(16)
def split_url(url: str) -> tuple[Origin, str]:
    """Returns the origin and the encoded path of a URL, without its fragment. Raises ValueError."""
    if "\t" in url or CONTROL_CHARACTER.search(url):
        raise ValueError("the URL contains a line break, a tab or another control character")
    url = url.partition("#")[0]
    start = url.find("/", url.find("://") + 3) if "://" in url else -1
    query = url.find("?")
    if start < 0 or 0 <= query < start:
        start = query if query >= 0 else len(url)
    path = encode_url(url[start:])
    return parse_origin(url[:start]), path if path.startswith("/") else f"/{path}"


def check_template(option: str, url: str) -> None:
    """Raises OptionError if the fixed text of a URL's template would make every request invalid."""
    try:
        split_url(_PLACEHOLDER.sub("1", url))
    except ValueError as error:
        raise OptionError(option, str(error)) from error


def check_origin(option: str, root: str, hint: str = "") -> None:
    """Raises OptionError if `parse_origin` refuses the root."""
    try:
        parse_origin(root)
    except ValueError as error:
        raise OptionError(option, str(error), hint) from error
