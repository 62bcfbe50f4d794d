"""The pages of a replay: "Try again", the repeat of a delivery that a target has lost, and the progress."""

import secrets
from collections.abc import Mapping
from typing import Any, Final, cast

from aiohttp import web
from msgspec.structs import replace

from esb.admin.api.merge_rules import gaps_of
from esb.admin.messages.message_view import MessageDetails
from esb.admin.messages.message_words import name_content
from esb.admin.repair.commands import KEEPING_EDITS
from esb.admin.request_parsing import KINDS, parse_integer, parse_kind
from esb.admin.request_types import Named
from esb.features.page.held_offers import needs_consent
from esb.features.page.held_selection import HeldSelection, read_selection
from esb.features.page.outcome_notice import report_outcomes
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import ActionNotice, MenuEntry, PageRequest, Refused, RenderedSection
from esb.features.page.rendering import command, url
from esb.features.page.waiting_update import read_outdated
from esb.features.replay import again_pages, handlers
from esb.features.replay.again_pages import NO_CONSENT, lacks_consent
from esb.features.replay.anyway_page import show_anyway
from esb.features.replay.defaults import DEFAULT_WAIT, list_repeatable
from esb.features.replay.handlers import (
    ReplayJson,
    preview_replay,
    start_replay,
    stop_replay,
)
from esb.features.replay.requests import PreviewRequest, SendAgainRequest, StartReplayRequest, StopReplayRequest
from esb.features.replay.send_again import send_message_again

PAGE_RATE: Final = "10/s"
"""The rate that the form proposes."""
MAX_SHOWN: Final = 10
_HELD_KINDS: Final = ("held", *KINDS)


async def send_again(page_request: PageRequest) -> web.Response:
    name = page_request.request.match_info["id"]
    form = await page_request.form()
    through = form.get("through") or "now"
    reason = form.get("reason", "").strip()
    address = url("/ui/messages", name[:36])
    if lacks_consent(form):
        return page_request.redirect(
            url(again_pages.ADDRESS, id=name[:36]), ActionNotice("failing", f"Nothing was sent: {NO_CONSENT}.")
        )
    try:
        response = await page_request.post(
            send_message_again,
            SendAgainRequest(id=name, through=through, reason=reason, configuration=form.get("configuration")),
        )
    except Refused as error:
        if error.status not in (400, 409):
            raise
        return page_request.redirect(address, ActionNotice("failing", f"Nothing was sent: {error}."))
    trial = response["trial"]
    text = "The running configuration processes the message again."
    if trial["target"]:
        content = "the same" if trial["verdict"] == "same" else "new"
        text = f"The message is sent to {trial['target']} again, with {content} content."
    notice = report_outcomes(response)
    text += f" {notice.text}" + "".join(f" Warning: {warning}." for warning in response["warnings"])
    line = command("messages", "replay", name, "--through", through, reason and "--why", reason)
    return page_request.redirect(address, replace(notice, text=text, command=line, detail="\n".join(trial["details"])))


async def show_dry_run(page_request: PageRequest) -> web.Response:
    return await _render_dry_run(page_request, await read_selection(page_request), page_request.request.query)


async def _render_dry_run(
    page_request: PageRequest, selection: HeldSelection, given: Mapping[str, str], refusal: Refused | None = None
) -> web.Response:
    """Renders the page "Try again", with the dry run of the selected held items.

    Each view gives its form a new name, under which the replay starts only once.
    """
    through = given.get("through") or KEEPING_EDITS
    pair_by: Any = given.get("pair_by") or "nothing"  # the endpoint checks it
    rest_of = given.get("rest_of", "")
    request = PreviewRequest(kind=selection.kind, **selection.filters, limit=MAX_SHOWN)
    request |= {"through": through, "pair_by": pair_by, "rest_of": rest_of}
    found = await page_request.get(preview_replay, request)
    has_only_stored = found["counts"].keys() == {"untried"} and not found.get("unpaired")
    if not given.get("through") and has_only_stored:  # such as a whole list, or a tap's copy
        return await _render_dry_run(page_request, selection, {**given, "through": "sent"}, refusal)
    resumable = found["resumable"] if page_request.principal.has_role("operator") else []
    outdated = {item["name"]: await read_outdated(page_request, item["name"]) for item in found["halts"]}
    halts = [item for item in found["halts"] if item["name"] not in resumable or outdated[item["name"]]]
    page_request.routes = selection.list_routes(
        item["route"] for item in found["deliveries"] if "ids" in selection.fields
    )
    return page_request.render(
        "replay/dry_run.html",
        http_status=refusal.status if refusal else 200,
        selection=selection,
        seen=selection.as_seen(found),
        through=through,
        pair_by=pair_by,
        needs_consent=await needs_consent(page_request, selection, as_stored=through == "sent" or bool(halts)),
        found=found,
        rest_of=rest_of or None,
        halts=halts,
        resumed=[item for item in found["halts"] if item not in halts],
        outdated=outdated,
        name=secrets.token_hex(6),
        typed={"rate": given.get("rate") or PAGE_RATE, "wait": given.get("wait") or DEFAULT_WAIT},
        reason=given.get("reason", ""),
        **({"notice": ActionNotice("failing", f"Nothing was sent: {refusal}.")} if refusal else {}),
    )


