"""The options of the source `poll`, and their check."""

from __future__ import annotations

import re
from typing import Final, Literal

from esb_plugins.adapters.http.address import parse_origin
from esb_plugins.adapters.http.page_numbers import page_number
from msgspec import Struct

from esb import Expression, HeaderTemplate, OptionError, Secret, Size, UrlTemplate

_GET_URL: Final = re.compile(r"GET +(https?://[^/?#{}\s]+[^\s]*)", re.IGNORECASE)


class HttpPoll(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `poll`."""

    poll: UrlTemplate
    """`GET` and a URL."""
    headers: dict[str, HeaderTemplate] = {}
    items: Expression | None = None
    """The list in the response whose elements become messages. Without it the response is one message."""
    next: Expression | None = None
    """The URL of the next page; `Link` reads it from that header."""
    page: str | None = None
    """A query parameter that counts up until a page is empty: from the number in the URL, or from `first`, by `step`
    (`"items"`: by the number of items of a page)."""
    first: int | None = None
    step: int | Literal["items"] | None = None
    end: tuple[int, ...] | None = None
    """The statuses of a page behind the last one."""
    state: dict[str, Expression] = {}
    """Computed after each page and saved with its last item."""
    start: dict[str, str | int | float | bool] = {}
    """The first values of `state`."""
    pages: int = 1000
    """The most pages of one poll."""
    max_reply: Size = Size(50_000_000)
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    proxy: str | None = None
    proxy_login: Secret | None = None
    cookies: bool | str = False
    """True, or the name of a jar."""
    close_notify: bool | None = None
    """Whether a response without a length is complete only when the server ends TLS properly. By default it
    also is when a second request gives the same bytes."""
    redirects: bool = False
    hosts: tuple[str, ...] = ()
    """The other hosts to which a redirect may lead."""


def check_options(options: HttpPoll) -> None:
    """Raises OptionError for invalid options, without a request."""
    match = _GET_URL.fullmatch(options.poll)
    if match is None:
        raise OptionError("poll", f'"{options.poll}" is not GET with a URL', 'write "GET https://host/path"')
    try:
        parse_origin("//".join(match[1].split("/", 3)[::2][:2]))
    except ValueError as error:
        raise OptionError("poll", str(error)) from error
    if options.next is not None and options.page is not None:
        raise OptionError("page", "next and page cannot be combined", "keep one")
    if options.page is not None and options.items is None:
        raise OptionError("page", "page needs items", "write items = 'body.data'")
    _check_numbers(options)
    if any(not 400 <= status <= 599 for status in options.end or ()):
        raise OptionError("end", "end lists statuses from 400 to 599", "write end = [404]")
    if options.pages < 1:
        raise OptionError("pages", "pages must be 1 or more")


def _check_numbers(options: HttpPoll) -> None:
    for name, value, least in (("first", options.first, 0), ("step", options.step, 1)):
        if value is not None and options.page is None:
            raise OptionError(name, f"{name} needs page", 'write page = "page"')
        if isinstance(value, int) and value < least:
            raise OptionError(name, f"{name} must be {least} or more")
    if options.page is not None and options.first is not None and page_number(options.poll, options.page) is not None:
        raise OptionError("first", f'the URL has a first number already: "{options.page}"', "keep one")
