"""The pages of the configuration: the running one, its history, the plan for the files on disk, and rollback."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, cast
from urllib.parse import urlencode

from aiohttp import web
from msgspec.structs import replace

from esb.admin.changes import plan_process
from esb.admin.changes.applying import PlanOutdated
from esb.admin.changes.config_plan import IMPACT_WORDS, PlanHashes, describe_warnings
from esb.admin.changes.config_versions import (
    Applied,
    RestoredTarget,
    apply_plan,
    approve_plan,
    list_versions,
    roll_back_config,
)
from esb.admin.changes.config_view import (
    compare_earlier,
    show_config,
    show_config_text,
)
from esb.admin.changes.impact_view import ImpactJson
from esb.admin.changes.impact_words import MAX_SHOWN, describe_effect, describe_impact
from esb.admin.changes.plan_main import PlanErrors
from esb.admin.changes.plan_process import SignedPlan
from esb.admin.changes.setting_places import SettingRequest, find_setting
from esb.admin.monitoring.status import read_status
from esb.admin.request_parsing import BadRequest, parse_integer
from esb.admin.request_types import (
    ApplyRequest,
    ApproveRequest,
    ConfigTextRequest,
    EarlierRequest,
    Limited,
    PlanRequest,
    RollbackRequest,
    SeenPlan,
)
from esb.admin.serializers import NodeList
from esb.features.page.formats import format_count
from esb.features.page.overview import parse_paging
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.rendering import command, url
from esb.features.page.waiting_update import after_change
from esb.remedies import COMPARE_ROUTE, SHOW_ALL_HELD, Remedy

HISTORY_ROWS: Final = 50
SECTIONS_OF_PAGE: Final = 25


async def show_running(page_request: PageRequest) -> web.Response:
    """Shows the running configuration and its history."""
    config, history, nodes, status = await asyncio.gather(
        page_request.get(show_config),
        page_request.get(list_versions, Limited(limit=HISTORY_ROWS)),
        page_request.call_path(NodeList, "GET", "/nodes"),
        page_request.get(read_status),
    )
    return page_request.render(
        "config.html",
        config=config,
        changes=history["changes"],
        nodes=nodes["nodes"],
        trial=status.get("canary"),
    )


async def show_text(page_request: PageRequest) -> web.Response:
    """Shows all values of the running configuration, filtered by section and divided into pages."""
    wanted = page_request.request.query.get("filter", "")
    count = (await page_request.get(show_config_text, ConfigTextRequest(filter=wanted, limit=1)))["sections"]
    paging = parse_paging(page_request.request.query.get("sections", ""), count, SECTIONS_OF_PAGE)
    text = await page_request.get(
        show_config_text, ConfigTextRequest(filter=wanted, offset=paging.start, limit=paging.size)
    )
    return page_request.render("config_text.html", text=text, wanted=wanted, paging=paging)


async def show_setting(page_request: PageRequest) -> web.Response:
    """Leads to the cell of a setting, or offers a draft of the file that has it."""
    place = page_request.request.query.get("place", "")
    found = await page_request.get(find_setting, SettingRequest(setting=place))
    if found["table"]:
        grid = url("/ui/tables", found["table"], "edit", q=found["row"])
        return page_request.redirect(f"{grid}#{urlencode({'name': found['row'], 'column': found['column']})}")
    return page_request.render("setting.html", place=place, found=found)


def _move_words(moves: Iterable[str]) -> list[str]:
    return [word for move in moves for word in ("--move", move)]


async def show_plan(page_request: PageRequest) -> web.Response:
    """Shows what the configuration files on disk would change."""
    moves = [item for item in page_request.request.query.getall("move", ()) if item]
    last = parse_integer(page_request.request.query.get("last"))
    plan, config, nodes = await asyncio.gather(
        page_request.get(plan_process.show_plan, PlanRequest(move=",".join(moves), last=last)),
        page_request.get(show_config),
        page_request.call_path(NodeList, "GET", "/nodes"),
    )
    return render_plan(page_request, "config_plan.html", plan, moves, config=config, nodes=nodes["nodes"], draft=None)


def render_plan(
    page_request: PageRequest,
    template: str,
    plan: SignedPlan | PlanHashes | PlanErrors,
    moves: list[str],
    **values: Any,
) -> web.Response:
    """Renders the page that previews a change of the configuration, for the files on disk or for a draft."""
    made = cast(SignedPlan, plan) if plan.get("hash") else None
    return page_request.render(
        template,
        plan=plan,
        moves=moves,
        move_words=_move_words(moves),
        warnings=list(describe_warnings(made, "choose it below")) if made else [],
        summary=list(describe_impact(made["impact"])) if made else [],
        impact_words=IMPACT_WORDS,
        describe_effect=describe_effect,
        left_behind=_list_left_behind(made["impact"]) if made else {},
        max_groups=MAX_SHOWN,
        **values,
    )


def _list_left_behind(impact: ImpactJson) -> dict[str, list[str]]:
    """The form fields for `offer_repair`: the routes whose messages would `differ`, and would `pass` instead of fail.

    Only the `targets` of an impact leave out the differences of a canary, which need no repair.
    """
    groups = impact["groups"] if impact["targets"] else []
    return {
        "differ": sorted({group["route"] for group in groups if group["kind"] in ("elsewhere", "body")}),
        "pass": sorted({group["route"] for group in groups if group["kind"] == "passes"}),
    }


async def offer_repair(page_request: PageRequest, notice: ActionNotice) -> ActionNotice:
    """Adds to the notice of an applied plan the ways to the earlier messages, which the change does not reach."""
    fields = await page_request.form_lists()
    remarks = [notice.text]
    remedies = list(notice.remedies)
    if "differ" in fields:
        remarks.append("Earlier messages keep their old result. If it was a mistake, compare and process them again.")
        remedies += map(_compare_route, fields["differ"][:MAX_SHOWN])
    if "pass" in fields:
        remarks.append("Held items stay held until you try them again.")
        remedies.append(SHOW_ALL_HELD.of())
    return replace(notice, text=" ".join(remarks), remedies=remedies)


def _compare_route(route: str) -> Remedy:
    return {**COMPARE_ROUTE.of(name=route), "label": f"{COMPARE_ROUTE.label} of {route}"}


async def read_plan_form(page_request: PageRequest) -> tuple[Mapping[str, str], list[str], SeenPlan]:
    """Reads a posted plan form. Returns the form, its moves of waiting deliveries, and the parameters for the endpoint.
    Raises BadRequest.
    """
    form = await page_request.form()
    moves = (await page_request.form_lists()).get("move", [])
    if any("=" not in move for move in moves):
        raise BadRequest("a move of deliveries needs the form OLD=NEW, with the names of two targets")
    moved = dict(move.split("=", 1) for move in moves)
    return form, moves, {"plan": form.get("plan", ""), "moved": moved, "reason": form.get("reason", "").strip()}


def describe_refusal(what: str, error: Refused) -> ActionNotice:
    """Turns a refused change into a notice that begins with `what`. Raises the error again for a person without the
    right, who could not see the next page either.
    """
    if error.status == 403:
        raise error
    if error.code == PlanOutdated.code:
        text = "the configuration has changed since you opened this page. Look at the new plan"
        return ActionNotice("failing", f"{what}: {text} ({error.code}).")
    return ActionNotice("failing", f"{what}: {error} ({error.code}).", detail=error.detail, remedies=error.remedies)


async def apply(page_request: PageRequest) -> web.Response:
    """Applies the plan that the posted form names, and shows the result."""
    form, moves, fields = await read_plan_form(page_request)
    reason = fields["reason"]
    request = ApplyRequest(plan=fields["plan"], moved=fields["moved"], reason=reason)
    request |= {"probe": "probe" in form, "break_glass": "break_glass" in form}
    try:
        response = await page_request.post(apply_plan, request)
    except Refused as error:
        return page_request.redirect(url("/ui/config/plan", move=moves), describe_refusal("Not applied", error))
    why = "--break-glass" if request["break_glass"] else "--why"
    options = ["--probe" if request["probe"] else "", reason and why, reason]
    line = command("apply", fields["plan"][:12], *_move_words(moves), *options)
    return await _finish_change(page_request, response, line, response["untested_logins"])


async def approve(page_request: PageRequest) -> web.Response:
    """Signs the plan that the posted form names, and goes back to it."""
    form, moves, fields = await read_plan_form(page_request)
    try:
        response = await page_request.post(approve_plan, ApproveRequest(**fields, key=form.get("key", ""), wanted=None))
    except Refused as error:
        notice = describe_refusal("Not signed", error)
    else:
        line = command("approve", fields["plan"][:12], *_move_words(moves))
        notice = ActionNotice("ok", f"The plan is signed by {', '.join(response['signed'])}.", line)
    return page_request.redirect(url("/ui/config/plan", move=moves), notice)


async def show_rollback(page_request: PageRequest) -> web.Response:
    """Shows what a rollback to an earlier configuration would change, with the form that confirms it."""
    earlier, nodes = await asyncio.gather(
        page_request.get(compare_earlier, EarlierRequest(table=page_request.request.match_info["table"])),
        page_request.call_path(NodeList, "GET", "/nodes"),
    )
    return page_request.render("config_rollback.html", earlier=earlier, nodes=nodes["nodes"])


async def roll_back(page_request: PageRequest) -> web.Response:
    """Rolls back to the configuration in the address, and shows the result."""
    config_hash = page_request.request.match_info["table"]
    form = await page_request.form()
    reason = form.get("reason", "").strip()
    restore = (await page_request.form_lists()).get("restore", [])
    try:
        response = await page_request.post(
            roll_back_config,
            RollbackRequest(table=config_hash, running=form.get("running"), reason=reason, restore=restore),
        )
    except Refused as error:
        address = url("/ui/config/rollback", config_hash) if error.code == PlanOutdated.code else "/ui/config"
        return page_request.redirect(address, describe_refusal("Not rolled back", error))
    line = command("rollback", config_hash[:12], *(f"--restore={name}" for name in restore), reason and "--why", reason)
    return await _finish_change(page_request, response, line)


async def _finish_change(
    page_request: PageRequest, response: Applied, line: str, untested: Sequence[str] = ()
) -> web.Response:
    """Updates the waiting deliveries if the form asks for it, and shows the result."""
    form = await page_request.form()
    update = "update" in form
    reason = form.get("reason", "").strip()
    text = f"Configuration {response['table'][:12]} is running; the one before was {response['before'][:12]}."
    notice = ActionNotice("ok", text, f"{line} --update" if update and response["waiting"] else line)
    notice = await offer_repair(page_request, offer_held(notice, response["back"]))
    notice = await after_change(page_request, response["waiting"], notice, update=update, reason=reason)
    return page_request.redirect("/ui/config", with_untested_logins(notice, untested))


def with_untested_logins(notice: ActionNotice, warnings: Sequence[str]) -> ActionNotice:
    """Adds to the notice of an apply which logins its probe could not test."""
    if not warnings:
        return notice
    return replace(notice, tone="attention", detail="\n".join(filter(None, [notice.detail, *warnings])))


def offer_held(notice: ActionNotice, restored: Sequence[RestoredTarget]) -> ActionNotice:
    """Adds to the notice of a change the deliveries that are held for a target which exists again."""
    if not restored:
        return notice
    remarks = [
        f"{format_count(item['homeless'], 'delivery is', 'deliveries are')} held for {item['target']}, which exists "
        "again."
        for item in restored
    ]
    address = "/ui/held" if restored[1:] else url("/ui/held/parked/replay", target=restored[0]["target"])
    return replace(notice, tone="attention", text=" ".join([notice.text, *remarks]), link=("Try again", address))
