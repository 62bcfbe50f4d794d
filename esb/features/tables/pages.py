"""The pages that show tables: the list, the rows of one, its downloads, its history, and the messages of a change."""

import base64
import json
from collections.abc import Sequence
from typing import Any, Final, Literal, Unpack
from urllib.parse import quote

from aiohttp import web

from esb.admin.serializers import GroupJson
from esb.config.sections.tables.csv_file import MAX_LINES
from esb.features.page.overview import Paging, parse_paging
from esb.features.page.page_part import Correction, Page
from esb.features.page.page_request import ActionNotice, MenuCount, MenuEntry, PageRequest, Refused, RenderedSection
from esb.features.page.rendering import url
from esb.features.replay.again_pages import AgainSelection, with_refresh
from esb.features.tables import aftermath, views
from esb.features.tables.aftermath import replay_affected, update_affected
from esb.features.tables.delivered import preview_after_change, process_after_change
from esb.features.tables.held_items import list_missing
from esb.features.tables.history import MAX_CONTENTS
from esb.features.tables.replaced_rows import replaced_rows_since
from esb.features.tables.requests import (
    AffectedRequest,
    DownloadRequest,
    HistoryRequest,
    MissingRequest,
    ReplayAffectedRequest,
    RowsRequest,
    UpdateAffectedRequest,
)
from esb.features.tables.responses import (
    MissingRow,
    Rows,
    replay_prefix,
)
from esb.features.tables.views import download_table, show_rows

ROWS_OF_PAGE: Final = 50
CHANGES_OF_PAGE: Final = 20
MAX_SEARCHES: Final = 5
"""The tables, or causes, whose missing rows a list shows. Each search plans held messages again."""
_PREVIEW_KEYS: Final = ("mistake", "earlier", "since", "until", "all", "run")
"""An address with one of these asks for the messages that went out with the old rows."""


def table_of(page_request: PageRequest) -> str:
    return page_request.request.match_info["name"]


def table_url(page_request: PageRequest, *segments: str, **query: object) -> str:
    """The address of a page of the visited table."""
    return url("/ui/tables", table_of(page_request), *segments, **query)


def as_sentences(texts: Sequence[str]) -> str:
    return " ".join(f"{text[:1].upper()}{text[1:].removesuffix('.')}." for text in texts)


def refusal_notice(what: str, error: Refused) -> ActionNotice:
    """Turns a refusal into a notice for the page. Raises the error again if the person lacks the right."""
    if error.status == 403:
        raise error
    return ActionNotice("failing", f"{what}: {error}.", detail=error.detail, remedies=error.remedies)


async def read_rows(page_request: PageRequest, draft: str = "", limit: int = ROWS_OF_PAGE) -> tuple[Rows, Paging]:
    """Fetches the table rows for the search and the page in the URL, from that page's first row on. Raises Refused."""
    query = page_request.request.query
    only: Any = draft and query.get("only")  # the endpoint checks it
    request = RowsRequest(table=table_of(page_request), draft=draft, q=query.get("q", ""), only=only, limit=limit)
    wanted = parse_paging(query.get("rows", ""), MAX_LINES, ROWS_OF_PAGE)
    found = await page_request.get(show_rows, RowsRequest({**request, "offset": wanted.start}))
    paging = parse_paging(str(wanted.number), found["found"], ROWS_OF_PAGE)
    if paging.number != wanted.number:
        found = await page_request.get(show_rows, RowsRequest({**request, "offset": paging.start}))
    return found, paging


async def read_missing_rows(page_request: PageRequest, **selection: Unpack[MissingRequest]) -> list[MissingRow]:
    """Returns the rows that held messages lack, or [] on a refusal, so that the page is still shown."""
    try:
        return list((await page_request.get(list_missing, selection))["missing"])
    except Refused:
        return []


async def _read_missing_of_tables(page_request: PageRequest, names: Sequence[str]) -> list[MissingRow]:
    return [row for name in names[:MAX_SEARCHES] for row in await read_missing_rows(page_request, table=name)]


async def show_missing_of_message(page_request: PageRequest, message_id: str) -> RenderedSection:
    return page_request.render_section(
        "tables/missing.html", missing=await read_missing_rows(page_request, id=message_id)
    )


