"""Shows and changes the routing tables, decision tables, lookups and holidays of the running configuration.

Begin with `requests.py` and `responses.py`, then `table.py` and `draft.py`. A change passes through `editing.py`,
`review.py`, `applying.py`, `changes.py` and `aftermath.py`. `exchange.py` brings it to the other workers and nodes, and
`open_edits.py` protects it against a deployment.
"""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from esb.hooks import hook
lazy from esb.admin.access.pasted_rights import TableRights
lazy from esb.admin.control_bus import ControlBus
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.admin.request_types import ActingUser
lazy from esb.cli.cli_part import CliPart
lazy from esb.config.model import Config
lazy from esb.engine.bus import Bus
lazy from esb.engine.reload import ChangeSteps
lazy from esb.features.page.page_part import PagePart
lazy from esb.features.tables import (
    aftermath,
    applying,
    deciding,
    delivered,
    draft_pages,
    editing,
    exchange,
    held_items,
    open_items,
    pages,
    review,
    views,
)
lazy from esb.features.tables.changes import restore_stored
lazy from esb.features.tables.deployments import list_problems
lazy from esb.features.tables.open_edits import describe_taken_back, drop_edits, keep_edits
lazy from esb.features.tables.rights import list_closed
lazy from esb.features.tables.row_uses import UseRecorder
lazy from esb.features.tables.upkeep import check_start, keep_tables
lazy from esb.features.tables.waiting import list_waiting

NEEDS = ("page", "replay", "drafts", "canary")


@hook
@asynccontextmanager
async def esb_open(bus: Bus) -> AsyncIterator[None]:
    bus.parts.add(TableRights(_list_closed))
    uses = bus.parts.add(UseRecorder(bus.running, bus.planners, bus.store))
    bus.maintenance.add("the use of rows", uses.save)
    if not bus.is_test:
        bus.on_start.append(partial(check_start, bus))
        bus.background["changes of tables"] = partial(keep_tables, bus)
    try:
        yield
    finally:
        await uses.save()


@hook
def esb_change(bus: Bus) -> ChangeSteps:
    return ChangeSteps(before_swap=bus.parts[UseRecorder].collect)


@hook
def esb_plan(before: Config, after: Config) -> Sequence[str]:
    return list(describe_taken_back(before, after))


@hook
def esb_keep_edits(config: Config) -> dict[str, bytes]:
    return keep_edits(config)


@hook
def esb_drop_edits(config: Config, files: Mapping[str, bytes | None]) -> None:
    drop_edits(config, files)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(
        aftermath, applying, deciding, delivered, editing, exchange, held_items, open_items, review, views
    )


@hook
def esb_pages() -> PagePart:
    return PagePart(
        pages=(*pages.PAGES, *draft_pages.PAGES),
        menu=pages.MENU,
        queue_notice=pages.show_missing_of_causes,
        held_correction=pages.find_correction,
        held_notice=pages.show_missing_of_message,
        message_causes=pages.link_tables_of_message,
        partner_row=pages.show_row_of_partner,
        route_facts=pages.link_tables_of_route,
    )


@hook
def esb_status() -> StatusPart:
    return StatusPart(drafts=list_waiting, problems=list_problems)


@hook
def esb_cli() -> CliPart:
    return CliPart(before_load=_restore_stored)


async def _list_closed(control: ControlBus, caller: ActingUser, routes: Collection[str]) -> list[str]:
    return await list_closed(control, caller, routes)


def _restore_stored(data_folder: Path) -> bool:
    return restore_stored(data_folder)
