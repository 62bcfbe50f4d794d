"""The pages that create a draft of a table: the editing grid, an upload, adding a missing row, and undo.

They also show the draft's review, and apply, approve, reject, merge or discard it.
"""

import base64
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Literal

import msgspec
from aiohttp import web

from esb.admin.endpoints.declarations import Handler
from esb.admin.request_parsing import BadRequest
from esb.features.page.page_part import Page
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.time_fields import with_offset
from esb.features.tables.applying import approve_draft, discard_draft, reject_draft, submit_draft
from esb.features.tables.conditions import UNKNOWN_CELL
from esb.features.tables.deciding import accept_file, restore_changes
from esb.features.tables.editing import edit_table, merge_draft, undo_change
from esb.features.tables.pages import ROWS_OF_PAGE, as_sentences, read_rows, refusal_notice, table_of, table_url
from esb.features.tables.requests import (
    DecisionRequest,
    DraftAction,
    EditRequest,
    MatchRequest,
    ReviewRequest,
    RowsRequest,
    UndoRequest,
)
from esb.features.tables.responses import DraftJson, TableJson, TableOutcome
from esb.features.tables.review import review_draft
from esb.features.tables.views import match_rows, show_rows

SHOWN_CHANGES: Final = 200
_DECISIONS: Final[Mapping[str, Handler[Any, Any]]] = frozendict(
    apply=submit_draft, approve=approve_draft, reject=reject_draft, discard=discard_draft, merge=merge_draft
)

_READ_ROWS: Final = 2 * ROWS_OF_PAGE
"""The script also knows the rows below its page: it inserts before them, and its rows can move there."""


def parse_field(form: Mapping[str, str], name: str, kind: Any) -> Any:
    """Decodes a form field that contains JSON. Returns None for an empty field. Raises BadRequest."""
    try:
        return msgspec.json.decode(form[name], type=kind) if form.get(name) else None
    except msgspec.DecodeError, UnicodeError, RecursionError:
        raise BadRequest(f"the form's {name} is not readable") from None


def _read_basis(page_request: PageRequest, form: Mapping[str, str]) -> EditRequest:
    """Returns the request fields that name what a form has edited: the table's version, and a draft's revision."""
    basis = EditRequest(table=table_of(page_request), version=form.get("version") or None)
    if form.get("draft"):
        basis |= {"draft": form["draft"], "revision": parse_field(form, "revision", int)}
    return basis


def find_own_draft(page_request: PageRequest, table: TableJson) -> DraftJson | None:
    """The open draft that this person has edited, or None. An undo is none: it may have been opened only to look."""
    drafts = [item for item in table["drafts"] if item["state"] == "open" and not item["undoes"]]
    return next(
        (item for item in drafts if not page_request.principal.name or page_request.principal.name in item["authors"]),
        None,
    )


def _describe_continued(draft: DraftJson) -> str:
    """Says what an earlier draft changes already, because the grid shows neither removed rows nor other pages."""
    changes = ", ".join(f"{count:,} {kind}" for kind, count in draft["counts"].items() if count)
    return f"You continue your earlier draft. Its rows so far: {changes or 'none changed'}."


def leave_ended_draft(page_request: PageRequest, error: Refused) -> web.Response:
    """Redirects to the table's history if a draft no longer exists. Raises any other error again."""
    if error.status != 404:
        raise error
    return page_request.redirect(
        table_url(page_request, "history"), ActionNotice("info", "This draft was applied or discarded.")
    )


async def show_grid(page_request: PageRequest) -> web.Response:
    try:
        found, paging = await read_rows(page_request, page_request.request.query.get("draft", ""), _READ_ROWS)
    except Refused as error:
        return leave_ended_draft(page_request, error)
    table = found["table"]
    if not table["may_edit"]:
        return page_request.redirect(table_url(page_request, q=page_request.request.query.get("q")))
    if found["draft"] is None:
        own = find_own_draft(page_request, table)
        if own:
            address = page_request.request.rel_url.update_query(draft=own["id"])
            return page_request.redirect(str(address), ActionNotice("info", _describe_continued(own)))
    return page_request.render("tables/grid.html", found=found, table=table, draft=found["draft"], paging=paging)


