"""Pagination of an API: the address of the next page, and the source message ids of the items."""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from string import punctuation
from typing import Any, Final
from urllib.parse import quote, urljoin

from esb_plugins.adapters.http.address import split_url
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import format_of, media_type_of, parse_body
from msgspec import Struct

from esb import Codec, MessageError, Rejected, element_text

_LINK_VALUE: Final = re.compile(r'<([^<>]*)>((?:\s*;\s*[^\s=;,]+(?:=(?:"[^"]*"|[^",;]*))?)*)')
_REL_NEXT: Final = re.compile(r';\s*rel\s*=\s*(?:"(?:[^"]*\s)?next(?:\s[^"]*)?"|next\s*(?:;|$))', re.IGNORECASE)


class Progress(Struct, frozen=True):
    """The position of a source, which is committed with the last item of each page."""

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

    def restarted(self) -> Progress:
        """Returns the position at the beginning of this poll. Items that were accepted already are recognised by their
        ids."""
        return Progress(count=self.first, state=self.begun, reset=self.reset)


def next_link(header: str) -> str | None:
    """Returns the address with `rel="next"` in a Link header (RFC 8288), or None."""
    return next((found[1] for found in _LINK_VALUE.finditer(header) if _REL_NEXT.search(found[2])), None)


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
        joined = quote(urljoin(url, address.strip()), safe=punctuation)
        current, (next_origin, path) = split_url(url)[0], split_url(joined)
    except ValueError as error:
        raise Rejected(f"the next page cannot be called: {error}", code="D445") from error
    if current.host != next_origin.host:
        named, own = (f"{origin.scheme}://{origin.authority}" for origin in (next_origin, current))
        raise Rejected(f"the next page is at {named}, another host than {own}", code="D445")
    if (current.scheme, current.port) == (next_origin.scheme, next_origin.port):
        return joined
    return f"{current.scheme}://{current.authority}{path}"


def parse_response(response: Response, codecs: Mapping[str, Codec]) -> Any:
    """Decodes a response: a tree for JSON and XML, or else text; None for
    an empty response. Raises Rejected."""
    if not response.body.strip():
        return None
    media = media_type_of(response)
    try:
        return parse_body(response, media, codecs)
    except MessageError as error:
        reason = f"the answer is no {format_of(media)}: {error}"
        raise Rejected(reason, evidence=response.body[:4096], code="D446") from error


def without_blanks(tree: Any) -> Any:
    """Returns the tree with "" for texts of white space: an empty XML element may contain a line break."""
    if isinstance(tree, str):
        return tree if tree.strip() else ""
    if isinstance(tree, Mapping):
        return {name: without_blanks(value) for name, value in tree.items()}
    return [without_blanks(value) for value in tree] if isinstance(tree, list) else tree


def list_of_items(items: Any, response: Response) -> Sequence[Any] | None:
    """Returns the value of `items` as a list, or None if it is none. Many APIs send a single item without a list, and
    in XML there is no difference between an element and a list of one."""
    if items is None or items == {}:
        return []
    if isinstance(items, list):
        return items
    if isinstance(items, Mapping):
        is_wrapper = len(items) == 1 and isinstance(next(iter(items.values())), list)
        return None if is_wrapper else [items]
    is_element = isinstance(items, str) and format_of(media_type_of(response)) == "xml"
    return ([items] if items.strip() else []) if is_element else None


def digests_of(bodies: Sequence[bytes]) -> tuple[str, ...]:
    """Returns a digest of each item of a page."""
    return tuple(hashlib.sha256(body).hexdigest()[:32] for body in bodies)


def source_message_ids(prefix: str, digests: Sequence[str]) -> list[str]:
    """Returns an id for each item of a page. It depends on the content and not on the position, so that it stays the
    same when the page is requested again. Equal items are numbered."""
    counts: Counter[str] = Counter()
    ids = []
    for digest in digests:
        counts[digest] += 1
        ids.append(f"{prefix} {digest}.{counts[digest]}")
    return ids
