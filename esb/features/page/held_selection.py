"""The held items that a page is about, from its address or its form."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, tzinfo
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.request_parsing import parse_kind, selection_command
from esb.admin.request_types import Filters
from esb.admin.serializers import GroupJson, WithSeen
from esb.admin.store.message_queries import HeldKind
from esb.features.page.page_request import PageRequest
from esb.features.page.rendering import url
from esb.features.page.time_fields import as_local, with_offset


class HeldSelection(Struct, frozen=True):
    """A queue or all queues, and the fields that select in it, named as in the API."""

    kind: HeldKind
    fields: Mapping[str, Any]

    @property
    def filters(self) -> Filters:
        """The fields for an endpoint that reads."""
        return cast(Filters, self.with_fields(seen=None).fields)

    @property
    def seen(self) -> str | None:
        """The mark of the list or preview that showed the items."""
        return self.fields.get("seen")

    def list_routes(self, shown: Iterable[str]) -> set[str]:
        """The routes for which an action needs its right. A wider selection takes only the routes that have it."""
        routes = set(shown) | ({self.fields.get("route", "")} - {""})
        return routes if len(routes) == 1 or "ids" in self.fields else set()

    def address(self, *segments: str, **more: Any) -> str:
        """The address of a page about the same items."""
        return url("/ui/held", self.kind, *segments, **{**self.fields, "seen": None, **more})

    def command(self, verb: str) -> str:
        """Returns the `esb` command that applies this verb to the same items."""
        return selection_command({"kind": self.kind, **self.fields}, verb)

    def with_fields(self, **more: Any) -> HeldSelection:
        return replace(self, fields={name: value for name, value in {**self.fields, **more}.items() if value})

    def of_cause(self, group: GroupJson) -> HeldSelection:
        """Narrows the selection to one group. It takes the group's kind along, because two queues can have a group of
        the same name.
        """
        return replace(self, kind=group["kind"]).with_fields(group=group["group"])

    def as_seen(self, response: WithSeen) -> HeldSelection:
        """The selection for a form: without the items that are held or changed after this response."""
        return self.with_fields(seen=response["seen"])

    def local_time(self, name: str, zone: tzinfo) -> str:
        """A time of the selection as the value of a form field."""
        return as_local(self.fields.get(name, ""), zone)


def parse_held(kind: str, given: Mapping[str, Sequence[str]], zone: tzinfo = UTC) -> HeldSelection:
    """Builds a selection of held items from the fields of an address or a form.

    A time without an offset is one of the zone, as the page shows it. Raises NotFound.
    """
    fields: dict[str, Any] = {name: given[name][0] for name in ("route", "target", "group", "seen") if given.get(name)}
    fields |= {name: with_offset(given[name][0], zone) for name in ("since", "until") if given.get(name)}
    fields["ids"] = [name for name in given.get("ids", ()) if name]
    return HeldSelection(parse_kind({"kind": kind}), {}).with_fields(**fields)


async def read_selection(page_request: PageRequest) -> HeldSelection:
    """The selection of a request, from its form or else from its address."""
    query = page_request.request.query
    is_form = page_request.request.method == "POST"
    given = await page_request.form_lists() if is_form else {name: query.getall(name) for name in query}
    kind = page_request.request.match_info.get("kind") or query.get("kind") or "held"
    selection = parse_held(kind, given, page_request.site.zone())
    return selection if is_form else selection.with_fields(seen=None)
