"""Options that select dead letters: by id, group, time or target, or all of them."""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import batched
from pathlib import Path
from typing import Any, Unpack

import click

from esb.admin.messages.message_words import describe_later
from esb.admin.monitoring.incidents import STATE_OF_QUEUE
from esb.cli.client import call_api
from esb.cli.monitoring.status_problems import STATE_OF_KIND
from esb.cli.options import combine_options
from esb.cli.output import CommandError, print_next, print_response
from esb.cli.terminal import print_line
lazy from esb.admin.held.dead_letter_commands import discard_held, show_held
lazy from esb.admin.held.dead_letter_details import HeldDetails
lazy from esb.admin.request_types import (
    ChangeFilters,
    DiscardRequest,
    Filters,
    HeldDetailsRequest,
)
lazy from esb.admin.serializers import WithLater
lazy from esb.admin.store.message_queries import HeldKind

selection_options = combine_options(
    click.argument("names", metavar="[ID]...", nargs=-1),
    click.option("--group", help="All items of one group; the list shows the names of the groups."),
    click.option("--all", "everything", is_flag=True, help="All items."),
    click.option("--since", help="Only messages accepted from this time on, such as 3d."),
    click.option("--until", help="Only messages accepted up to this time."),
    click.option("--route", help="Only messages of this route."),
    click.option("--target", help="Only deliveries to this target."),
)
seen_option = click.option(
    "--seen",
    metavar="MARK",
    help="Leave alone the items that were held or changed after the list or preview with this mark.",
)
kind_option = click.option(
    "--kind",
    type=click.Choice(list(STATE_OF_QUEUE)),
    callback=lambda context, option, kind: kind or "held",
    help="Only dead letters, only parked items, or only messages in quarantine.",
)
_WHOLE_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_IDS_PER_REQUEST = 50
"""Ids in one request; more would make the URL too long."""
_PAGE_SIZE = 100
"""The number of items in one response."""
_PAGE_SIZE_WITH_BODIES = 5


def selection_fields(names: Sequence[str], everything: bool, **filters: Unpack[Filters]) -> Filters:
    """The selection as fields of a request. The name of a group may be given in the place of an id."""
    if len(names) == 1 and "/" in names[0] and not filters.get("group"):
        return {**filters, "group": names[0]}
    return {**filters, "ids": list(names)} if names else filters


def change_fields(seen: str | None, **which: Any) -> ChangeFilters:
    """Returns the selection as fields of a request that changes held items. A route or a target alone selects all its
    items.
    """
    request = selection_fields(**which)
    is_narrow = request.get("ids") or request.get("group") or request.get("since") or request.get("until")
    alone = not is_narrow and bool(request.get("route") or request.get("target"))
    return {**request, "seen": seen, "all": which["everything"] or alone}


def require_selection(which: Mapping[str, Any]) -> None:
    """Raises UsageError when nothing is selected."""
    if not any(which.values()):
        raise click.UsageError("select items: an ID, --group, --since, --until, --route, --target or --all")


def is_single_id(which: Mapping[str, Any]) -> bool:
    """Whether the selection is one id and nothing else."""
    return len(which["names"]) == 1 and sum(bool(value) for value in which.values()) == 1


def read_dead_letters(
    file: Path | None, kind: HeldKind, which: Mapping[str, Any], *, whole: bool, unmask: str | None = None
) -> Iterator[HeldDetails]:
    """Every selected item with all its details, read page by page. `whole` includes the whole bodies; `unmask`, which
    is a reason, shows hidden values."""
    request = HeldDetailsRequest(kind=kind, unmask=unmask, limit=_PAGE_SIZE, **selection_fields(**which))
    if whole:
        request |= {"body": "1", "limit": _PAGE_SIZE_WITH_BODIES}
    batches = batched(request.get("ids", ()), _IDS_PER_REQUEST, strict=False)
    pages = [HeldDetailsRequest({**request, "ids": list(ids)}) for ids in batches] or [request]
    for page in pages:
        while True:
            response = call_api(file, show_held, page)
            yield from response["letters"]
            if response["after"] is None:
                break
            page["after"] = response["after"]


def run_discard(file: Path | None, as_json: bool, request: DiscardRequest) -> None:
    """Discards the selected items and prints their number. Ends with 1 when the named ones are not there."""
    response = call_api(file, discard_held, request)
    print_response(response, as_json, lambda result: print_line(f"{result['discarded']} discarded"))
    check_later(response)
    if not response["discarded"] and (request.get("ids") or request.get("group")):
        raise CommandError(_describe_none(request["kind"], request.get("ids")), 1)
    print_next(response)


def check_later(response: WithLater, listing: str = "esb held list") -> None:
    """Ends with 1 if an action has left alone items that its preview did not show."""
    if later := response.get("later"):
        raise CommandError(f"{describe_later(later)}. See {listing}", 1)


def _describe_none(kind: str, names: Sequence[str] | None) -> str:
    """The message for an empty selection; for a single id with the command that shows its outcome."""
    result = f"no selected item is {STATE_OF_KIND[kind]}"
    if not names or len(names) > 1:
        return result
    if not _WHOLE_ID.match(names[0]):
        result = f"no item with the ID {names[0]} is {STATE_OF_KIND[kind]}. To get the whole ID for a key"
    return f"{result}: esb messages show {names[0]}"
