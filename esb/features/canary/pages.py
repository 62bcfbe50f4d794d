"""The page of the canary: what it has done to each target, the repair of ended trials, and the decisions about it."""

import asyncio
from collections.abc import Awaitable, Mapping
from typing import Final

from aiohttp import web

from esb.admin.changes.config_versions import approve_plan
from esb.admin.changes.config_view import show_config
from esb.admin.changes.impact_words import MAX_SHOWN, describe_left_out
from esb.admin.request_parsing import BadRequest
from esb.admin.request_types import Action, ApproveRequest, Named, SwitchRequest
from esb.admin.serializers import NodeList
from esb.features.canary import endpoints
from esb.features.canary.endpoints import AcknowledgeRequest, PromoteRequest, WriteRequest
from esb.features.canary.report import PAGE, UNDONE_PROMOTION, describe_differences, select_owed
from esb.features.page.configuration import describe_refusal
from esb.features.page.overview import read_problems_of
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import ActionNotice, MenuEntry, PageRequest, Refused
from esb.features.replay.again.handlers import preview_again, process_again
from esb.features.replay.again_pages import AgainSelection, with_refresh
from esb.features.replay.handlers import show_replay

_QUERY_NAMES: Final = frozendict(table="trials", since="from", until="before", target="target")
"""The names of a selection's fields in the address. There `since` and `until` are the times that a person types."""


def _select(fields: Mapping[str, str]) -> AgainSelection:
    query = {_QUERY_NAMES[name]: value for name, value in fields.items()}
    return AgainSelection(previewer=preview_again, starter=process_again, fields=fields, address=PAGE, query=query)


def _read_selection(page_request: PageRequest) -> AgainSelection:
    """The messages that the preview has shown, although another trial may have ended since."""
    query = page_request.request.query
    if not query.get(_QUERY_NAMES["table"]):
        raise BadRequest("the address names no trial")
    return _select({name: query[key] for name, key in _QUERY_NAMES.items() if query.get(key)})


async def show_canary(page_request: PageRequest) -> web.Response:
    """Shows the trial. While the replay `run` sends what ended trials owe, it shows that in place of the preview."""
    name = page_request.request.query.get("run")
    run = await page_request.get(show_replay, Named(name=name)) if name else None
    is_sending = run is not None and run["phase"] == "running"
    trial, config, nodes, problems = await asyncio.gather(
        page_request.get(endpoints.canary_status),
        page_request.get(show_config),
        page_request.call_path(NodeList, "GET", "/nodes"),
        read_problems_of(page_request, PAGE),
    )
    preview = None
    if trial["owed"] and not is_sending:
        fields = dict(select_owed(trial, trial))
        if page_request.request.query.get("target") and run is None:
            fields["target"] = page_request.request.query["target"]
        preview = await _select(fields).render(page_request)
    page = page_request.render(
        "canary/trial.html",
        trial=trial,
        config=config,
        nodes=nodes["nodes"],
        problems=[item for item in problems if item.component == "canary"],
        undone=[item for item in problems if item.component == UNDONE_PROMOTION],
        owed=describe_differences(trial["owed"]),
        left_out=[] if trial["state"] == "none" else list(describe_left_out(trial["impact"])),
        max_groups=MAX_SHOWN,
        preview=preview,
        run=run,
    )
    return with_refresh(page, is_running=is_sending)


async def _finish(page_request: PageRequest, action: Awaitable[object], done: str, refused: str) -> web.Response:
    """Carries out an action, and leads back to the page with its result."""
    try:
        await action
    except Refused as error:
        return page_request.redirect(PAGE, describe_refusal(refused, error))
    return page_request.redirect(PAGE, ActionNotice("ok", done))


async def end_trial(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    action = page_request.post(endpoints.undo_canary, Action(reason=form.get("reason", "")))
    done = "The trial has ended. The running configuration handles all new messages."
    return await _finish(page_request, action, done, "Not ended")


async def start_trial(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    action = page_request.post(endpoints.start_canary, SwitchRequest(reason=form.get("reason", "")))
    return await _finish(page_request, action, "A new trial has started.", "Not started")


async def promote_trial(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    request = PromoteRequest(configuration=form.get("configuration", ""), reason=form.get("reason", ""))
    done = "The canary is promoted, and handles all messages."
    return await _finish(page_request, page_request.post(endpoints.promote_canary, request), done, "Not promoted")


async def sign_trial(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    request = ApproveRequest(plan=form.get("plan", ""), key=form.get("key", ""), reason=form.get("reason", ""))
    return await _finish(page_request, page_request.post(approve_plan, request), "The trial is signed.", "Not signed")


async def write_files(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    action = page_request.post(endpoints.write_promoted, WriteRequest(running=form.get("running", "")))
    return await _finish(page_request, action, "The files on disk now have the promoted configuration.", "Not written")


async def acknowledge(page_request: PageRequest) -> web.Response:
    form = await page_request.form()
    request = AcknowledgeRequest(table=form.get("table", ""), reason=form.get("reason", ""))
    action = page_request.post(endpoints.acknowledge_canary, request)
    return await _finish(page_request, action, "Acknowledged. Nothing was sent.", "Not acknowledged")


PAGE_PART: Final = PagePart(
    pages=[
        Page("GET", PAGE, show_canary),
        Page("POST", PAGE, lambda page_request: _read_selection(page_request).start(page_request)),
        Page("GET", f"{PAGE}/download", lambda page_request: _read_selection(page_request).download(page_request)),
        Page("POST", f"{PAGE}/end", end_trial),
        Page("POST", f"{PAGE}/start", start_trial),
        Page("POST", f"{PAGE}/promote", promote_trial),
        Page("POST", f"{PAGE}/sign", sign_trial),
        Page("POST", f"{PAGE}/write", write_files),
        Page("POST", f"{PAGE}/acknowledge", acknowledge),
    ],
    menu=[MenuEntry("Canary", PAGE, "route", "Change", rank=70, endpoint=("GET", "/canary"), under="/ui/config")],
)