async def start(page_request: PageRequest) -> web.Response:
    selection = await read_selection(page_request)
    form = await page_request.form()
    fields = {name: form.get(name) for name in ("name", "through", "rate", "wait", "reason", "configuration", "total")}
    is_anyway = form.get("overwrite") or await needs_consent(
        page_request, selection, as_stored=form.get("through") == "sent"
    )
    fields["rest_of"] = form.get("rest_of") or None
    fields["pair_by"] = form.get("pair_by") or "nothing"
    if (is_anyway or fields["pair_by"] != "nothing") and not form.get("reason", "").strip():
        return await _render_dry_run(
            page_request, selection, form, Refused(400, {"title": "sending anyway needs a reason"})
        )
    if lacks_consent(form):
        return await _render_dry_run(page_request, selection, form, Refused(400, {"title": NO_CONSENT}))
    is_filter = bool(selection.fields) and "ids" not in selection.fields
    request = cast(StartReplayRequest, {**selection.filters, **fields})
    request |= {"kind": selection.kind, "seen": selection.seen, "all": is_filter}
    if form.get("overwrite"):
        request["keep_newer"] = False
    try:
        found = await page_request.post(start_replay, request)
    except Refused as error:
        return await _render_dry_run(page_request, selection, form, error)
    missing = "; ".join(
        f"{item['name']}: {item['reason'] or item['state']}" for item in gaps_of(found).get("absent", ())
    )
    notice = ActionNotice("attention", f"The replay did not start everywhere. {missing}") if missing else None
    if not found["selected"]:
        return page_request.redirect(
            url("/ui/held", selection.kind), notice or ActionNotice("info", "Nothing is left to replay.")
        )
    notice = notice or _warn_of_fewer(parse_integer(form.get("total")) or 0, found["selected"])
    return page_request.redirect(url("/ui/replays", found["name"]), notice)


def _warn_of_fewer(shown: int, selected: int) -> ActionNotice | None:
    """Says that a replay has fewer items than its preview had; None if it has them all."""
    if selected >= shown:
        return None
    return ActionNotice(
        "attention",
        f"This replay has {selected:,} of the {shown:,} items that you saw. "
        "The others were sent, changed or discarded meanwhile.",
    )


async def list_replays(page_request: PageRequest) -> web.Response:
    found = await page_request.get(handlers.list_replays)
    runs = sorted(found["replays"], key=lambda run: run["started"], reverse=True)
    return page_request.render("replay/list.html", found=found, runs=runs)


async def show_replay(page_request: PageRequest) -> web.Response:
    run = await page_request.get(handlers.show_replay, Named(name=page_request.request.match_info["name"]))
    is_of_list = run["kind"] in _HELD_KINDS and "lookup" not in run["selection"]
    selection = HeldSelection(parse_kind(run), run["selection"]) if is_of_list else None
    content = name_content(run["through"])
    return page_request.render(
        "replay/progress.html", run=run, selection=selection, rest=_find_rest(run), content=content
    )


def _find_rest(run: ReplayJson) -> str:
    """The address of the preview for the messages that a replay has left; "" if no page selects them."""
    selection: Mapping[str, Any] = run["selection"]
    times = run.get("period", {})
    if "lookup" in selection:
        earlier = "1" if run["kind"] == "delivered" else ""
        return url("/ui/tables", selection["lookup"], "messages", change=selection["change"], earlier=earlier, **times)
    ids = selection.get("ids", [""])
    if "process_again" not in selection or selection.keys() & {"group", "table"} or len(ids) > 1:
        return ""
    return url(again_pages.ADDRESS, id=ids[0], route=selection.get("route"), target=selection.get("target"), **times)


async def stop(page_request: PageRequest) -> web.Response:
    name = page_request.request.match_info["name"]
    if (await page_request.post(stop_replay, StopReplayRequest(name=name)))["stopped"]:
        notice = ActionNotice("ok", "The replay is stopped.", command("replays", "stop", name))
    else:
        notice = ActionNotice("info", "The replay had ended before.")
    return page_request.redirect(url("/ui/replays", name), notice)


async def _show_running(page_request: PageRequest, kind: str, groups: object) -> RenderedSection:
    running = [
        run
        for run in (await page_request.get(handlers.list_replays))["replays"]
        if run["phase"] == "running" and run["kind"] in (_HELD_KINDS if kind == "held" else (kind, "held"))
    ]
    return page_request.render_section("replay/running.html", running=running)


async def _has_new_result(page_request: PageRequest, name: str) -> bool:
    try:
        found = await page_request.get(
            preview_replay, PreviewRequest(kind="held", ids=[name], through=KEEPING_EDITS, pair_by="nothing")
        )
    except Refused:
        return False  # the list must stay in reach; Try again shows the refusal
    return found["ready"] > found.get("lacking_reply", 0) and "same" not in found["counts"]


async def _offer_again(page_request: PageRequest, message: MessageDetails) -> RenderedSection:
    repeatable = list_repeatable(message)
    return page_request.render_section("replay/again_at_message.html", message=message, repeatable=repeatable)


PAGE_PART: Final = PagePart(
    pages=(
        Page("POST", "/ui/messages/{id}/again", send_again),
        Page("GET", "/ui/held/{kind}/replay", show_dry_run),
        Page("POST", "/ui/held/{kind}/replay", start),
        Page("GET", "/ui/held/{kind}/send-anyway", show_anyway),
        Page("GET", "/ui/replays", list_replays, is_live=True),
        Page("GET", "/ui/replays/{name}", show_replay, is_live=True),
        Page("POST", "/ui/replays/{name}/stop", stop),
        *again_pages.PAGES,
    ),
    menu=[MenuEntry("Replays", "/ui/replays", "replay", rank=42, under="/ui/held")],
    target_section=again_pages.link_from_target,
    route_facts=again_pages.link_from_route,
    has_new_result=_has_new_result,
    queue_notice=_show_running,
    message_actions=_offer_again,
)
