"""The option `redirects`: follows a redirect on the same host, or to one of `hosts`."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final
from urllib.parse import unquote, urljoin, urlsplit

from esb_plugins.adapters.http.address import Origin, encode_url, split_url
from esb_plugins.adapters.http.call_url import check_chosen_host, is_listed
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.connection import RESULT_REDIRECTS, Response
from esb_plugins.adapters.http.session import Session
from msgspec import Struct
from msgspec.structs import replace

from esb import DeliveryError, MaybeSent, Receipt, Rejected, SentSecrets, is_login_header, one_line

MAX_REDIRECTS: Final = 10
REDIRECT_STATUSES: Final = frozenset({301, 302, 303, 307, 308})
_IF_DONE: Final = 'Write the new address, or classes = { 302 = "delivered" } if the server has done the work'
_READING_METHODS: Final = ("GET", "HEAD")
_PAGE_TYPES: Final = ("text/html", "application/xhtml+xml")
_PASSWORD_FIELD: Final = re.compile(rb"""<input\b[^<>]{0,500}?\btype\s*=\s*["']?password""", re.IGNORECASE)

Body = bytes | AsyncIterator[bytes]


class Call(Struct, frozen=True, kw_only=True):
    """A request that may go to another address. `body` makes its body anew; None without one. `logins` are the names of
    headers with a login, and `deadline` is a time of the event loop."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: Callable[[], Awaitable[tuple[Body, int]]] | None
    deadline: float
    limit: int
    secrets: SentSecrets
    logins: Collection[str] = ()
    has_secret_body: bool = False
    only_reads: bool = False
    has_left: bool = False
    """Whether it has been redirected to another origin, which then gets nothing that identifies us."""


def next_call(call: Call, response: Response, hosts: Collection[str]) -> Call:
    """Returns the request that a redirect asks for. Raises ValueError with the reason for not sending it."""
    url = _resolve(call.url, response.headers["location"])
    origin = split_url(call.url)[0]
    new_origin = split_url(url)[0]
    if origin.scheme == "https" and new_origin.scheme == "http":
        raise ValueError("it leads from https to http")
    if new_origin.host != origin.host and not is_listed(new_origin.host, hosts):
        raise ValueError("its host is not in `hosts`")
    if _may_be_done(call, response) and (response.status == 303 or not _has_moved(call, url)):
        headers = {name: text for name, text in call.headers.items() if not _is_about_body(name.lower())}
        call = replace(call, method="GET", headers=headers, body=None, has_secret_body=False)
    if _is_same_origin(origin, new_origin) or (new_origin.host, origin.port, new_origin.port, new_origin.scheme) == (
        origin.host,
        80,
        443,
        "https",
    ):
        return replace(call, url=url)
    if call.has_secret_body or call.secrets.are_in(url):
        raise ValueError("another server would get a secret")
    headers = {
        name: text
        for name, text in call.headers.items()
        if not (name in call.logins or is_login_header(name) or call.secrets.are_in(text))
    }
    return replace(call, url=url, headers=headers, has_left=True)


def _may_be_done(call: Call, response: Response) -> bool:
    """Whether the server may have carried out a write before it sent this redirect."""
    return response.status in RESULT_REDIRECTS and call.method not in _READING_METHODS


def _has_moved(call: Call, url: str) -> bool:
    """Whether a 302 asks for the same request at `url`, and does not name its result. Servers use it for both, although
    only a POST may become a GET (RFC 9110, 15.4.3). Raises ValueError where a guess could lose a write, repeat it, or
    apply it to something else."""
    old_path = _segments(call.url)
    new_path = _segments(url)
    if _gains_slash(call.url, url):
        return True
    if call.method == "POST":
        if old_path[-1:] == new_path[-1:] and not call.only_reads:
            raise ValueError(f"the address seems to have moved, and a GET would lose the POST. {_IF_DONE}")
        return old_path[-1:] == new_path[-1:]
    is_back = new_path == old_path[: len(new_path)] and _is_same_origin(split_url(call.url)[0], split_url(url)[0])
    if is_back or (call.method == "DELETE" and not set(old_path[-1:]) <= set(new_path)):
        raise ValueError(f"it seems to name a result, which must not get the {call.method}. {_IF_DONE}")
    return True


def _gains_slash(old: str, new: str) -> bool:
    """Whether the new URL only adds a slash to the path of the old one.

    Servlet containers add a slash to the root of an application, before the application sees the request."""
    before = urlsplit(old)
    after = urlsplit(new)
    return (f"{before.path}/", before.query) == (after.path.partition(";")[0], after.query)


def _segments(url: str) -> list[str]:
    """Returns the parts of a path without the details that servers change: case, escapes, slashes and sessions."""
    return [unquote(part).partition(";")[0].lower() for part in urlsplit(url).path.split("/") if part]


def check_no_web_page(response: Response) -> None:
    """Raises MaybeSent when the redirects of a write have led to a page for people, which may be about a login or an
    outage. Only a 303 says that its page is the result, and a form for a password is none even then."""
    is_page = response.headers.get("content-type", "").lower().startswith(_PAGE_TYPES)
    if _PASSWORD_FIELD.search(response.body):
        cause = "a login page. Check the login of the target"
    elif is_page and any(step.startswith("302") for step in response.redirects):
        cause = "a web page. Write an `ok` that recognises the result"
    else:
        return
    raise MaybeSent(f"answered {', '.join(response.redirects)}, which is {cause}", code="D531", is_answered=True)


def _resolve(base: str, location: str) -> str:
    """Returns the absolute URL of a Location. Blanks and UTF-8 are escaped, because servers send them as they are."""
    return urljoin(base, encode_url(location.strip().encode("latin-1"))).partition("#")[0]


def _is_same_origin(one: Origin, other: Origin) -> bool:
    return (one.scheme, one.host, one.port) == (other.scheme, other.host, other.port)


def _is_about_body(name: str) -> bool:
    """Whether a header is left out of the GET for a result, which has no body and does not repeat the request."""
    return name.startswith(("content-", "ce-", "if-")) or name.endswith(("idempotency-key", "soapaction", "digest"))


def _describe_redirect(call: Call, response: Response) -> str:
    """Describes a redirect for people. The query is left out, because in a download it is often a key."""
    address = call.secrets.hide(response.headers["location"]).partition("?")[0]
    return f"{response.status} to {one_line(address, 200)}"


class Redirects:
    """Follows redirects. `own` sends with the cookies and the client certificate, `plain` without them. A status in
    `classified` has a meaning for the target, and is not followed."""

    def __init__(
        self, own: Client | Session, plain: Client, hosts: Collection[str], classified: Collection[str] = ()
    ) -> None:
        self._own_client = own
        self._plain_client = plain
        self._hosts = hosts
        self._statuses = REDIRECT_STATUSES - set(map(int, classified))

    def applies_to(self, response: Response) -> bool:
        """Whether a response is a redirect that is to be followed."""
        return response.status in self._statuses and bool(response.headers.get("location", "").strip())

    async def follow(self, call: Call, response: Response, steps: list[str]) -> Response:
        """Follows redirects, and returns the last response.

        `steps` gets a description of each. Raises DeliveryError."""
        call = replace(call, url=encode_url(call.url))  # as the server has seen it
        hosts = (*self._hosts, split_url(call.url)[0].host)
        seen = {(call.method, call.url)}
        is_result = False
        method = call.method
        while self.applies_to(response):
            steps.append(_describe_redirect(call, response))
            with without_repeat(steps, is_result or _may_be_done(call, response)):
                try:
                    call = next_call(call, response, hosts)
                    if len(steps) > MAX_REDIRECTS:
                        raise ValueError(f"it is one of more than {MAX_REDIRECTS} redirects")
                    if (call.method, call.url) in seen and "set-cookie" not in response.headers:
                        raise ValueError("it leads in a circle")
                except ValueError as error:
                    raise Rejected(f"answered {steps[-1]}, which is not followed: {error}", code="D530") from error
            seen.add((call.method, call.url))
            is_result = call.method != method
            with without_repeat(steps, is_result):
                response = await self._send(call)
        return replace(response, url=call.url, redirects=tuple(steps), is_result=is_result)

    async def _send(self, call: Call) -> Response:
        """Sends a redirected request in the time that is left. Another origin gets it from the plain client."""
        check_chosen_host(call.url)
        body, size = (b"", 0) if call.body is None else await call.body()
        seconds = max(call.deadline - asyncio.get_running_loop().time(), 0.001)
        client = self._plain_client if call.has_left else self._own_client
        return await client.send(
            call.method, call.url, call.headers, body, size=size, seconds=seconds, limit=call.limit
        )


def with_redirects(receipt: Receipt, response: Response) -> Receipt:
    """Returns the receipt with the redirects in its note."""
    return replace(receipt, note=", ".join([*response.redirects, receipt.note])[:1000])


@contextmanager
def without_repeat(steps: Collection[str], is_result: bool, *, is_verdict: bool = False) -> Iterator[None]:
    """Turns a delivery error in the block into MaybeSent if `is_result`, so that the request is not sent again.

    `is_result` means that the work is done, and that only its result is being fetched. A retry would do the work again.
    With `is_verdict` the result has come, so that a rejection stands.
    """
    try:
        yield
    except DeliveryError as error:
        if not is_result or (is_verdict and isinstance(error, Rejected)):
            raise
        reason = f"answered {', '.join(steps)}, so the request is not sent again. Its result is missing: {error}"
        raise MaybeSent(reason, evidence=error.evidence, code="D531", is_answered=True) from error
