"""Counts the waiting and held items of all workers and nodes, because an edit of a table changes the rows of all."""

from collections import Counter
from typing import Final, TypedDict

from esb.admin.api.members import Members
from esb.admin.changes import removed_rows
from esb.admin.changes.removed_rows import StoredPart
from esb.admin.control_bus import ControlBus, create_control_bus
from esb.admin.endpoints.declarations import get
from esb.admin.request_types import NoParameters
from esb.admin.store.message_queries import nest_counts
from esb.engine.bus import Bus

OPEN_ITEMS_PATH: Final = "/tables/open-items"


class OpenItems(TypedDict):
    """The numbers of waiting and held items, by the kind of their part and its name in the store."""

    counts: dict[str, dict[str, int]]


@get(OPEN_ITEMS_PATH, role="admin", is_internal=True)
async def read_open_items(control: ControlBus, request: NoParameters) -> OpenItems:
    """For workers and nodes: the numbers of waiting and held items."""
    counts = await control.query(removed_rows.read_open_items)
    return {"counts": nest_counts((kind, name, count) for (kind, name), count in counts.items())}


async def count_open_items(bus: Bus) -> tuple[Counter[StoredPart], list[str]]:
    """Returns the numbers of open items, and the names of the workers and nodes that do not answer."""
    found = await Members(create_control_bus(bus)).read(OPEN_ITEMS_PATH)
    counts = {(kind, name): count for kind, named in found["counts"].items() for name, count in named.items()}
    return Counter(counts), [member["name"] for member in found["absent"] or ()]
