"""Finds the held items of this store that lack a row, or that a change of a table alters."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import tzinfo
from functools import partial
from itertools import batched, product
from typing import Any

from esb.admin.access.redactor import Received, masking_redactor
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.held.failed_deliveries import try_stored
from esb.admin.held.seen_items import MAX_ROWS
from esb.admin.held.stored_items import StoredItem, read_stored
from esb.admin.messages.message_names import name_messages
from esb.admin.messages.past_configs import running_replanner
from esb.admin.repair.commands import DEAD_REPLAY
from esb.admin.repair.comparison import Rules
from esb.admin.repair.inputs import Inputs
from esb.admin.repair.kinds import UNPAIRED
from esb.admin.request_parsing import KINDS, BadRequest
from esb.admin.store.dead_letter_queries import DeadLetter, Selection, read_dead_letters
from esb.admin.store.message_queries import HeldQueue
from esb.admin.store.replay import Selected
from esb.dry_run.differences import FAILED_STATES
from esb.dry_run.replan import Replanner, ReplanResult
from esb.engine.routing.purpose import MissedRow, previewing
from esb.errors import MessageError, NotReady, StoreError
from esb.features.replay.job import BATCH_ITEMS
from esb.features.tables import rights
from esb.features.tables.catalog import read_catalog
from esb.features.tables.conditions import write_cell
from esb.features.tables.requests import MissingRequest
from esb.features.tables.responses import MissingRow, MissingRows
from esb.features.tables.table import Table
from esb.message.masking import Mask
from esb.message.xml.element_text import operand_text

MAX_SEARCHED = 200
"""The number of held messages of each route and kind that are searched for missing rows."""
MAX_EXAMPLES = 5
"""The number of messages that are named for a row."""
_AFTER_DELIVERIES = (sys.maxsize, 0)
"""The position in a list of held items from which on it has only messages."""


async def examine_held[T](
    control: ControlBus,
    selections: Sequence[Selection],
    examine: Callable[[StoredItem], T],
    limit: int = MAX_ROWS,
    *,
    only_messages: bool = False,
) -> AsyncIterator[tuple[HeldQueue, DeadLetter, T]]:
    """Calls `examine` in a thread for each selected held item, and yields the items with a truthy result."""
    after = _AFTER_DELIVERIES if only_messages else (0, 0)
    for kind, selection in product(KINDS, selections):
        letters = await control.query(read_dead_letters, kind, selection, limit=limit, after=after)
        for batch in batched(letters, BATCH_ITEMS, strict=False):
            rows = [Selected(item.row, item.kind == "message") for item in batch]
            items = await control.query(read_stored, rows)
            results: list[T] = await asyncio.to_thread(list, map(examine, items))
            for item, found in zip(items, results, strict=True):
                if found:
                    yield kind, item.letter, found


async def _exceeds_search(control: ControlBus, selections: Sequence[Selection]) -> bool:
    """Whether more messages are held than are searched for missing rows."""
    for kind, selection in product(KINDS, selections):
        letters = await control.query(
            read_dead_letters, kind, selection, limit=MAX_SEARCHED + 1, after=_AFTER_DELIVERIES
        )
        if len(letters) > MAX_SEARCHED:
            return True
    return False


def of_routes(routes: Collection[str]) -> list[Selection]:
    return [Selection(route=route) for route in routes]


def _plan_message(replanner: Replanner, item: StoredItem) -> ReplanResult | None:
    if item.sent is None and (item.message.body is not None or item.message.body_file is not None):
        with suppress(KeyError, OSError, StoreError, NotReady), previewing():
            return replanner.plan(item.message)
    return None


def _missed_rows(replanner: Replanner, item: StoredItem) -> Sequence[MissedRow]:
    """Plans a held message again, and returns the table rows that it looked for in vain if it fails."""
    result = _plan_message(replanner, item)
    return result.missed_rows if result is not None and result.state in FAILED_STATES else ()


def has_its_row_now(
    table: Table, before: Replanner, after: Replanner, with_rows: Collection[str], item: StoredItem
) -> bool:
    """Whether a held message failed for lack of a row of this table, and passes after the change.

    It is false for a duplicate or a conflict, which only an operator may send. `with_rows` are the hashes of
    configurations that had the change already.
    """
    if item.letter.cause in ("duplicate", "conflict") or item.message.config_hash in with_rows:
        return False
    lacked = any(missed.section == use.place[:2] for missed in _missed_rows(before, item) for use in table.uses)
    result = _plan_message(after, item) if lacked else None
    return result is not None and result.state not in FAILED_STATES


def is_altered(before: Inputs, after: Inputs, item: StoredItem) -> bool:
    """Whether a change of a table gives a held item another outcome.

    It is false for a delivery that was corrected, is parked or may have arrived, because that needs an operator.
    """
    if item.sent is not None and (item.letter.edited or item.sent.delivery.maybe_sent or item.letter.state != "dead"):
        return False
    with previewing():
        old, new = (try_stored(item, Rules(inputs=side, command=DEAD_REPLAY), Mask(())) for side in (before, after))
    if new.cause in UNPAIRED:
        return old.cause is not new.cause
    if new.verdict == "passes":
        return old.verdict == "fails"
    return new.verdict in ("changes", "elsewhere") and bool(new.outputs) and old.outputs != new.outputs


@get(
    "/tables/missing",
    role="editor",
    payloads="partly",
    payload_field="cells",
    example_fields=("examples",),
    is_slow=True,
)
async def list_missing(control: ControlBus, request: MissingRequest) -> MissingRows:
    """Lists the table rows that held messages lack.

    The keys of these rows are message content, which a person who may add a row sees in any case.
    """
    tables = list((await read_catalog(control)).values())
    if request.get("table"):
        tables = [await rights.open_table(control, request, request["table"])]
    elif not request.get("id"):
        raise BadRequest("name a table, or the id of a message")
    may_see = rights.may_edit if request.get("withhold") else rights.may_read
    tables = [table for table in tables if table.uses[0].file and may_see(request, table)]
    selections = of_routes({route for table in tables for route in table.routes})
    selections = [Selection(ids=(request["id"],))] if request.get("id") and tables else selections
    is_partial = await _exceeds_search(control, selections)
    rows: dict[str, MissingRow] = {}
    examine = partial(_missed_rows, running_replanner(control.require_bus()))
    async for _, letter, missed in examine_held(control, selections, examine, MAX_SEARCHED, only_messages=True):
        for table, values in _find_values(control, tables, missed[-1]):
            shown = await _without_hidden(control, letter, values)
            cells = await asyncio.to_thread(_write_cells, table, shown, control.require_bus().services.zone)
            name = f"{table.name}: {', '.join(cells.values())}"
            row = rows.setdefault(
                name,
                {
                    "name": name,
                    "table": table.name,
                    "cells": cells,
                    "count": 0,
                    "is_partial": is_partial,
                    "examples": [],
                    "may_edit": rights.may_edit(request, table),
                },
            )
            row["count"] += 1
            if row["count"] <= MAX_EXAMPLES:
                names = await name_messages(control, [letter.id])
                row["examples"].append({"id": letter.id, "name": names.get(letter.id, "")})
    return {"missing": list(rows.values())}


def _find_values(
    control: ControlBus, tables: Sequence[Table], missed: MissedRow
) -> list[tuple[Table, Mapping[str, Any]]]:
    """Returns the table in which a row was missed, with the known cells of that row; [] if there is none."""
    uses = [(table, use) for table in tables for use in table.uses if use.place[:2] == missed.section]
    for table, use in uses:
        if "on" in use.options:
            with suppress(MessageError), previewing():
                key = control.require_bus().services.expression(use.options["on"]).program.evaluate(missed.values)
                found = {"key": operand_text(key)}
                if isinstance(found["key"], str):  # no row can match another value
                    return [(table, found)]
        elif "when" in use.options:
            mask = Mask(table.config.hidden_fields)
            visible = [name for name, text in use.options["when"].items() if not mask.hidden_field_in(text)]
            columns = dict(zip(table.columns_of(use), table.columns, strict=True))
            return [(table, {columns[name]: missed.values[name] for name in visible})]
        elif use.kind != "holidays":
            return [(table, missed.values)]
    return []


def _write_cells(table: Table, values: Mapping[str, Any], zone: tzinfo) -> dict[str, str]:
    if table.has_conditions:
        return {name: write_cell(table, name, value, zone) for name, value in values.items()}
    return {name: str(value) for name, value in values.items() if value is not None}


async def _without_hidden(control: ControlBus, letter: DeadLetter, values: Mapping[str, Any]) -> dict[str, Any]:
    """Leaves out the values that are hidden in a held message, and all lists and objects."""
    journey = await control.past_configs.read_journey(letter.id)
    body = await control.access.read_shown(journey.body, journey.body_file)
    redactor = await masking_redactor(control.config, {}).with_message(Received.of(journey, body))
    texts = {name: str(value) for name, value in values.items() if not isinstance(value, dict | list)}
    return {name: values[name] for name, text in texts.items() if redactor.redact_text(f'"{text}"') == f'"{text}"'}
