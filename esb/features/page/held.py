"""The list of held items, grouped by cause, and the forms that send or discard them."""

from collections.abc import Sequence
from typing import Any, Literal

from aiohttp import web
from msgspec.structs import replace

from esb.admin.api.merge_rules import gaps_of
from esb.admin.held.dead_letter_commands import (
    Discarded,
    Released,
    Waived,
    discard_held,
    list_held,
    release_held,
    waive_rule,
)
from esb.admin.request_parsing import BadRequest
from esb.admin.request_types import (
    ChangeFilters,
    DiscardRequest,
    HeldListRequest,
    ReleaseRequest,
    WaiveRequest,
)
from esb.admin.serializers import GroupJson, WithLater
from esb.admin.store.message_queries import QUEUE_OF_STATE
from esb.features.page.formats import format_count
from esb.features.page.held_offers import MAX_SHOWN, make_offer, offer_causes, offer_items
from esb.features.page.held_selection import HeldSelection, read_selection
from esb.features.page.outcome_notice import report_outcomes
from esb.features.page.page_part import list_parts
from esb.features.page.page_request import ActionNotice, PageRequest
from esb.features.page.rendering import url


async def show_held(page_request: PageRequest) -> web.Response:
    """Shows the selected held items, grouped by cause and one by one, with their actions."""
    selection = await read_selection(page_request)
    if "ticked" in page_request.request.query:
        return _continue_with_ticked(page_request, selection)
    found = await page_request.get(
        list_held, HeldListRequest(kind=selection.kind, **selection.filters, limit=MAX_SHOWN, answers="1")
    )
    is_filtered = bool(selection.fields) or selection.kind != "held"
    everything = await page_request.get(list_held, HeldListRequest(kind="held", limit=1)) if is_filtered else found
    groups = sorted(found["groups"], key=lambda group: -group["count"])
    items = sorted([*found["deliveries"], *found["messages"]], key=lambda item: item["accepted"])[:MAX_SHOWN]
    page_request.routes = selection.list_routes(item["route"] for item in (*groups, *items))
    seen = selection.as_seen(found)
    total = sum(group["count"] for group in groups) or len(items)
    offer = None
    if len(groups) > 1:
        offer = make_offer(seen, groups, count=total, example="")
    elif items and not groups:
        offer = await offer_items(page_request, selection.kind, items, found)
    return page_request.render(
        "held.html",
        selection=selection,
        is_filtered=is_filtered,
        offer=offer,
        offers=await offer_causes(page_request, seen, groups[:MAX_SHOWN]),
        found=found,
        groups=groups[:MAX_SHOWN],
        causes=len(groups),
        sections=[
            await part.queue_notice(page_request, selection.kind, groups) for part in list_parts() if part.queue_notice
        ],
        items=items,
        queue_of=QUEUE_OF_STATE,
        total=total,
        choices={name: _choices(selection, name, everything["groups"]) for name in ("route", "target")},
    )


def _continue_with_ticked(page_request: PageRequest, selection: HeldSelection) -> web.Response:
    """Leads to the ticked items, or without one back to their list: an empty selection would mean all items."""
    if ids := selection.fields.get("ids"):
        return page_request.redirect(url("/ui/held", selection.kind, ids=ids))
    return page_request.redirect(selection.address(), ActionNotice("failing", "Tick at least one item to continue."))


def _choices(selection: HeldSelection, name: Literal["route", "target"], groups: list[GroupJson]) -> list[str]:
    return sorted({group[name] for group in groups} - {""} | ({selection.fields.get(name, "")} - {""}))


async def release(page_request: PageRequest) -> web.Response:
    return await release_selection(page_request, await read_selection(page_request))


