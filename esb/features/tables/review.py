"""The review of a draft: its changed cells, errors and conflicts, and its effect on the last messages."""

import asyncio
from collections.abc import Sequence
from functools import partial
from itertools import chain, islice
from typing import Final

from esb.admin.api.name_fields import translate_names
from esb.admin.changes.config_plan import DEFAULT_LAST, count_waiting, impact_json
from esb.admin.changes.impact_view import ImpactJson, hide_in_impact
from esb.admin.changes.impact_words import MAX_SHOWN, count_tested, describe_effect, describe_impact
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.messages.message_names import name_messages
from esb.admin.messages.past_configs import running_replanner
from esb.admin.request_parsing import BadRequest, parse_limit
from esb.admin.store_access import open_read_access
from esb.dry_run.impact import ImpactComparison, compare_newest
from esb.dry_run.replan import Replanner
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import counted
from esb.features.tables import history
from esb.features.tables.aftermath import targets_of
from esb.features.tables.catalog import with_feeding_routes
from esb.features.tables.cell_checks import check_cells
from esb.features.tables.conflicts import find_conflicts, is_superseded, version_of_others
from esb.features.tables.differences import compare_rows
from esb.features.tables.draft import DraftRows, TableDraft, draft_json, keep_load_errors, open_draft, read_rows
from esb.features.tables.held_items import examine_held, has_its_row_now, of_routes
from esb.features.tables.load_errors import FaultyRows, open_rows, problem_of_table
from esb.features.tables.open_edits import read_disk
from esb.features.tables.readings import cells_of_changes, read_cells
from esb.features.tables.requests import ReviewRequest
from esb.features.tables.responses import CellProblem, Review, RowChange
from esb.features.tables.rights import may_name_messages
from esb.features.tables.slips import find_slips, find_taken_back
from esb.features.tables.table import Table
from esb.features.tables.template_rows import describe_rows
from esb.features.tables.views import describe_tables

MAX_WARNINGS: Final = 100
_AGE_OF_UPLOAD: Final = frozendict(
    merged="the table was changed since this download. The draft has only the changes made in the workbook",
    outdated="the workbook is of an older version that is no longer stored, and takes back every change since then",
)
MAX_NAMED: Final = 20
"""Messages that are named for each effect."""


@get(
    "/tables/review",
    role="editor",
    payloads="partly",
    payload_field="details",
    example_fields=("messages",),
    ask="first",
)
async def review_draft(control: ControlBus, request: ReviewRequest) -> Review:
    """Returns a draft's changes, errors and conflicts, and its effect on recent messages. No row is changed."""
    if not 1 <= request.get("last", DEFAULT_LAST) <= 10_000:
        raise BadRequest("last must be 1 to 10000")
    table, draft = await open_draft(control, request, request["draft"])
    content = await read_rows(control, table, draft)
    changes = await asyncio.to_thread(compare_rows, table, content.base, content.rows)
    shown = changes[: parse_limit(request, 500)]
    review: Review = {
        "table": (await describe_tables(control, request, [table]))[0],
        "draft": draft_json(request, table, draft),
        "columns": table.columns,
        "changes": shown,
        "readings": await asyncio.to_thread(read_cells, table, content.rows, cells_of_changes(table, shown)),
        "errors": await asyncio.to_thread(check_cells, table, content.rows),
        "warnings": [],
        "against": await asyncio.to_thread(version_of_others, table),
        "conflicts": await find_conflicts(control, table, draft, content),
        "summary": [],
        "effects": [],
        "impact": None,
        "waiting": [],
        "can_apply": False,
    }
    if 2 * (removed := draft.counts["removed"]) > len(content.base):
        review["warnings"].append(problem_of_table(table, f"{removed:,} of {len(content.base):,} rows are removed"))
    review["warnings"] += await _find_unmeant(control, table, draft, content, changes)
    if is_superseded(table, await asyncio.to_thread(read_disk, table.config, table.name)):
        text = f"the file still has the rows from before the {table.superseded.cause}. This draft replaces them"
        review["warnings"].append(problem_of_table(table, text))
    elif not changes and draft.replaces_file and not draft.decision:
        review["warnings"].append(
            problem_of_table(table, "the running rows stay, and replace the other rows in the file")
        )
    if not (changes or draft.replaces_file) or review["errors"] or any(item["blocks"] for item in review["conflicts"]):
        return review
    return await _test_rows(control, request, table, draft, content, review)


