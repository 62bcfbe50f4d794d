"""The rights to read, edit and approve a table."""

from collections.abc import Collection

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import Forbidden, check_name
from esb.admin.request_types import ActingUser
from esb.config.hidden_rows import field_mask
from esb.config.person_names import is_among
from esb.features.drafts.draft import actor_of, is_admin
from esb.features.tables.catalog import read_catalog
from esb.features.tables.requests import NamingCaller
from esb.features.tables.table import Table


def is_responsible(caller: ActingUser, table: Table) -> bool:
    """Whether the caller is an admin, or an editor or approver of the table."""
    return is_admin(caller) or caller.get("user") in (*table.editors, *table.approvers)


def may_list(caller: ActingUser, table: Table) -> bool:
    """Whether the caller may know of a table. The role editor knows only the tables that name the person."""
    return caller.get("user_role") != "editor" or is_responsible(caller, table)


def may_read(caller: ActingUser, table: Table) -> bool:
    """Whether the caller may read a table's rows. Only admins, editors and approvers read one with hidden values."""
    if is_responsible(caller, table):
        return True
    mask = field_mask(table.config)
    compared = [
        text for use in table.uses for text in (use.options.get("on", ""), *use.options.get("when", {}).values())
    ]
    if not table.uses[0].file:
        compared += [cells[table.columns.index("when")] for _, cells in table.rows]
    if table.kind == "lookup":
        compared += table.columns
    reads_hidden = any(mask.hidden_field_in(text, route) for route in ("", *table.routes) for text in compared)
    return may_list(caller, table) and not (reads_hidden or any(map(mask.hides, table.columns)))


def may_name_messages(caller: NamingCaller, table: Table) -> bool:
    """Whether the caller may learn which messages a row has matched, and so a value of these messages."""
    return not caller.get("withhold") or is_responsible(caller, table)


def may_edit(caller: ActingUser, table: Table) -> bool:
    return not table.read_only and (is_admin(caller) or caller.get("user") in table.editors)


def may_approve(caller: ActingUser, table: Table, authors: Collection[str] = ()) -> bool:
    """Whether the caller is an approver of the table, and not one of the draft's `authors`.

    The owner of the socket states a name without proof, which is not enough where changes need signatures.
    """
    is_proven = bool(caller.get("user")) or not table.config.bus.approve
    return is_proven and actor_of(caller) in table.approvers and not is_among(actor_of(caller), authors)


def require_editor(caller: ActingUser, table: Table) -> None:
    if not may_edit(caller, table):
        why = table.read_only or f"{actor_of(caller)} is not among its editors"
        raise Forbidden(f"{table.name} cannot be edited: {why}")


def require_responsible(caller: ActingUser, table: Table) -> None:
    if not is_responsible(caller, table):
        raise Forbidden(f"{actor_of(caller)} is neither an editor nor an approver of {table.name}")


async def list_closed(control: ControlBus, caller: ActingUser, routes: Collection[str]) -> list[str]:
    """Returns the table files of these routes that the caller may not read.

    Cases that are written in a route are its settings, and are not listed.
    """
    tables = (table for table in (await read_catalog(control)).values() if table.uses[0].file)
    return [table.name for table in tables if set(table.routes).intersection(routes) and not may_read(caller, table)]


async def open_table(control: ControlBus, caller: ActingUser, name: str) -> Table:
    """Returns the table with this name if the caller may read it. The name may lack the file's extension.

    Raises UnknownName and Forbidden.
    """
    tables = await read_catalog(control)
    if name not in tables:
        known = [item.name for item in tables.values() if may_list(caller, item)]
        similar = [item for item in known if item.partition(".")[0] == name]
        name = similar[0] if len(similar) == 1 else check_name("table", name, known)
    if not may_read(caller, tables[name]):
        require_responsible(caller, tables[name])
    return tables[name]
