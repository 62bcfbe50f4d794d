"""The options of the target `http`, and their check."""

import re
from collections.abc import Iterator
from typing import Final, Literal

from esb_plugins.adapters.http.address import check_origin, check_template
from esb_plugins.adapters.http.body_secrets import check_fields
from esb_plugins.adapters.http.call_url import ROOT, check_secret_place, fixed_part, has_values, split_call
from esb_plugins.adapters.http.options import FRAMING_HEADERS, HEADER_NAME
from esb_plugins.adapters.http.outcome import OutcomeClass
from esb_plugins.adapters.http.upload import Upload
from msgspec import Struct

from esb import Context, Duration, Expression, HeaderTemplate, OptionError, Remote, Secret, Size, UrlTemplate

BODILESS: Final = frozenset({"GET", "DELETE", "HEAD"})
REPEATABLE: Final = BODILESS | {"PUT"}
"""Idempotent methods (RFC 9110, 9.2.2)."""
_METHODS: Final = ("*", "POST", "PUT", "PATCH", *sorted(BODILESS))
_RESERVED_HEADERS: Final = frozenset(
    {"host", "content-length", "transfer-encoding", "connection", "expect", "keep-alive", "te"}
)


_PLACEHOLDER: Final = re.compile(r"\{[^}]*\}")
_METHOD_AND_URL: Final = re.compile(r"(\*|[A-Z]+) +(\S.*)", re.DOTALL)


