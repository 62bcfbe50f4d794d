"""The page of the workbench, and the samples that it takes from stored messages."""

import base64
from typing import Final, cast

from aiohttp import web

from esb.admin.access.redactor import UNREADABLE
from esb.admin.api.http_api import json_response
from esb.admin.api.problem_responses import problem
from esb.admin.messages.message_view import MessageWithBody, show_message
from esb.admin.request_types import MessageRequest
from esb.admin.serializers import body_bytes
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import MenuEntry, PageRequest, Refused
from esb.features.workbench.endpoints import open_work
from esb.features.workbench.function_help import list_functions
from esb.features.workbench.requests import OpenRequest, SampleJson
from esb.features.workbench.trial.job import MAX_SAMPLE_BYTES, describe_oversize

HOME: Final = "/ui/workbench"


async def show_workbench(page_request: PageRequest, frame: str = "layout.html") -> web.Response:
    """The workbench of a route; without one, the choice of the route. `frame` is the template around it."""
    route = page_request.request.query.get("route", "").strip()
    work = await page_request.post(open_work, OpenRequest(route=route, file=page_request.request.query.get("file")))
    template = "workbench/bench.html" if route else "workbench/start.html"
    return page_request.render(template, frame=frame, work=work, functions=list_functions())


async def take_message(page_request: PageRequest) -> web.Response:
    """Returns a stored message as a sample for the workbench.

    It is masked before an expression sees it, so that no expression can show a hidden value.
    """
    try:
        message = await _read_message(page_request, page_request.request.match_info["id"])
        if message["made"] == "part" and message["parent"]:
            message = await _read_message(page_request, message["parent"])
    except Refused as error:
        return json_response(error.status, problem(error.status, error.code, str(error)))
    body = message["body"]
    if body is None:
        return _refuse(404, "the body of this message is no longer stored")
    if body.get("withheld"):
        return _refuse(403, "a message as a sample needs the right to see payloads")
    if body.get("masked") and body.get("text") == UNREADABLE:
        return _refuse(403, "this message may have hidden values that cannot be found in its format")
    if body.get("cut") or body["size"] > MAX_SAMPLE_BYTES:
        return _refuse(400, describe_oversize("the message", body["size"]))
    name = str(message["source"].get("name") or next(iter(message["keys"].values()), f"…{message['id'][-8:]}"))
    data = base64.b64encode(body_bytes(body)).decode()
    sample: SampleJson = {"name": name, "data": data, "headers": message["headers"], "wanted": {}}
    return json_response(200, {**sample, "is_masked": bool(body.get("masked"))})


async def _read_message(page_request: PageRequest, id: str) -> MessageWithBody:
    return cast(
        MessageWithBody, await page_request.get(show_message, MessageRequest(id=id, body="1", cut=MAX_SAMPLE_BYTES))
    )


def _refuse(status: int, text: str) -> web.Response:
    return json_response(status, problem(status, f"C{status}", text))


PAGE_PART: Final = PagePart(
    pages=(Page("GET", HOME, show_workbench), Page("GET", HOME + "/messages/{id}", take_message)),
    menu=[
        MenuEntry(
            "Workbench", HOME, "route", "Change", rank=80, endpoint=("POST", "/workbench/open"), under="/ui/config"
        )
    ],
)
