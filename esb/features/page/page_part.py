"""The share of a feature in the web page: its pages, its entries of the menu, and its sections of shared pages.

Its folders `templates/` and `static/` are found by their names."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cache
from typing import Literal, get_args

from aiohttp import web
from msgspec import Struct

from esb.features.page.page_request import MenuEntry, MenuGroup, PageRequest, RenderedSection
from esb.hooks import call_hook, hook_spec
from esb.remedies import RemedyKind
lazy from esb.admin.messages.message_view import MessageDetails
lazy from esb.admin.serializers import GroupJson

View = Callable[[PageRequest], Awaitable[web.Response]]


class Page(Struct, frozen=True):
    """One address of the web page, with its method and its view. The elements with `data-live` of a live page are kept
    up to date in the browser.
    """

    method: Literal["GET", "POST"]
    path: str
    view: View
    is_live: bool = False


class Correction(Struct, frozen=True):
    """A form that opens the place where the cause of a hold is corrected."""

    address: str
    fields: Mapping[str, str]


class PagePart(Struct, frozen=True, kw_only=True):
    """The contribution of a feature to the web page: its pages, menu entries, and sections of shared pages. The hook
    `esb_pages` returns it.
    """

    pages: Sequence[Page] = ()
    menu: Sequence[MenuEntry] = ()
    actions: Sequence[RemedyKind] = ()
    """The actions with an `effect`, which a person confirms on the common page."""
    queue_notice: "Callable[[PageRequest, str, Sequence[GroupJson]], Awaitable[RenderedSection]] | None" = None
    """Shown above the held items of this kind, which have these causes."""
    held_notice: Callable[[PageRequest, str], Awaitable[RenderedSection]] | None = None
    """Shown on the pages of the held message with this id."""
    held_correction: Callable[[PageRequest, str], Awaitable[Correction | None]] | None = None
    """The place that Correct opens for the held item with this id, if its body is not at fault."""
    has_new_result: Callable[[PageRequest, str], Awaitable[bool]] | None = None
    """Whether another try of the held item with this id would send something new."""
    message_actions: "Callable[[PageRequest, MessageDetails], Awaitable[RenderedSection]] | None" = None
    """Forms on the page of this message."""
    message_causes: Callable[[PageRequest, str], Awaitable[RenderedSection]] | None = None
    """Shown below the outcomes of a message of this route: where to look if they are wrong."""
    route_facts: Callable[[PageRequest, str], Awaitable[Mapping[str, RenderedSection]]] | None = None
    """Facts about the route with this name, by their titles."""
    partner_row: Callable[[PageRequest, str, str], Awaitable[RenderedSection]] | None = None
    """Shown on the page of a partner, which is a row of this table and has this name."""
    target_section: Callable[[PageRequest, str], Awaitable[RenderedSection]] | None = None
    """Shown on the page of the target with this name."""


@hook_spec
def esb_pages() -> PagePart | None:
    """Returns pages, menu entries, and sections of shared pages.

    The template `"tables/grid.html"` is in `esb/features/tables/templates`. Files in `static/` need unique names.
    """


@cache
def list_parts() -> Sequence[PagePart]:
    """Returns the contributions of all features to the web page, in the reverse order of their hooks."""
    return list(reversed(call_hook(esb_pages)))


def list_pages() -> list[Page]:
    return [page for part in list_parts() for page in part.pages]


@cache
def list_menu_entries() -> Sequence[MenuEntry]:
    """All entries, in the order of the menu."""
    entries = [entry for part in list_parts() for entry in part.menu]
    return sorted(entries, key=lambda entry: (get_args(MenuGroup).index(entry.group), entry.rank))


async def read_held_notices(page_request: PageRequest, message_id: str) -> list[RenderedSection]:
    """Returns the sections that features add to the pages of a held message."""
    return [await part.held_notice(page_request, message_id) for part in list_parts() if part.held_notice]