class HttpTarget(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the target `http`.

    `http` is method and URL; values in it are percent-encoded. `ok` decides from `status` and `reply` whether the
    delivery was accepted, and `later` whether it is tried again. `classes` and `auth_status` give a status its meaning.
    `hosts` lists the allowed hosts of a URL whose host comes from the message. `cookies` is true, or names a jar.
    `secrets` has the secrets for the body, by the paths of their fields."""

    http: UrlTemplate
    headers: dict[str, HeaderTemplate] = {}
    ok: Expression | None = None
    classes: dict[str, OutcomeClass] = {}
    auth_status: tuple[int, ...] = (401,)
    hosts: tuple[str, ...] = ()
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    proxy: str | None = None
    proxy_login: Secret | None = None
    connect: Duration = Duration(10)
    max_reply: Size = Size(1_000_000)
    upload: Upload | None = None
    later: Expression | None = None
    cookies: bool | str = False
    close_notify: bool | None = None
    cloudevents: Literal["binary"] | None = None
    redirects: bool = False
    secrets: dict[str, Secret] = {}
    pass_headers: list[str] = []
    partial: bool = False
    reason: Expression | None = None
    response_headers: list[str] | None = None

    @property
    def passes_requests(self) -> bool:
        """Whether the method, the rest of the path and the query are those of the caller."""
        return self.http.startswith("*")

    @property
    def has_login_with_message(self) -> bool:
        """Whether a login is in the headers or the part of the URL that only a message can complete."""
        url = split_call(self.http)[1]
        left_out = {name: text for name, text in self.headers.items() if has_values(text)}
        if "authorization" in map(str.lower, [*left_out, *self.pass_headers]):
            return True
        return any("secret:" in text for text in (url.removeprefix(fixed_part(url)), *left_out.values()))


def calls(options: HttpTarget, context: Context) -> list[Remote]:
    """Returns the servers to which the target connects: the host of its URL, and its proxy."""
    return [Remote.of_url(options.http.partition(" ")[2]), *Remote.of_proxy(options.proxy)]


def check_options(options: HttpTarget) -> None:
    """Raises OptionError for invalid options, without connecting."""
    match = _METHOD_AND_URL.fullmatch(options.http)
    if match is None or match[1] not in _METHODS:
        raise OptionError("http", f'"{options.http}" does not begin with a method', 'write "POST https://..."')
    url = match[2]
    root = ROOT.match(url)
    if root is None:
        raise OptionError("http", "the URL must begin with http:// or https://", f'write "{match[1]} https://..."')
    check_secret_place(url, "http")
    if "{" in root[0] and not options.hosts:
        raise OptionError(
            "http", "the host comes from the message", 'list the allowed hosts: hosts = ["*.example.org"]'
        )
    check_template("http", url.strip())
    for name in options.headers:
        if name.lower() in _RESERVED_HEADERS or not HEADER_NAME.fullmatch(name):
            raise OptionError("headers", f'"{name}" is not a header that a target may set')
    _check_body(options, has_body=match[1] not in BODILESS)
    if options.passes_requests:
        _check_passing(options)
    for status in options.classes:
        if not re.fullmatch(r"[1-5][0-9][0-9]", status):
            raise OptionError("classes", f'"{status}" is not a status', 'write { 409 = "delivered" }')
    if options.proxy is not None:
        check_origin("proxy", options.proxy, 'write "http://proxy:3128"')
    if (options.cert is None) != (options.key is None):
        raise OptionError("cert", "cert and key go together", "write both, or neither")


def option_warnings(options: HttpTarget) -> Iterator[OptionError]:
    """Warns of options without effect, and of a POST for which any document behind a redirect counts as its result."""
    if options.passes_requests:
        yield from _idle_when_passing(options)
    if "{" in _PLACEHOLDER.sub("{}", options.http).partition("#")[2]:
        text = "esb never sends the values behind # in a URL"
        answers = [("%23", "if the character belongs to the path or the query")]
        yield OptionError("http", text, "write this in place of #", code="W822", answers=answers)
    if options.redirects and options.http.startswith("POST") and options.ok is None and "302" not in options.classes:
        message = "after a 302 any document counts as the result of the POST, also if the server has not processed it"
        hint = 'write an ok that recognises the result, or classes = { 302 = "permanent" }'
        yield OptionError("redirects", message, hint, code="W314", waive_if="the server redirects only to results")


def _idle_when_passing(options: HttpTarget) -> Iterator[OptionError]:
    """Warns of the options that have no effect with the method `*`."""
    if options.cookies:
        message = (
            "with the method *, the option cookies keeps no cookie of a response, "
            "because all callers would share its session"
        )
        yield OptionError("cookies", message, 'remove it, and write pass_headers = ["cookie"]', code="W309")
    for name in ("response_headers", "partial"):
        if getattr(options, name) not in (None, False):
            message = f"{name} has no effect: with the method * the caller gets the whole response"
            yield OptionError(name, message, "remove it", code="W309")
    for name in sorted((_RESERVED_HEADERS | FRAMING_HEADERS).intersection(map(str.lower, options.pass_headers))):
        message = f'"{name}" has no effect in pass_headers: it is about the connection to esb'
        yield OptionError("pass_headers", message, "remove it", code="W309")


def _check_passing(options: HttpTarget) -> None:
    """Raises OptionError for the options that the method `*` does not allow."""
    if "?" in options.http or "#" in options.http:
        raise OptionError(
            "http",
            "the URL cannot have a query: with the method * the query is that of the caller",
            "end the URL with its path",
        )
    for name in ("ok", "later", "classes", "reason", "redirects", "upload", "cloudevents", "secrets"):
        if getattr(options, name):
            raise OptionError(name, "with the method * messages are passed on as they are", f"remove {name}")


def _check_body(options: HttpTarget, *, has_body: bool) -> None:
    """Raises OptionError if the method, `upload`, `cloudevents` and `secrets` do not fit together."""
    if options.upload is not None and (not has_body or "content-type" in map(str.lower, options.headers)):
        raise OptionError("upload", "an upload needs a method with a body, and sets the Content-Type itself")
    if options.cloudevents and (options.upload is not None or not has_body):
        raise OptionError("cloudevents", "an event needs a method with a body, and cannot be an upload")
    if options.secrets and (options.upload is not None or not has_body):
        hint = "write {secret:NAME} in the URL, in headers or in the fields of an upload"
        raise OptionError("secrets", "secrets needs a method with a body, and no upload", hint)
    check_fields(options.secrets)