async def release_selection(page_request: PageRequest, selection: HeldSelection) -> web.Response:
    """Releases the selected items with the choices of the posted form. Leads to the first item that is still held, or
    else to the list.
    """
    form = await page_request.form()
    choice: Any = form.get("choice") or None  # the endpoint checks it
    request = ReleaseRequest(kind=selection.kind, **_change(selection), choice=choice)
    request["writes"] = (await page_request.form_lists()).get("writes")
    request |= {"configuration": form.get("configuration"), "keep_newer": not form.get("overwrite")}
    request["reason"] = form.get("reason", "").strip()
    found = await page_request.post(release_held, request)
    command = selection.command("release") + (f" --{choice}" if choice else "")
    undecided = [item["id"] for item in found.get("undecided", ())]
    return _report_release(page_request, selection, found, undecided, command)


async def discard(page_request: PageRequest) -> web.Response:
    """Discards the items that the posted form selects, and goes back to the list."""
    selection = await read_selection(page_request)
    reason = (await page_request.form()).get("reason", "").strip()
    found = await page_request.post(
        discard_held, DiscardRequest(kind=selection.kind, **_change(selection), reason=reason)
    )
    done = ActionNotice("ok", f"{format_count(found['discarded'], 'item')} discarded.")
    notice = done if found["discarded"] else _describe_none("discarded", found)
    return page_request.redirect("/ui/held", _with_gaps(notice, found))


async def send_anyway(page_request: PageRequest) -> web.Response:
    return await send_selection_anyway(page_request, await read_selection(page_request))


async def send_selection_anyway(page_request: PageRequest, selection: HeldSelection) -> web.Response:
    """Sends the selected items despite the one rule or doubt that the form names. The form needs a reason, which goes
    into the journal.
    """
    form = await page_request.form()
    reason = form.get("reason", "").strip()
    if not reason:
        raise BadRequest("sending anyway needs a reason")
    if not form.get("rule"):
        return await release_selection(page_request, selection)
    request = WaiveRequest(**_change(selection), rule=form["rule"], keep_newer=not form.get("overwrite"), reason=reason)
    request["configuration"] = form.get("configuration")
    found = await page_request.post(waive_rule, request)
    return _report_release(page_request, selection, found)


def _report_release(
    page_request: PageRequest,
    selection: HeldSelection,
    found: Released | Waived,
    undecided: Sequence[str] = (),
    command: str = "",
) -> web.Response:
    """Leads to the first item that is still held, or else to the list, with a notice about the outcomes."""
    notice = report_outcomes(found, command)
    address = "/ui/held"
    if outdated := found.get("outdated"):
        notice = _with_warning(notice, f"{len(outdated)} not sent: they would overwrite a newer value.")
        address = url("/ui/held", selection.kind, "item", outdated[0])
    elif undecided:
        notice = _with_warning(notice, f"{len(undecided)} not sent: a request that has gone out would be different.")
        address = url("/ui/held", selection.kind, "item", undecided[0])
    elif again := found.get("held_again"):
        address = url("/ui/held", again[0]["kind"], "item", again[0]["id"])
    else:
        if not (found["arrived"] or found["waiting"] or found.get("dropped")):
            notice = _describe_none("sent", found)
        for warning in found.get("warnings", ()):
            notice = _with_warning(notice, f"Warning: {warning}.")
    return page_request.redirect(address, _with_gaps(notice, found))


def _change(selection: HeldSelection) -> ChangeFilters:
    """Returns the parameters of an action on the selected items. Raises BadRequest for an empty selection: each form of
    the page names its items, at least by the mark of its list.
    """
    if not selection.fields:
        raise BadRequest("the form selects nothing. Open the list of held items again")
    return {**selection.filters, "seen": selection.seen, "all": True}


def _describe_none(done: str, found: WithLater) -> ActionNotice:
    if found.get("later"):
        return ActionNotice("attention", f"Nothing was {done}.")
    return ActionNotice(
        "info", f"Nothing was {done}: these items are not held any more, or are held for another cause."
    )


def _with_warning(notice: ActionNotice, sentence: str) -> ActionNotice:
    return replace(notice, tone="attention", text=f"{notice.text} {sentence}")


def _with_gaps(notice: ActionNotice, found: Released | Discarded | Waived) -> ActionNotice:
    missing = ", ".join(member["name"] for member in gaps_of(found).get("absent", ()))
    return _with_warning(notice, f"No answer from {missing}: items there may be unchanged.") if missing else notice
