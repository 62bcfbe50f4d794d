"""The page on which a person tries a message on a route. Nothing is stored or sent."""

import base64
from collections.abc import Mapping
from typing import Any, TypedDict

from aiohttp import web

from esb.admin.messages.message_words import format_outcome
from esb.admin.messages.playground import MAX_PASTED_BYTES, PastedExplanation
from esb.admin.monitoring.status import read_status
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.rendering import command
from esb.features.page.states import name_outcome
from esb.message.header_lines import parse_header_lines


class DraftRoutes(TypedDict):
    """The part of a draft's response that names its routes."""

    routes: list[str]


async def show_playground(page_request: PageRequest) -> web.Response:
    """Shows the empty form of the playground, with the route of the address chosen."""
    return await _render(page_request, {"route": page_request.request.query.get("route", "")})


async def try_message(page_request: PageRequest) -> web.Response:
    """Runs the posted message through its route without sending it, and shows the result beside the form."""
    form = await page_request.form()
    try:
        headers = parse_header_lines(line for line in form.get("headers", "").splitlines() if line.strip())
    except ValueError as error:
        return await _render(page_request, form, http_status=400, notice=ActionNotice("failing", str(error)))
    body, name = _read_message(page_request, form)
    try:
        encoded = base64.b64encode(body).decode()
        draft = page_request.request.query.get("draft")
        result = await page_request.call_path(
            PastedExplanation,
            "POST",
            "/drafts/playground" if draft else "/playground",
            draft=draft or None,
            route=form.get("route", ""),
            body=encoded,
            headers=headers,
            name=name,
        )
    except Refused as error:
        return await _render(page_request, form, http_status=error.status, notice=ActionNotice("failing", str(error)))
    words = [word for item in headers.items() for word in ("-H", "=".join(item))]
    same_command = command("explain", result["route"], name or "FILE", *words, "--steps")
    return await _render(
        page_request, form, result=result, outcome=name_outcome(format_outcome(result)), same_command=same_command
    )


def _read_message(page_request: PageRequest, form: Mapping[str, str]) -> tuple[bytes, str]:
    """The bytes and the name of a chosen file; else the pasted text, whose line ends a browser has made CRLF."""
    upload = page_request.posted.files.get("file")
    name = form.get("name", "").strip()
    if upload is not None:
        return upload.content[: MAX_PASTED_BYTES + 1], name or upload.filename
    return form.get("body", "").replace("\r\n", "\n").encode("utf-8", "replace"), name


async def _render(page_request: PageRequest, form: Mapping[str, str], **values: Any) -> web.Response:
    draft = (
        await page_request.call_path(DraftRoutes, "GET", "/drafts/show", draft=id)
        if (id := page_request.request.query.get("draft"))
        else None
    )
    routes = draft["routes"] if draft else [item["name"] for item in (await page_request.get(read_status))["routes"]]
    routes = [name for name in routes if draft or page_request.principal.may("operator", "edit", name)] or routes
    typed = {name: form.get(name, "") for name in ("route", "body", "name", "headers")}
    values.setdefault("result", None)
    values.setdefault("same_command", command("explain", typed["route"] or "ROUTE", "FILE", "--steps"))
    return page_request.render("playground.html", routes=routes, draft=draft, typed=typed, **values)
