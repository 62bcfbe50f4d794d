"""The options of the source `poll`, and their check."""

import re
from datetime import UTC
from typing import Final, Literal

from esb_plugins.adapters.http.address import check_template
from esb_plugins.adapters.http.polling.poll_window import WindowOptions, first_window
from esb_plugins.steps.page_numbers import page_number
from esb_plugins.steps.paging import check_paging, page_field
from msgspec import Struct
lazy from esb_plugins.adapters.http.body_secrets import check_fields

from esb import Expression, HeaderTemplate, OptionError, Secret, Size, Template, UrlTemplate

_CALL: Final = re.compile(
    r"(?:GET|POST) +(https?://[^/?#{}\s]+(?:[^\t\n\r{]|\{[^{}]*\}|\{(?![^{}]*\}))*)", re.IGNORECASE
)
_USES_WINDOW: Final = re.compile(r"(?<![\w./])period\.(?:start|end)\b(?!=[^=])")
_USES_STATE: Final = re.compile(r"(?<![\w./])state\b(?!=[^=])")
_USES_ITEM: Final = re.compile(r"""(?<![\w."'])item\b""")


class HttpPoll(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `poll`."""

    poll: UrlTemplate
    """`GET` or `POST`, and a URL."""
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
    """The values that the source remembers. They are computed after each page, and saved with its last item."""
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
    """Whether cookies are kept, or the name of a jar that several components share."""
    close_notify: bool | None = None
    """Whether a response without a length is complete only when the server ends TLS properly. By default it
    also is when a second request gives the same bytes."""
    redirects: bool = False
    hosts: tuple[str, ...] = ()
    """The other hosts to which a redirect may lead."""
    body: Template | None = None
    """The body of a POST: JSON, XML or a form, or one placeholder whose value is sent as JSON."""
    secrets: dict[str, Secret] = {}
    """The secrets for the body, by the paths of their fields."""
    next_method: Literal["GET", "POST"] | None = None
    cursor: Expression | None = None
    """The value that the next request has at the place `page`."""
    partial: bool = False
    """Whether a page is used although it has a further one that is not requested."""
    period: WindowOptions | None = None

    @property
    def is_post(self) -> bool:
        return self.poll[:4].upper() == "POST"

    @property
    def request_texts(self) -> str:
        """All templates of the request in one text, in which a variable can be searched."""
        return " ".join((self.poll, self.body or "", *self.headers.values()))

    @property
    def has_position(self) -> bool:
        """Whether a poll knows what earlier polls have brought: its request changes, or it remembers each item."""
        sends_state = bool(self.state) and _USES_STATE.search(self.request_texts) is not None
        knows_items = self.items is not None and any(map(_USES_ITEM.search, self.state.values()))
        return sends_state or knows_items or self.period is not None

    @property
    def has_overlap(self) -> bool:
        """Whether the time windows of the option `period` overlap, so that two polls may give the same item."""
        return self.period is not None and self.period.overlap > 0


def check_options(options: HttpPoll) -> None:
    """Raises OptionError for invalid options, without a request."""
    match = _CALL.fullmatch(options.poll)
    if match is None:
        raise OptionError("poll", f'"{options.poll}" is not GET or POST with a URL', 'write "GET https://host/path"')
    check_template("poll", match[1])
    check_paging(options)
    if options.pages < 1:
        raise OptionError("pages", "pages must be 1 or more")
    if options.page is not None and options.first is not None and page_number(options.poll, options.page) is not None:
        raise OptionError(
            "first",
            f'the URL has a first number already: "{options.page}"',
            "remove the number from the URL, or leave first out",
        )
    _check_body(options)
    _check_window(options)


def _check_body(options: HttpPoll) -> None:
    """Raises OptionError if the method, `body`, `secrets` and `page` do not fit together."""
    if options.secrets:
        check_fields(options.secrets)
    if (options.body is not None or options.secrets) and not options.is_post:
        raise OptionError("body" if options.body else "secrets", "a GET has no body", 'write poll = "POST https://..."')
    if options.body is None and page_field(options) is not None:
        raise OptionError("page", f"{options.page} is a field of the request, which has no body", "write body = ...")


def _check_window(options: HttpPoll) -> None:
    """Raises OptionError if `period` is invalid, is set but not used, or is used but not set."""
    texts = options.request_texts
    if (window := options.period) is None:
        if _USES_WINDOW.search(texts):
            raise OptionError("poll", "the request uses period, which is not set", 'write period = { overlap = "1m" }')
        return
    if not _USES_WINDOW.search(texts):
        raise OptionError("period", "the request does not use period", "write {period.start} and {period.end} in it")
    if window.longest is not None and window.longest < 1:
        raise OptionError("period", "longest must be 1s or more")
    try:
        first_window(window.start, options=window, zone=UTC, now=0)
    except ValueError as error:
        raise OptionError("period", f"start: {error}") from error
