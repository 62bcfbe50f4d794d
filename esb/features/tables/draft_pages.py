"""The pages that create a draft of a table: the editing grid, an upload, adding a missing row, and undo.

They also show the draft's review, and apply, approve, reject, merge or discard it.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Literal

import msgspec
from aiohttp import web

from esb.admin.request_parsing import BadRequest
from esb.features.page.page_part import Page
from esb.features.page.time_fields import with_offset
from esb.features.page.visit import Notice, Refused, Visit
from esb.features.tables.conditions import UNKNOWN_CELL
from esb.features.tables.pages import ROWS_OF_PAGE, as_sentences, read_rows, refusal_notice, table_of, table_url
from esb.features.tables.responses import DraftJson, Edited, MatchingRows, Outcome, Review, Rows, TableJson

SHOWN_CHANGES: Final = 200
_DECISIONS: Final = ("apply", "approve", "reject", "discard", "merge")

_READ_ROWS: Final = 2 * ROWS_OF_PAGE
"""The script also knows the rows below its page: it inserts before them, and its rows can move there."""


def parse_field(form: Mapping[str, str], name: str, kind: Any) -> Any:
    """Decodes a form field that contains JSON. Returns None for an empty field. Raises BadRequest."""
    try:
        return msgspec.json.decode(form[name], type=kind) if form.get(name) else None
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        raise BadRequest(f"the form's {name} is not readable") from None


def _basis_of(form: Mapping[str, str]) -> dict[str, Any]:
    """Returns the fields that say what an edit builds on: a draft's revision, or else the table's version."""
    if form.get("draft"):
        return {"draft": form["draft"], "revision": parse_field(form, "revision", int)}
    return {"version": form.get("version") or None}


def find_own_draft(visit: Visit, table: TableJson) -> DraftJson | None:
    """The open draft that this person has edited, or None."""
    drafts = [item for item in table["drafts"] if item["state"] == "open"]
    return next((item for item in drafts if not visit.principal.name or visit.principal.name in item["authors"]), None)


def leave_ended_draft(visit: Visit, error: Refused) -> web.Response:
    """Redirects to the table's history if a draft no longer exists. Raises any other error again."""
    if error.status != 404:
        raise error
    return visit.redirect(table_url(visit, "history"), Notice("info", "This draft was applied or discarded."))


async def show_grid(visit: Visit) -> web.Response:
    try:
        found, paging = await read_rows(visit, visit.request.query.get("draft", ""), _READ_ROWS)
    except Refused as error:
        return leave_ended_draft(visit, error)
    table = found["table"]
    if not table["may_edit"]:
        return visit.redirect(table_url(visit))
    if found["draft"] is None:
        own = find_own_draft(visit, table)
        if own:
            return visit.redirect(str(visit.request.rel_url.update_query(draft=own["id"])))
    return visit.render("tables/grid.html", found=found, table=table, draft=found["draft"], paging=paging)


async def read_cells(visit: Visit) -> web.Response:
    """Returns the rows of the grid as JSON for its script.

    The response has the present CSRF token, because the person may have signed in again.
    """
    try:
        found, _ = await read_rows(visit, visit.request.query.get("draft", ""), _READ_ROWS)
    except Refused as error:
        return web.json_response({"title": str(error)}, status=error.status)
    return web.json_response({**found, "csrf": visit.csrf_token})


async def save_cells(visit: Visit) -> web.Response:
    form = await visit.form()
    edits = parse_field(form, "edits", list[dict[str, Any]])
    try:
        edited = await visit.post(Edited, "/tables/edit", table=table_of(visit), **_basis_of(form), edits=edits)
    except Refused as error:
        return web.json_response({"title": str(error)}, status=error.status)
    return web.json_response(edited)


async def match_values(visit: Visit) -> web.Response:
    form = await visit.form()
    values = parse_field(form, "values", dict[str, str])
    try:
        found = await visit.post(
            MatchingRows, "/tables/match", table=table_of(visit), draft=form.get("draft"), values=values
        )
    except Refused as error:
        return web.json_response({"title": str(error)}, status=error.status)
    return web.json_response(found)


async def upload(visit: Visit) -> web.Response:
    """Makes a draft from an uploaded file. The draft is new, unless the form names a draft to replace."""
    form = await visit.form()
    file = (await visit.request.post()).get("file")
    if not isinstance(file, web.FileField):
        return visit.redirect(table_url(visit), Notice("failing", "Choose a CSV file or a workbook first."))
    with file.file:
        content = base64.b64encode(file.file.read()).decode()
    try:
        edited = await visit.post(Edited, "/tables/edit", table=table_of(visit), **_basis_of(form), upload=content)
    except Refused as error:
        return visit.redirect(table_url(visit), refusal_notice(f"{file.filename} was not taken", error))
    draft = edited["draft"]
    if not any(draft["counts"].values()):
        await visit.post(Outcome, "/tables/discard", draft=draft["id"], revision=draft["revision"])
        return visit.redirect(table_url(visit), Notice("info", f"{file.filename} has the same rows as the table."))
    if any(item["row"] for item in edited["errors"]):
        return visit.redirect(table_url(visit, "edit", draft=draft["id"], only="errors"))
    return visit.redirect(table_url(visit, "review", draft=draft["id"]))