async def find_correction(page_request: PageRequest, item_id: str) -> Correction | None:
    """The form that adds the row which a held item lacks, if the person may add it."""
    for row in await read_missing_rows(page_request, id=item_id):
        if row["may_edit"]:
            return Correction(url("/ui/tables", row["table"], "add"), {"cells": json.dumps(row["cells"])})
    return None


async def show_missing_of_causes(page_request: PageRequest, kind: str, groups: Sequence[GroupJson]) -> RenderedSection:
    """Renders the missing rows for a list of held items that is grouped by cause.

    It shows all missing rows of each table in which the example of a group lacks a row.
    """
    examples = [group["example"] for group in groups if not group["target"]][:MAX_SEARCHES]
    names = {row["table"] for example in examples for row in await read_missing_rows(page_request, id=example)}
    return page_request.render_section(
        "tables/missing.html", missing=await _read_missing_of_tables(page_request, sorted(names))
    )


async def _list_tables_of_route(page_request: PageRequest, route: str) -> list[str]:
    """The route's table files that the person may read; none when they cannot be listed."""
    try:
        tables = (await page_request.get(views.list_tables))["tables"]
    except Refused:
        return []
    return [item["name"] for item in tables if route in item["routes"] and item["file"] and item["may_read"]]


async def link_tables_of_message(page_request: PageRequest, route: str) -> RenderedSection:
    return page_request.render_section(
        "tables/at_message.html", tables=await _list_tables_of_route(page_request, route)
    )


async def link_tables_of_route(page_request: PageRequest, route: str) -> dict[str, RenderedSection]:
    names = await _list_tables_of_route(page_request, route)
    return {"Tables": page_request.render_section("tables/links.html", tables=names)} if names else {}


async def show_row_of_partner(page_request: PageRequest, table: str, name: str) -> RenderedSection:
    """Renders the row with this name, or nothing if the person may not read its table."""
    try:
        found = await page_request.get(show_rows, RowsRequest(table=table, name=name, limit=1))
    except Refused:
        return RenderedSection("")
    return page_request.render_section("tables/partner_row.html", found=found, page_size=ROWS_OF_PAGE)


async def list_tables(page_request: PageRequest) -> web.Response:
    tables = sorted(
        (await page_request.get(views.list_tables))["tables"],
        key=lambda item: (not item["drafts"], not item["may_edit"]),
    )
    wanted = page_request.request.query.get("q", "").strip().casefold()
    found = [item for item in tables if wanted in " ".join([item["name"], *item["routes"]]).casefold()]
    paging = parse_paging(page_request.request.query.get("tables", ""), len(found), ROWS_OF_PAGE)
    own = [item["name"] for item in found[paging.start : paging.end] if item["may_edit"] and item["kind"] != "holidays"]
    missing = await _read_missing_of_tables(page_request, own)
    return page_request.render("tables/list.html", tables=found, total=len(tables), paging=paging, missing=missing)


async def show_table(page_request: PageRequest) -> web.Response:
    found, paging = await read_rows(page_request)
    missing = await read_missing_rows(page_request, table=table_of(page_request))
    return page_request.render("tables/rows.html", found=found, table=found["table"], paging=paging, missing=missing)


async def download(page_request: PageRequest) -> web.Response:
    query = page_request.request.query
    wanted: Literal["xlsx", "csv"] = "xlsx" if query.get("format") == "xlsx" else "csv"
    file = await page_request.get(
        download_table, DownloadRequest(table=table_of(page_request), format=wanted, draft=query.get("draft"))
    )
    disposition = f"attachment; filename*=UTF-8''{quote(file['name'], safe='')}"
    headers = {"Content-Type": file["media"], "Content-Disposition": disposition}
    return web.Response(body=base64.b64decode(file["content"]), headers=headers)


async def show_history(page_request: PageRequest) -> web.Response:
    paging = parse_paging(page_request.request.query.get("changes", ""), MAX_LINES, CHANGES_OF_PAGE)
    found = await page_request.get(
        views.show_history, HistoryRequest(table=table_of(page_request), limit=paging.end + 1)
    )
    return page_request.render("tables/history.html", **found, paging=paging)


