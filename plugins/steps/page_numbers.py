"""Computes the numbers and addresses of an API's pages, where a query parameter counts them. Pure functions."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final, Literal
from urllib.parse import quote, quote_plus, unquote_plus, urljoin, urlsplit, urlunsplit

from msgspec import Struct

from esb import Rejected

_ITEM_COUNTER: Final = re.compile(r"(?:offset|skip|start_?at)\]?$", re.IGNORECASE)
"""Names of parameters that count items and not pages: `offset`, `$skip`, `page[offset]`, `startAt`."""


class PageNumbers(Struct, frozen=True):
    """Counts the pages of an API by the query parameter `parameter`.

    `first` is the number of the first page. Without it the first request is the address as it is. `step` is the
    difference between two pages; 0 stands for the number of items of a page.
    """

    parameter: str
    first: int | None = None
    step: int = 1

    def next_page(self, number: int | None, items: Sequence[str], before: Sequence[str]) -> tuple[bool, int | None]:
        """Returns whether the page with this number is new, and the number of the next one, or None after the last.

        `items` and `before` are the digests of the items of this page and of the page before. An API that counts from 1
        gives page 1 twice, if the first request has no number or 0: the second one is not new. Raises Rejected when the
        parameter counts items and not pages.
        """
        if not items:
            return True, None
        following = (number or 0) + (self.step or len(items))
        if not before:
            return True, following
        if number == 1 and not Counter(items) - Counter(before):
            # A longer page without a number was the whole list.
            return False, following if len(items) == len(before) else None
        if list(items) == list(before):
            return False, None
        if self.step == 1 and _is_shifted(items, before):
            raise Rejected(f'"{self.parameter}" counts items, not pages. Write step = "items" beside page', code="D446")
        return True, following


def page_numbers(parameter: str, first: int | None, step: int | Literal["items"] | None) -> PageNumbers:
    """Builds the `PageNumbers` that count the pages of an API, from the paging options of a poll or a step.

    Without `step`, the name of the parameter decides whether it counts pages or items.
    """
    if step is None:
        step = "items" if _ITEM_COUNTER.search(parameter) else 1
    return PageNumbers(parameter, first, 0 if step == "items" else step)


def with_parameter(url: str, parameter: str, value: str) -> str:
    """Returns the address with this value in its query parameter. Everything else in the address keeps its order and
    spelling."""
    parts = urlsplit(url)
    fields = parts.query.split("&") if parts.query else []
    places = [index for index, field in enumerate(fields) if _name(field) == parameter]
    for index in places:
        fields[index] = f"{fields[index].partition('=')[0]}={quote(value, safe='')}"
    if not places:
        fields.append(f"{quote_plus(parameter)}={quote(value, safe='')}")
    return urlunsplit(parts._replace(query="&".join(fields)))


def page_number(url: str, parameter: str) -> int | None:
    """Returns the number in the query parameter, or None if there is none."""
    for field in urlsplit(url).query.split("&"):
        value = unquote_plus(field.partition("=")[2])
        if _name(field) == parameter and value.isascii() and value.isdigit():
            return int(value)
    return None


def join_references(base: str, reference: str) -> str:
    """Returns the address of a page, which is relative to the page before. `base` may be relative too."""
    try:
        return urljoin(base, reference)
    except ValueError:
        return reference  # the target refuses it


def _name(field: str) -> str:
    return unquote_plus(field.partition("=")[0])


def _is_shifted(items: Sequence[str], before: Sequence[str]) -> bool:
    """Whether a page begins with the second item of the page before. Two items are too few to decide: a new item at the
    beginning of the list has the same effect."""
    return len(set(before)) == len(before) > 2 and list(items[: len(before) - 1]) == list(before[1:])
