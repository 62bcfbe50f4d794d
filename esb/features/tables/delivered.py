"""Processes the messages again that a change of a table affects."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get, post
from esb.admin.repair.effects import without_addresses
from esb.admin.request_parsing import parse_time
from esb.errors import ConfigError
from esb.features.drafts.draft import actor_of
from esb.features.replay.again.handlers import find_differences, start_again
from esb.features.replay.again.report import AgainPreview
from esb.features.replay.again.search import ChangeScope
from esb.features.replay.handlers import ReplayStarted
from esb.features.tables.aftermath import OLD_ROWS_UNFIT, dependent_routes, open_for_action
from esb.features.tables.changes import TableConflict
from esb.features.tables.history import MAX_CHANGES
from esb.features.tables.older_versions import read_contents
from esb.features.tables.replaced_rows import replaced_rows_since
from esb.features.tables.requests import AfterChangeRequest, ProcessAfterChangeRequest
from esb.features.tables.rights import may_name_messages, open_table
from esb.features.tables.table import Table
from esb.features.tables.trial import open_version
from esb.features.tables.views import read_history


@asynccontextmanager
async def _open_change(control: ControlBus, table: Table, change: str, since: float) -> AsyncIterator[ChangeScope]:
    """Opens planners with the table's rows from before a change, to compare messages. Raises TableConflict."""
    content, _ = await read_contents(control, table, change)
    async with AsyncExitStack() as stack:
        try:
            before, _ = await stack.enter_async_context(open_version(control.require_bus(), table, content))
        except ConfigError:
            raise TableConflict(OLD_ROWS_UNFIT) from None
        yield ChangeScope(before, dependent_routes(table), since)


async def _find_start(
    control: ControlBus, table: Table, request: AfterChangeRequest | ProcessAfterChangeRequest
) -> float:
    """Returns the time since which the rows that a change replaced were in force, or 0.0 for no limit.

    Earlier messages are left out, because an order from before a mistyped row went to the target that was right then.
    """
    if request.get("since") or request.get("earlier"):
        return 0.0
    entries = await read_history(control, table, MAX_CHANGES)
    return parse_time(replaced_rows_since(entries, request["change"]) or None) or 0.0


@get(
    "/tables/process-again",
    role="editor",
    payloads="partly",
    payload_field="details",
    example_fields=("findings",),
    is_slow=True,
)
async def preview_after_change(control: ControlBus, request: AfterChangeRequest) -> AgainPreview:
    """What a change makes different, missing or wrongly sent; repeat it with `after` until that is null.

    Sends nothing.
    """
    table = await open_table(control, request, request["table"])
    await control.check_known("target", request.get("target"))
    since = await _find_start(control, table, request)
    async with _open_change(control, table, request["change"], since) as change:
        preview = await find_differences(control, request, change)
    if request.get("withhold"):
        preview["effects"] = without_addresses(preview["effects"])
    return preview if may_name_messages(request, table) else {**preview, "findings": [], "examples": []}


@post("/tables/process-again", seen="configuration", role="editor", is_slow=True)
async def process_after_change(control: ControlBus, request: ProcessAfterChangeRequest) -> ReplayStarted:
    """Starts a replay that sends the deliveries which a change of a table makes different or adds."""
    table = await open_for_action(control, request)
    request = {**request, "actor": actor_of(request), "reason": request.get("reason") or f"{table.name} was changed"}
    await control.check_known("target", request.get("target"))
    since = await _find_start(control, table, request)
    return await start_again(control, request, partial(_open_change, control, table, request["change"], since))