async def show_affected(page_request: PageRequest) -> web.Response:
    """Shows the waiting, held and delivered messages that a change of a table affects, by default the last change.

    Delivered messages are compared only on request, or after an undo.
    """
    found = await page_request.get(views.show_history, HistoryRequest(table=table_of(page_request), limit=MAX_CONTENTS))
    if not found["history"]:
        return page_request.redirect(table_url(page_request, "history"))
    change = page_request.request.query.get("change") or found["history"][0]["id"]
    affected = await page_request.get(
        aftermath.show_affected, AffectedRequest(table=table_of(page_request), change=change)
    )
    table = found["table"]
    delivered = RenderedSection("")
    may_act = table["may_edit"] or table["may_approve"] or page_request.principal.has_role("operator")
    is_undo = any(entry["id"] == change and entry["undoes"] for entry in found["history"])
    is_asked = any(key in page_request.request.query for key in _PREVIEW_KEYS)
    is_mistake = table["kind"] != "holidays" and (is_undo or is_asked)
    if is_mistake and not affected["resends_running"]:
        since = "" if _includes_earlier(page_request) else replaced_rows_since(found["history"], change)
        delivered = await _select_messages(page_request, change).render(
            page_request, may_send=may_act, wrong_since=since
        )
    page = page_request.render(
        "tables/affected.html",
        table=table,
        change=change,
        affected=affected,
        delivered=delivered,
        may_act=may_act,
        is_mistake=is_mistake,
        is_rolled_back=any(entry["id"] == change and entry["is_rolled_back"] for entry in found["history"]),
    )
    return with_refresh(page, is_running=bool(affected["resends_running"]))


def _includes_earlier(page_request: PageRequest) -> bool:
    """Whether the person has followed the link to earlier messages, or has cleared the time."""
    query = page_request.request.query
    return "earlier" in query or query.get("since") == ""


def _select_messages(page_request: PageRequest, change: str) -> AgainSelection:
    target = page_request.request.query.get("target")
    narrowed = {"target": target} if target else {}
    period = "earlier" if _includes_earlier(page_request) else "mistake"
    return AgainSelection(
        previewer=preview_after_change,
        starter=process_after_change,
        # The page shows and gives the time.
        fields={"table": table_of(page_request), "change": change, "earlier": "1", **narrowed},
        address=table_url(page_request, "messages"),
        query={"change": change, period: "1", **narrowed},
    )


async def download_delivered(page_request: PageRequest) -> web.Response:
    return await _select_messages(page_request, _change_in_address(page_request)).download(page_request)


def _change_in_address(page_request: PageRequest) -> str:
    return page_request.request.query.get("change", "")


async def finish_change(page_request: PageRequest) -> web.Response:
    """Updates the waiting deliveries, or replays the held or delivered messages, that a change alters."""
    form = await page_request.form()
    if "again" in form:
        change = _change_in_address(page_request)
        return await _select_messages(page_request, change).start(page_request, replay_prefix(change))
    change = form.get("change", "")
    request = UpdateAffectedRequest(
        table=table_of(page_request),
        change=change,
        reason=form.get("reason", ""),
        configuration=form.get("configuration"),
    )
    try:
        if "replay" in form:
            done = await page_request.post(replay_affected, ReplayAffectedRequest(**request, seen=form.get("seen")))
        else:
            done = await page_request.post(update_affected, request)
        tone: Literal["info", "ok"] = "info" if "replay" in form else "ok"  # a replay has only begun
        notice = ActionNotice(
            tone if done["count"] else "attention", as_sentences(done["notes"]) or "Nothing was left."
        )
    except Refused as error:
        notice = refusal_notice("Nothing was done", error)
    return page_request.redirect(table_url(page_request, "messages", change=change), notice)


PAGES: Final = (
    Page("GET", "/ui/tables", list_tables),
    Page("GET", "/ui/tables/{name}", show_table),
    Page("GET", "/ui/tables/{name}/download", download),
    Page("GET", "/ui/tables/{name}/history", show_history),
    Page("GET", "/ui/tables/{name}/messages", show_affected),
    Page("POST", "/ui/tables/{name}/messages", finish_change),
    Page("GET", "/ui/tables/{name}/messages/download", download_delivered),
)
MENU: Final = (
    MenuEntry("Tables", "/ui/tables", "table", "Change", rank=10, count=MenuCount("tables"), is_for_editors=True),
)
