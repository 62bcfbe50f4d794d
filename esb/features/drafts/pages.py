"""The pages of drafts: their list, the editor of the configuration's text, and the plan of a draft."""

from typing import Any, Final

from aiohttp import web

from esb.admin.changes.config_versions import approve_plan
from esb.admin.endpoints.declarations import Handler
from esb.admin.request_parsing import parse_integer
from esb.admin.request_types import ApproveRequest
from esb.admin.serializers import NodeList
from esb.config.sections.waivers import format_waiver
from esb.features.drafts import editing, viewing
from esb.features.drafts.applying import apply_draft
from esb.features.drafts.requests import (
    DraftApplyRequest,
    DraftPlanRequest,
    DraftRequest,
    OpenRequest,
    RevisionRequest,
    SaveRequest,
)
from esb.features.drafts.viewing import plan_draft
from esb.features.page.configuration import (
    describe_refusal,
    offer_held,
    offer_repair,
    read_plan_form,
    render_plan,
    with_untested_logins,
)
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import ActionNotice, MenuEntry, PageRequest, Refused
from esb.features.page.rendering import url
from esb.features.page.waiting_update import after_change

HOME: Final = "/ui/drafts"


async def _read_seen(page_request: PageRequest) -> RevisionRequest:
    """Returns the draft's ID from the URL, and from the form the revision that the person has seen."""
    revision = (await page_request.form()).get("revision", "")[:9]
    return {"draft": page_request.request.match_info["id"], "revision": int(revision) if revision.isdecimal() else 0}


async def list_drafts(page_request: PageRequest) -> web.Response:
    return page_request.render("drafts/list.html", **await page_request.get(viewing.list_drafts))


async def open_file(page_request: PageRequest) -> web.Response:
    """Opens a draft of the file that the form names, or one that ends with the waiver of the form's doubt."""
    form = await page_request.form()
    request = OpenRequest(file=form.get("file"))
    if form.get("doubt"):
        request["append"] = format_waiver(form["doubt"], form.get("place", ""), form.get("why", "").strip())
    draft = await page_request.post(editing.open_file, request)
    return page_request.redirect(url(HOME, draft["draft"]))


async def show_draft(page_request: PageRequest, **values: Any) -> web.Response:
    draft = await page_request.get(viewing.show_draft, DraftRequest(draft=page_request.request.match_info["id"]))
    name = "drafts/request.html" if draft["template"] else "drafts/text.html"
    return page_request.render(name, draft=draft, here=url(HOME, draft["draft"]), **values)


async def save_text(page_request: PageRequest) -> web.Response:
    """Saves the editor's text, and redirects to the page of the pressed button unless the text has errors."""
    form = await page_request.form()
    seen = await _read_seen(page_request)
    text: Any = form.get("text")  # the endpoint refuses a form without it
    try:
        await page_request.post(editing.save_text, SaveRequest(**seen, text=text))
    except Refused as error:
        return await _show_unsaved(page_request, form.get("text", ""), error)
    draft = seen["draft"]
    address = {"plan": url(HOME, draft, "plan"), "try": url("/ui/playground", draft=draft)}.get(form.get("next", ""))
    if address and (await page_request.get(viewing.show_draft, DraftRequest(draft=draft)))["is_valid"]:
        return page_request.redirect(address)
    return page_request.redirect(url(HOME, draft))


async def _show_unsaved(page_request: PageRequest, text: str, error: Refused) -> web.Response:
    """Shows the typed text again after saving has failed, even if its draft is gone."""
    notice = describe_refusal("Not saved", error)
    try:
        return await show_draft(page_request, http_status=error.status, notice=notice, unsaved=text)
    except Refused:
        return page_request.render("drafts/unsaved.html", http_status=error.status, notice=notice, unsaved=text)


async def _act(
    page_request: PageRequest, handler: Handler[RevisionRequest, object], done: str, address: str = ""
) -> web.Response:
    """Posts the draft to an endpoint, and redirects with the notice `done` or with the refusal."""
    seen = await _read_seen(page_request)
    try:
        reason = (await page_request.form()).get("reason", "")
        await page_request.post(handler, RevisionRequest({**seen, "reason": reason}))
    except Refused as error:
        return page_request.redirect(url(HOME, seen["draft"]), describe_refusal("Not done", error))
    return page_request.redirect(address or url(HOME, seen["draft"]), ActionNotice("ok", done))