async def read_cells(page_request: PageRequest) -> web.Response:
    """Returns the rows of the grid as JSON for its script.

    The response has the present CSRF token, because the person may have signed in again.
    """
    try:
        found, _ = await read_rows(page_request, page_request.request.query.get("draft", ""), _READ_ROWS)
    except Refused as error:
        return web.json_response({"title": str(error)}, status=error.status)
    return web.json_response({**found, "csrf": page_request.csrf_token})


async def save_cells(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    edits = parse_field(form, "edits", list[dict[str, Any]])
    try:
        request: EditRequest = {**_read_basis(page_request, form), "edits": edits, "onto": form.get("onto")}
        edited = await page_request.post(edit_table, request)
    except Refused as error:
        return web.json_response({"title": str(error)}, status=error.status)
    return web.json_response(edited)


async def match_values(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    values = parse_field(form, "values", dict[str, str])
    try:
        found = await page_request.post(
            match_rows, MatchRequest(table=table_of(page_request), draft=form.get("draft"), values=values)
        )
    except Refused as error:
        return web.json_response({"title": str(error)}, status=error.status)
    return web.json_response(found)


async def upload(page_request: PageRequest) -> web.Response:
    """Makes a draft from an uploaded file. The draft is new, unless the form names a draft to replace."""
    form = await page_request.form()
    file = page_request.posted.files.get("file")
    if file is None:
        return page_request.redirect(
            table_url(page_request), ActionNotice("failing", "Choose a CSV file or a workbook first.")
        )
    content = base64.b64encode(file.content).decode()
    try:
        edited = await page_request.post(
            edit_table, EditRequest({**_read_basis(page_request, form), "upload": content})
        )
    except Refused as error:
        return page_request.redirect(table_url(page_request), refusal_notice(f"{file.filename} was not taken", error))
    draft = edited["draft"]
    if not any(draft["counts"].values()):
        await page_request.post(discard_draft, DraftAction(draft=draft["id"], revision=draft["revision"]))
        return page_request.redirect(
            table_url(page_request), ActionNotice("info", f"{file.filename} changes no row of the table.")
        )
    if any(item["row"] for item in edited["errors"]):
        return page_request.redirect(table_url(page_request, "edit", draft=draft["id"], only="errors"))
    return page_request.redirect(table_url(page_request, "review", draft=draft["id"]))


async def add_row(page_request: PageRequest) -> web.Response:
    """Puts a row that a message lacks into the person's draft. A second click adds no second row."""
    cells = parse_field(await page_request.form(), "cells", dict[str, str]) or {}
    found = await page_request.get(show_rows, RowsRequest(table=table_of(page_request), limit=1))
    cells = {column["name"]: UNKNOWN_CELL for column in found["columns"] if column["is_condition"]} | cells
    has_key = all(column["name"] in cells for column in found["columns"] if column["is_key"])
    table = found["table"]
    request = EditRequest(table=table["name"], edits=[{"op": "put" if has_key else "insert", "cells": cells}])
    own = find_own_draft(page_request, table)
    if own:
        request |= {"draft": own["id"], "revision": own["revision"]}
    edited = await page_request.post(edit_table, request)
    text = "Fill in the new row. Its messages are released when the change is applied."
    if any(column["is_condition"] for column in found["columns"]):
        text += " The row matches only these exact values. Empty a condition to match any value."
    if own:
        text += f" {_describe_continued(own)}"
    notice = ActionNotice("info", text)
    return page_request.redirect(
        table_url(page_request, "edit", draft=edited["draft"]["id"], only="changed") + "#fill", notice
    )


async def undo(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    part = parse_field(form, "part", dict[Literal["key", "column"], str]) or {}
    try:
        edited = await page_request.post(
            undo_change,
            UndoRequest(
                table=table_of(page_request),
                change=form.get("change", ""),
                key=part.get("key"),
                column=part.get("column"),
            ),
        )
    except Refused as error:
        return page_request.redirect(table_url(page_request, "history"), refusal_notice("Not undone", error))
    notice = ActionNotice("info", "This draft undoes the change. It takes effect when it is applied.")
    if not any(edited["draft"]["counts"].values()):
        notice = ActionNotice(
            "attention", "This draft changes no row, because the running rows lack that change already."
        )
    return page_request.redirect(table_url(page_request, "review", draft=edited["draft"]["id"]), notice)


async def show_review(page_request: PageRequest) -> web.Response:
    if not (draft := page_request.request.query.get("draft")):
        return page_request.redirect(table_url(page_request, "edit"), ActionNotice("info", "Nothing is changed yet."))
    return await _render(page_request, draft, {})


async def _render(page_request: PageRequest, draft: str, typed: Mapping[str, str], **values: Any) -> web.Response:
    try:
        review = await page_request.get(review_draft, ReviewRequest(draft=draft, limit=SHOWN_CHANGES))
    except Refused as error:
        return leave_ended_draft(page_request, error)
    return page_request.render("tables/review.html", **review, typed=typed, **values)


async def decide(decision: str, page_request: PageRequest) -> web.Response:
    """Applies, approves, rejects, discards or merges a draft from its review page.

    After a refusal, the review is shown again with the texts that were typed.
    """
    form = await page_request.form()
    draft = form.get("draft", "")
    fields: dict[str, Any] = {
        "draft": draft,
        "revision": parse_field(form, "revision", int),
        "reason": form.get("reason", "").strip(),
    }
    if decision == "apply":
        fields |= {"at": with_offset(form.get("at", ""), page_request.site.zone()) or None, "update": "update" in form}
    elif decision == "merge":
        fields |= {"prefer": form.get("prefer"), "against": form.get("against")}
    try:
        outcome = await page_request.post(_DECISIONS[decision], fields)
    except Refused as error:
        notice = refusal_notice("Nothing was done", error)
        return await _render(page_request, draft, form, notice=notice, http_status=error.status)
    review = table_url(page_request, "review", draft=draft)
    if decision == "merge":
        return page_request.redirect(
            review, ActionNotice("info", "The draft now builds on the other change. Check it once more.")
        )
    return _show_outcome(page_request, outcome)


async def decide_deployment(handler: Handler[DecisionRequest, TableOutcome], page_request: PageRequest) -> web.Response:
    """Restores the edits that a deployed file lacks, or accepts the file, and shows the outcome."""
    seen = (await page_request.form()).get("deployment")
    try:
        outcome = await page_request.post(handler, DecisionRequest(table=table_of(page_request), deployment=seen))
    except Refused as error:
        return page_request.redirect(table_url(page_request, "history"), refusal_notice("Nothing was done", error))
    return _show_outcome(page_request, outcome)


def _show_outcome(page_request: PageRequest, outcome: TableOutcome) -> web.Response:
    if outcome["state"] == "discarded":
        return page_request.redirect(
            table_url(page_request), ActionNotice("info", "The draft is discarded. The table is unchanged.")
        )
    if outcome["draft"] is not None:  # the review says what the draft waits for
        review = table_url(page_request, "review", draft=outcome["draft"]["id"])
        warnings = as_sentences(outcome["warnings"])
        return page_request.redirect(review, ActionNotice("attention", warnings) if warnings else None)
    text = as_sentences(["the change is applied", *outcome["notes"], *outcome["warnings"]])
    notice = ActionNotice("attention" if outcome["warnings"] else "ok", text)
    return page_request.redirect(table_url(page_request, "messages", change=outcome["change"]), notice)


PAGES: Final = (
    Page("GET", "/ui/tables/{name}/edit", show_grid),
    Page("GET", "/ui/tables/{name}/cells", read_cells),
    Page("POST", "/ui/tables/{name}/cells", save_cells),
    Page("POST", "/ui/tables/{name}/match", match_values),
    Page("POST", "/ui/tables/{name}/upload", upload),
    Page("POST", "/ui/tables/{name}/add", add_row),
    Page("POST", "/ui/tables/{name}/undo", undo),
    Page("POST", "/ui/tables/{name}/restore", partial(decide_deployment, restore_changes)),
    Page("POST", "/ui/tables/{name}/accept", partial(decide_deployment, accept_file)),
    Page("GET", "/ui/tables/{name}/review", show_review),
    *(Page("POST", f"/ui/tables/{{name}}/{decision}", partial(decide, decision)) for decision in _DECISIONS),
)
