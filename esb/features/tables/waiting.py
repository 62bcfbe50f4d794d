"""The drafts of tables that wait for an approval, for the status and so for alerts."""

from urllib.parse import quote

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import WaitingDraft
from esb.config.person_names import is_among
from esb.features.tables.catalog import read_catalog
from esb.features.tables.draft import TableDraft, is_overtaken, read_drafts
from esb.features.tables.table import Table


async def list_waiting(control: ControlBus) -> list[WaitingDraft]:
    if control.bus is None:
        return []
    drafts = [draft for draft in await read_drafts(control) if draft.state == "submitted"]
    tables = await read_catalog(control) if drafts else {}
    return [_describe(draft, tables[draft.table]) for draft in drafts if draft.table in tables]


def _describe(draft: TableDraft, table: Table) -> WaitingDraft:
    approvers = [name for name in table.approvers if not is_among(name, draft.authors)]
    awaited = " or ".join(approvers) or "an admin"
    need = f"waits for the approval of {awaited}"
    if is_overtaken(table, draft):
        need = "must be combined with a newer change"
    return {
        "name": draft.id,
        "title": f"A change of {table.name} by {', '.join(draft.authors)} {need}",
        "approvers": approvers,
        "routes": list(table.routes),
        "command": f"esb tables review {draft.id}",
        "page": f"/ui/tables/{quote(table.name, safe='')}/review?draft={draft.id}",
    }