async def add_row(visit: Visit) -> web.Response:
    """Puts a row that a message lacks into the person's draft. A second click adds no second row."""
    cells = parse_field(await visit.form(), "cells", dict[str, str]) or {}
    found = await visit.get(Rows, "/tables/rows", table=table_of(visit), limit=1)
    cells = {column["name"]: UNKNOWN_CELL for column in found["columns"] if column["is_condition"]} | cells
    has_key = all(column["name"] in cells for column in found["columns"] if column["is_key"])
    table = found["table"]
    edit = {"op": "put" if has_key else "insert", "cells": cells}
    own = find_own_draft(visit, table)
    basis = {"draft": own["id"], "revision": own["revision"]} if own else {}
    edited = await visit.post(Edited, "/tables/edit", table=table["name"], **basis, edits=[edit])
    text = "Fill in the new row. Its messages are released when the change is applied."
    if any(column["is_condition"] for column in found["columns"]):
        text += " The row matches only these exact values. Empty a condition to match any value."
    notice = Notice("info", text)
    return visit.redirect(table_url(visit, "edit", draft=edited["draft"]["id"], only="changed") + "#fill", notice)


async def undo(visit: Visit) -> web.Response:
    form = await visit.form()
    part = parse_field(form, "part", dict[Literal["key", "column"], str]) or {}
    try:
        edited = await visit.post(
            Edited,
            "/tables/undo",
            table=table_of(visit),
            change=form.get("change"),
            key=part.get("key"),
            column=part.get("column"),
        )
    except Refused as error:
        return visit.redirect(table_url(visit, "history"), refusal_notice("Not undone", error))
    notice = Notice("info", "This draft undoes the change. It takes effect when it is applied.")
    return visit.redirect(table_url(visit, "review", draft=edited["draft"]["id"]), notice)


async def show_review(visit: Visit) -> web.Response:
    if not (draft := visit.request.query.get("draft")):
        return visit.redirect(table_url(visit, "edit"), Notice("info", "Nothing is changed yet."))
    return await _render(visit, draft, {})


async def _render(visit: Visit, draft: str, typed: Mapping[str, str], **values: Any) -> web.Response:
    try:
        review = await visit.get(Review, "/tables/review", draft=draft, limit=SHOWN_CHANGES)
    except Refused as error:
        return leave_ended_draft(visit, error)
    return visit.render("tables/review.html", **review, typed=typed, **values)


async def decide(decision: str, visit: Visit) -> web.Response:
    """Applies, approves, rejects, discards or merges a draft from its review page.

    After a refusal, the review is shown again with the texts that were typed.
    """
    form = await visit.form()
    draft = form.get("draft", "")
    fields: dict[str, Any] = {
        "draft": draft,
        "revision": parse_field(form, "revision", int),
        "reason": form.get("reason", "").strip(),
    }
    if decision == "apply":
        fields |= {"at": with_offset(form.get("at", ""), visit.site.zone()) or None, "update": "update" in form}
    elif decision == "merge":
        fields["prefer"] = form.get("prefer")
    try:
        outcome = await visit.post(Outcome, f"/tables/{decision}", **fields)
    except Refused as error:
        notice = refusal_notice("Nothing was done", error)
        return await _render(visit, draft, form, notice=notice, http_status=error.status)
    review = table_url(visit, "review", draft=draft)
    if decision == "merge":
        return visit.redirect(review, Notice("info", "The draft now builds on the other change. Check it once more."))
    return _show_outcome(visit, outcome)


async def decide_deployment(decision: str, visit: Visit) -> web.Response:
    """Restores the edits that a deployed file lacks, or accepts the file, and shows the outcome."""
    await visit.form()
    try:
        outcome = await visit.post(Outcome, f"/tables/{decision}", table=table_of(visit))
    except Refused as error:
        return visit.redirect(table_url(visit, "history"), refusal_notice("Nothing was done", error))
    return _show_outcome(visit, outcome)


def _show_outcome(visit: Visit, outcome: Outcome) -> web.Response:
    if outcome["state"] == "discarded":
        return visit.redirect(table_url(visit), Notice("info", "The draft is discarded. The table is unchanged."))
    if outcome["draft"] is not None:  # the review says what the draft waits for
        review = table_url(visit, "review", draft=outcome["draft"]["id"])
        warnings = as_sentences(outcome["warnings"])
        return visit.redirect(review, Notice("attention", warnings) if warnings else None)
    text = as_sentences(["the change is applied", *outcome["notes"], *outcome["warnings"]])
    notice = Notice("attention" if outcome["warnings"] else "ok", text)
    return visit.redirect(table_url(visit, "messages", change=outcome["change"]), notice)


PAGES: Final = (
    Page("GET", "/ui/tables/{name}/edit", show_grid),
    Page("GET", "/ui/tables/{name}/cells", read_cells),
    Page("POST", "/ui/tables/{name}/cells", save_cells),
    Page("POST", "/ui/tables/{name}/match", match_values),
    Page("POST", "/ui/tables/{name}/upload", upload),
    Page("POST", "/ui/tables/{name}/add", add_row),
    Page("POST", "/ui/tables/{name}/undo", undo),
    Page("POST", "/ui/tables/{name}/restore", partial(decide_deployment, "restore")),
    Page("POST", "/ui/tables/{name}/accept", partial(decide_deployment, "accept")),
    Page("GET", "/ui/tables/{name}/review", show_review),
    *(Page("POST", f"/ui/tables/{{name}}/{decision}", partial(decide, decision)) for decision in _DECISIONS),
)
