"""The saved position of a poll, the address of an API's next page, and the source message ids of its items."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any
from urllib.parse import urljoin

from esb_plugins.adapters.http.address import encode_url, split_url
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import format_of, media_type_of, parse_body
from esb_plugins.adapters.http.polling.poll_window import Window
from msgspec import Struct

from esb import Codec, MessageError, Rejected, element_text


class Doubts(Struct, frozen=True, omit_defaults=True):
    """What is known of the unexpected pages of a poll, such as errors with the status 200, by their fingerprints."""

    given_up: Mapping[str, Mapping[str, str]] = {}
    """For each form, the values for a reset to the first poll that an earlier release has passed without reading it."""
    confirmed: frozenset[str] = frozenset()
    """The forms that an operator has confirmed as empty."""

    def with_confirmed(self, forms: Collection[str]) -> Doubts:
        """Returns a copy in which these forms of pages are confirmed to mean "no items".

        No item is missing behind such a page.
        """
        given_up = {form: values for form, values in self.given_up.items() if form not in forms}
        return Doubts(given_up=given_up, confirmed=self.confirmed.union(forms))


class Progress(Struct, frozen=True, omit_defaults=True):
    """The checkpoint of the source `poll`: the page to continue with, its `state` and its time window.

    It is committed with the last item of each page.
    """

    count: int = 0
    """The number of pages that had items. It is part of the source message ids, so that an equal item of a later page
    is a new message, unless the state is computed from the items."""
    state: Mapping[str, Any] = {}
    url: str = ""
    """The page to continue with, or "" for the first page of a new poll."""
    first: int = 0
    """The value of `count` at the beginning of this poll."""
    begun: Mapping[str, Any] = {}
    """The value of `state` at the beginning of this poll."""
    tagged: str = ""
    """The address of a poll that had one page, which was accepted completely."""
    tag: str = ""
    """The ETag of the page `tagged`."""
    tagged_items: str = ""
    """The digest of the items of the page `tagged`."""
    last_page: tuple[str, ...] = ()
    """The digests of the items of the last page, if pages are counted."""
    last_url: str = ""
    """The address of the last page."""
    reset: tuple[str, int] = ("", 0)
    """The id and time of the last reset by an operator."""
    window: Window | None = None
    window_start: str | None = None
    """The beginning of the first window, if an operator has set it."""
    doubts: Doubts = Doubts()

    def restarted(self) -> Progress:
        """Returns the poll's position set back to its first page.

        Items that were accepted already are recognised by their ids.
        """
        return Progress(count=self.first, state=self.begun, reset=self.reset, window=self.window, doubts=self.doubts)


def next_address(url: str, address: Any) -> str:
    """Resolves the address of the next page, which may be relative; returns "" when there is none.

    Behind a proxy an API often names itself with another scheme or port. The scheme and port of `url` are kept, so that
    a login is never sent without TLS. Raises Rejected for another host: a response must not decide which machine gets
    our credentials.
    """
    address = element_text(address)
    if address is None or address == "":
        return ""
    if not isinstance(address, str):
        raise Rejected(f"the next page is {type(address).__name__}, not an address", code="D445")
    try:
        joined = encode_url(urljoin(url, address.strip()))
        current = split_url(url)[0]
        next_origin, path = split_url(joined)
    except ValueError as error:
        raise Rejected(f"the next page cannot be called: {error}", code="D445") from error
    if current.host != next_origin.host:
        next_root, own_root = (f"{origin.scheme}://{origin.authority}" for origin in (next_origin, current))
        raise Rejected(f"the next page is at {next_root}, another host than {own_root}", code="D445")
    if (current.scheme, current.port) == (next_origin.scheme, next_origin.port):
        return joined
    return f"{current.scheme}://{current.authority}{path}"


def parse_response(response: Response, codecs: Mapping[str, Codec]) -> Any:
    """Returns the tree of JSON or XML, the text of any other body, and None for an empty one. Raises Rejected."""
    if not response.body.strip():
        return None
    media = media_type_of(response)
    try:
        return parse_body(response, media, codecs)
    except MessageError as error:
        reason = f"the answer is no {format_of(media)}: {error}"
        raise Rejected(reason, evidence=response.body[:4096], code="D446") from error


def source_message_ids(prefix: str, digests: Sequence[str]) -> list[str]:
    """Returns an id for each item of a page. It depends on the content and not on the position, so that it stays the
    same when the page is requested again. Equal items are numbered."""
    counts: Counter[str] = Counter()
    ids = []
    for digest in digests:
        counts[digest] += 1
        ids.append(f"{prefix} {digest}.{counts[digest]}")
    return ids
