"""The review of a table's draft, and the decisions about it: apply, approve, send back, merge and discard."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from aiohttp import web

from esb.features.page.page_part import Page
from esb.features.page.time_fields import with_offset
from esb.features.page.visit import Notice, Refused, Visit
from esb.features.tables.grid_pages import leave_ended_draft, parse_field
from esb.features.tables.pages import as_sentences, refusal_notice, table_url
from esb.features.tables.responses import Outcome, Review

SHOWN_CHANGES: Final = 200
_DECISIONS: Final = ("apply", "approve", "reject", "discard", "merge")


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
    """A refusal shows the draft as it is now, with the texts that were typed."""
    form = await visit.form()
    draft = form.get("draft", "")
    fields: dict[str, Any] = {"draft": draft, "revision": parse_field(form, "revision", int)}
    fields["reason"] = form.get("reason", "").strip()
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
    if outcome["state"] == "discarded":
        return visit.redirect(table_url(visit), Notice("info", "The draft is discarded. The table is unchanged."))
    if outcome["state"] != "applied":  # the review says what the draft waits for
        warnings = as_sentences(outcome["warnings"])
        return visit.redirect(review, Notice("attention", warnings) if warnings else None)
    text = as_sentences(["the change is applied", *outcome["notes"], *outcome["warnings"]])
    notice = Notice("attention" if outcome["warnings"] else "ok", text)
    return visit.redirect(table_url(visit, "messages", change=outcome["change"]), notice)


PAGES: Final = (
    Page("GET", "/ui/tables/{name}/review", show_review),
    *(Page("POST", f"/ui/tables/{{name}}/{decision}", partial(decide, decision)) for decision in _DECISIONS),
)
