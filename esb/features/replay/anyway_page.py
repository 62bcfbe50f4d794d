"""The page "Send anyway": the preview of held items with a waiver of one rule or doubt."""

from typing import Final

from aiohttp import web

from esb.admin.held.dead_letter_commands import HeldRow, list_held
from esb.admin.held.outcome_words import describe_waived
from esb.admin.request_types import HeldListRequest
from esb.admin.serializers import GroupJson
from esb.config.contracts.waivers import split_doubt_rule
from esb.features.page.held_offers import MAX_SHOWN
from esb.features.page.held_selection import read_selection
from esb.features.page.page_request import PageRequest
from esb.features.replay.handlers import preview_replay
from esb.features.replay.requests import PreviewRequest

MAX_TRIALS: Final = 10


async def show_anyway(page_request: PageRequest) -> web.Response:
    """Shows what the selected items would become if they were sent despite the `rule` of the address."""
    selection = await read_selection(page_request)
    rule = page_request.request.query.get("rule", "")
    request = PreviewRequest(kind=selection.kind, **selection.filters, limit=MAX_TRIALS, through="sent", waive=rule)
    found = await page_request.get(preview_replay, request)
    held = await page_request.get(
        list_held, HeldListRequest(kind=selection.kind, **selection.filters, limit=MAX_SHOWN, answers="1")
    )
    members: list[GroupJson | HeldRow] = [*held["groups"], *held["deliveries"], *held["messages"]]
    example = next((item for item in members if rule and item.get("waivable") == rule), None)
    page_request.routes = selection.list_routes(item["route"] for item in members)
    waived = [trial["is_waived"] for trial in found["deliveries"]]
    lasting = None
    if example is not None and all(waived) and example.get("reading") and not example.get("is_harmful"):
        doubt, place = split_doubt_rule(rule)
        lasting = {"doubt": doubt, "place": place}
    return page_request.render(
        "replay/anyway.html",
        selection=selection,
        seen=selection.as_seen(found),
        found=found,
        rule=rule,
        example=example,
        outcome=describe_waived(found),
        lasting=lasting,
        has_changed=not all(waived),
        waives_nothing=bool(waived) and not any(waived),
    )