async def merge(page_request: PageRequest) -> web.Response:
    return await _act(page_request, editing.merge_disk, "The draft has both changes now.")


async def discard(page_request: PageRequest) -> web.Response:
    return await _act(page_request, editing.discard_draft, "The draft is discarded.", HOME)


async def show_plan(page_request: PageRequest) -> web.Response:
    draft = page_request.request.match_info["id"]
    moves = [item for item in page_request.request.query.getall("move", ()) if item]
    last = parse_integer(page_request.request.query.get("last"))
    plan = await page_request.get(plan_draft, DraftPlanRequest(draft=draft, move=",".join(moves), last=last))
    if "errors" in plan:
        return page_request.redirect(
            url(HOME, draft), ActionNotice("failing", "There is no plan.", detail="\n".join(plan["errors"]))
        )
    if not plan["hash"]:
        return page_request.redirect(url(HOME, draft), ActionNotice("info", "The draft changes nothing that runs."))
    nodes = (
        []
        if page_request.refusal("GET", "/nodes")
        else (await page_request.call_path(NodeList, "GET", "/nodes"))["nodes"]
    )
    config = {"approve": plan["approve"], "approvers": plan["approvers"], "reload": "plan"}
    return render_plan(
        page_request,
        "drafts/plan.html",
        plan,
        moves,
        config=config,
        nodes=nodes,
        draft=plan["draft"],
        command=_no_command,
    )


def _no_command(*words: str) -> str:
    """Gives a draft's plan no command line to show, because commands work on the files on disk."""
    return ""


async def apply(page_request: PageRequest) -> web.Response:
    form, moves, fields = await read_plan_form(page_request)
    seen = await _read_seen(page_request)
    request = DraftApplyRequest(**seen, **fields, probe="probe" in form, break_glass="break_glass" in form)
    try:
        response = await page_request.post(apply_draft, request)
    except Refused as error:
        return page_request.redirect(
            url(HOME, seen["draft"], "plan", move=moves), describe_refusal("Not applied", error)
        )
    notice = ActionNotice("ok", f"The file is written, and configuration {response['hash'][:12]} is running.")
    notice = await offer_repair(page_request, offer_held(notice, response["back"]))
    notice = await after_change(
        page_request, response["waiting"], notice, update="update" in form, reason=fields["reason"]
    )
    return page_request.redirect(HOME, with_untested_logins(notice, response["untested_logins"]))


async def sign(page_request: PageRequest) -> web.Response:
    """Adds the person's signature to the plan of a draft, and returns to the plan."""
    form, moves, fields = await read_plan_form(page_request)
    try:
        response = await page_request.post(
            approve_plan, ApproveRequest(**fields, key=form.get("key", ""), wanted=form.get("wanted"))
        )
        notice = ActionNotice("ok", f"The plan is signed by {', '.join(response['signed'])}.")
    except Refused as error:
        notice = describe_refusal("Not signed", error)
    return page_request.redirect(url(HOME, page_request.request.match_info["id"], "plan", move=moves), notice)


_PAGES: Final = (
    Page("GET", HOME, list_drafts),
    Page("POST", HOME, open_file),
    Page("GET", HOME + "/{id}", show_draft),
    Page("POST", HOME + "/{id}", save_text),
    Page("GET", HOME + "/{id}/plan", show_plan),
    Page("POST", HOME + "/{id}/approve", sign),
    Page("POST", HOME + "/{id}/apply", apply),
    Page("POST", HOME + "/{id}/merge", merge),
    Page("POST", HOME + "/{id}/discard", discard),
)
PAGE_PART: Final = PagePart(
    pages=_PAGES,
    menu=[MenuEntry("Drafts", HOME, "edit", "Change", endpoint=("GET", "/drafts"), under="/ui/config")],
)
