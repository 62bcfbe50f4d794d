"""Shows and changes the routing tables, decision tables, lookups and holidays of the running configuration.

Begin with `requests.py` and `responses.py`, then `table.py` and `draft.py`. A change passes through `editing.py`,
`review.py`, `applying.py`, `changes.py` and `aftermath.py`. `exchange.py` brings it to the other workers and nodes, and
`open_edits.py` protects it against a deployment.
"""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.control_bus import ControlBus
    from esb.admin.endpoints import Endpoint
    from esb.admin.monitoring.bus_status import WaitingDraft
    from esb.admin.monitoring.status_part import StatusPart
    from esb.admin.request_types import ActingUser
    from esb.admin.serializers import ProblemJson
    from esb.cli.cli_part import CliPart
    from esb.config.model import Config
    from esb.engine.bus import Bus
    from esb.engine.reload import ChangeSteps
    from esb.features.page.page_part import PagePart

NEEDS = ("page", "replay", "drafts", "canary")


@hook
@asynccontextmanager
async def esb_open(bus: Bus) -> AsyncIterator[None]:
    from esb.admin.access.pasted_rights import TableRights
    from esb.features.tables.row_uses import UseRecorder

    bus.parts.add(TableRights(_list_closed))
    uses = bus.parts.add(UseRecorder(bus.running, bus.planners, bus.store))
    bus.maintenance.add("the use of rows", uses.save)
    if not bus.is_test:
        from esb.features.tables.upkeep import check_start, keep_tables

        bus.on_start.append(partial(check_start, bus))
        bus.background["changes of tables"] = partial(keep_tables, bus)
    try:
        yield
    finally:
        await uses.save()


@hook
def esb_change(bus: Bus) -> ChangeSteps:
    from esb.engine.reload import ChangeSteps
    from esb.features.tables.row_uses import UseRecorder

    return ChangeSteps(before_swap=bus.parts[UseRecorder].collect)


@hook
def esb_plan(before: Config, after: Config) -> Sequence[str]:
    from esb.features.tables.open_edits import describe_taken_back

    return list(describe_taken_back(before, after))


@hook
def esb_keep_edits(config: Config) -> dict[str, bytes]:
    from esb.features.tables.open_edits import keep_edits

    return keep_edits(config)


@hook
def esb_drop_edits(config: Config, files: Mapping[str, bytes | None]) -> None:
    from esb.features.tables.open_edits import drop_edits

    drop_edits(config, files)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.tables.endpoints import TABLES_ENDPOINTS

    return TABLES_ENDPOINTS


@hook
def esb_pages() -> PagePart:
    from esb.features.page.page_part import PagePart
    from esb.features.tables import draft_pages, pages

    return PagePart(
        pages=(*pages.PAGES, *draft_pages.PAGES),
        menu=pages.MENU,
        queue_notice=pages.show_missing_of_causes,
        held_correction=pages.find_correction,
        held_notice=pages.show_missing_of_message,
        message_causes=pages.link_tables_of_message,
        route_facts=pages.link_tables_of_route,
    )


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart

    return StatusPart(drafts=_list_waiting, problems=_list_problems)


async def _list_problems(control: ControlBus) -> Sequence[ProblemJson]:
    from esb.features.tables.deployments import list_problems

    return await list_problems(control)


async def _list_waiting(control: ControlBus) -> Sequence[WaitingDraft]:
    if control.bus is None:
        return ()
    from esb.features.tables.waiting import list_waiting

    return await list_waiting(control)


@hook
def esb_cli() -> CliPart:
    from esb.cli.cli_part import CliPart

    return CliPart(before_load=_restore_stored)


async def _list_closed(control: ControlBus, caller: ActingUser, routes: Collection[str]) -> list[str]:
    from esb.features.tables.rights import list_closed

    return await list_closed(control, caller, routes)


def _restore_stored(data_folder: Path) -> bool:
    from esb.features.tables.changes import restore_stored

    return restore_stored(data_folder)