async def _test_rows(
    control: ControlBus, request: ReviewRequest, table: Table, draft: TableDraft, content: DraftRows, review: Review
) -> Review:
    """Loads the configuration with the rows, and adds its errors or their effects. The grid gets the errors too."""
    try:
        async with open_rows(control.require_bus(), table, content.rows) as (changed, warnings):
            await _add_effects(control, request, table, changed, review)
            await _add_template_rows(control, table, changed, review)
        review["warnings"] += warnings
    except FaultyRows as error:
        review["errors"] = error.errors
    keep_load_errors(draft, review["errors"])
    review["draft"] = draft_json(request, table, draft)
    review["can_apply"] = not (review["errors"] or table.read_only)
    return review


async def _find_unmeant(
    control: ControlBus, table: Table, draft: TableDraft, content: DraftRows, changes: Sequence[RowChange]
) -> list[CellProblem]:
    """Warns of changes that were probably not intended, but come from a spreadsheet or an outdated upload."""
    may_take_back = draft.upload in ("outdated", "unknown")
    past = await control.query(history.read_changes, table.name, history.MAX_CONTENTS) if may_take_back else []
    found = chain(find_taken_back(table, changes, past), find_slips(table, content, changes))
    notes = [problem_of_table(table, _AGE_OF_UPLOAD[draft.upload])] if draft.upload in _AGE_OF_UPLOAD else []
    return [*notes, *await asyncio.to_thread(list, islice(found, MAX_WARNINGS))]


async def _add_template_rows(control: ControlBus, table: Table, changed: Replanner, review: Review) -> None:
    """Tells the approver where the messages of each changed row will go, and how many held ones it releases."""
    if not table.templates:
        return
    bus = control.require_bus()
    lines = await describe_rows(bus, changed.config)
    examine = partial(has_its_row_now, table, running_replanner(bus), changed, ())
    released = [item async for item in examine_held(control, of_routes(table.routes), examine, only_messages=True)]
    if released:
        lines.append(f"{counted(len(released), 'held message', 'held messages')} will be released")
    review["warnings"] += [problem_of_table(table, line) for line in lines]


async def _add_effects(
    control: ControlBus, request: ReviewRequest, table: Table, changed: Replanner, review: Review
) -> None:
    """Plans recent messages with the running and the changed table, and adds the differences to `review`."""
    if table.kind == "holidays" and table.name not in table.config.holiday_files:
        review["summary"] = ["holidays change only when messages are sent, not their content"]
        return
    bus = control.require_bus()
    stores = list(find_stores(bus.cluster.workers.folder).values())
    comparison = await asyncio.to_thread(ImpactComparison, running_replanner(bus), changed, MAX_NAMED)
    routes = await asyncio.to_thread(with_feeding_routes, bus.config, table.routes)
    compared = await asyncio.to_thread(compare_newest, comparison, stores, request.get("last", DEFAULT_LAST), routes)
    impact = impact_json(compared, control.names)
    if request.get("withhold"):
        impact = hide_in_impact(impact)
    if not may_name_messages(request, table):
        impact["groups"] = [{**group, "examples": []} for group in impact["groups"]]
    review["impact"] = translate_names(impact, ImpactJson, control.names.inverse)  # the endpoint translates it back
    review["summary"] = list(describe_impact(impact))
    if bus.cluster.node.is_clustered:
        review["summary"].append("messages that other machines have accepted were not tested")
    groups = sorted(impact["groups"], key=lambda group: -group["count"])[:MAX_SHOWN]
    names = dict[str, str]()
    for store in stores:
        with open_read_access(store) as access:
            ids = [id for group in groups for id in group["examples"]]
            names |= await name_messages(ControlBus(bus.config, access, None), ids)
    review["effects"] = [
        {
            "text": f"{count_tested(group['count'], impact)} would {describe_effect(group)}"
            + f" (route {group['route']})" * (len(routes) > 1),
            "kind": group["kind"],
            "count": group["count"],
            "details": list(group["details"]),
            "messages": [{"id": id, "name": names.get(id, "")} for id in group["examples"]],
        }
        for group in groups
    ]
    waiting = await asyncio.to_thread(count_waiting, stores)
    targets = await asyncio.to_thread(targets_of, table)
    review["waiting"] = [{"target": name, "waiting": waiting[name]} for name in targets if waiting.get(name)]
