"""The list of deliveries that went out with an old value, its download, and the button that sends them again."""

from __future__ import annotations

import asyncio
import csv
import io
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from aiohttp import web
from msgspec import Struct

from esb.admin.api.merge_rules import gaps_of
from esb.admin.request_parsing import BadRequest, Forbidden
from esb.errors import EncodeError
from esb.features.page.formats import format_count, format_moment
from esb.features.page.page_part import Page
from esb.features.page.rendering import command, url
from esb.features.page.time_fields import with_offset
from esb.features.page.visit import Notice, Refused, Section, Visit
from esb.features.replay.changed import MAX_COMPARED, ChangedList
from esb.features.replay.handlers import ReplayStarted
from esb.message.csv_formulas import guard_cell
from esb.plugin.on_demand import table_writer

MAX_LISTED: Final = 50
RECENT_MESSAGES: Final = 500
"""The newest messages of each store whose deliveries the page of a target compares."""
_WORKBOOK: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"


class ChangedSet(Struct, frozen=True):
    """A set of deliveries. `endpoint` lists it, and with `/replay` sends it again; both take `fields`. `address` is its
    page, which takes `query`. Its download is at `/download` below that."""

    endpoint: str
    fields: Mapping[str, str]
    address: str
    query: Mapping[str, str]
    command: str

    async def read(self, visit: Visit, limit: int) -> ChangedList:
        times = _read_times(visit, visit.request.query)
        return await visit.get(ChangedList, self.endpoint, **self.fields, **times, limit=limit)

    async def render(self, visit: Visit, *, may_send: bool = True) -> Section:
        """The numbers, the list, and the form."""
        found, typed = await self.read(visit, MAX_LISTED), visit.request.query
        options = [word for name, time in _read_times(visit, typed).items() for word in (f"--{name}", time)]
        return visit.render_section(
            "replay/changed_set.html",
            set=self,
            found=found,
            times={name: typed.get(name, "") for name in ("since", "until")},
            name=secrets.token_hex(6),
            sees_all=_sees_all(visit),
            most=MAX_COMPARED,
            may_send=may_send,
            line=self.command + command(*options).removeprefix("esb"),
        )

    async def download(self, visit: Visit) -> web.Response:
        """A workbook or a CSV file in which every cell stays a text. Raises BadRequest or Forbidden rather than leave
        rows out."""
        found = await self.read(visit, MAX_COMPARED)
        if gaps_of(found).get("absent") or gaps_of(found).get("alone"):
            raise BadRequest("a worker or node does not respond, so that the list would not be complete")
        if sum(found["changed"].values()) > len(found["deliveries"]):
            if not _sees_all(visit):
                raise Forbidden("the whole list needs the role viewer, or the right to see payloads")
            raise BadRequest(f"a download has at most {MAX_COMPARED:,} rows; choose a shorter time")
        keys = list(dict.fromkeys(name for item in found["deliveries"] for name in item["keys"]))
        rows = [
            [
                *(item["keys"].get(name, "") for name in keys),
                item["id"],
                item["route"],
                item["target"],
                format_moment(item["accepted"], visit.site.zone()),
                ", ".join(item["fields"]),
                "; ".join(item["details"]),
            ]
            for item in found["deliveries"]
        ]
        columns = [*keys, "delivery", "route", "target", "accepted", "fields", "new and old value"]
        wanted = visit.request.query.get("format", "csv")
        data, ending, media = await asyncio.to_thread(_write_sheet, columns, rows, wanted)
        disposition = f'attachment; filename="delivered-with-old-values.{ending}"'
        return web.Response(body=data, headers={"Content-Type": media, "Content-Disposition": disposition})

    async def send_again(self, visit: Visit, prefix: str = "") -> web.Response:
        """The replay gets the name in the form after `prefix`."""
        form = await visit.form()
        back = url(self.address, **self.query, since=form.get("since"), until=form.get("until"))
        seen = {name: form.get(name) for name in ("last", "configuration", "total", "reason")}
        try:
            started = await visit.post(
                ReplayStarted,
                f"{self.endpoint}/replay",
                **self.fields,
                **_read_times(visit, form),
                **seen,
                name=prefix + form.get("name", ""),
            )
        except Refused as error:
            if error.status in (401, 403):
                raise
            return visit.redirect(back, Notice("failing", f"Nothing was sent: {error}."))
        missing = ", ".join(item["name"] for item in gaps_of(started).get("absent", ()))
        text = f"{format_count(started['selected'], 'delivery is', 'deliveries are')} being sent again."
        notice = Notice("attention", f"{text} Not confirmed by {missing}.") if missing else Notice("ok", text)
        if started["selected"] and not prefix:
            return visit.redirect(url("/ui/replays", started["name"]), notice)
        return visit.redirect(back, notice if started["selected"] or missing else Notice("info", "Nothing was left."))


def _sees_all(visit: Visit) -> bool:
    """An editor of a table gets only the first messages of a list."""
    return visit.principal.sees_routes or visit.principal.sees_payloads


def _read_times(visit: Visit, given: Mapping[str, str]) -> dict[str, str]:
    return {name: with_offset(given[name], visit.site.zone()) for name in ("since", "until") if given.get(name)}


def _write_sheet(columns: Sequence[str], rows: Sequence[Sequence[str]], wanted: str) -> tuple[bytes, str, str]:
    """The content, its ending and its media type. It is CSV where no workbook can be written."""
    if wanted == "xlsx":
        with suppress(ImportError, EncodeError):
            return bytes(table_writer(".xlsx").write_table("deliveries", columns, rows)), "xlsx", _WORKBOOK
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_ALL).writerows(map(guard_cell, row) for row in (columns, *rows))
    return text.getvalue().encode("utf-8-sig"), "csv", "text/csv; charset=utf-8"


def _of_target(visit: Visit) -> ChangedSet:
    name = visit.request.match_info["name"]
    line = command("messages", "replay", "--target", name, "--changed")
    return ChangedSet("/changed", {"target": name}, url("/ui/targets", name, "changed"), {}, line)


async def show_changed(visit: Visit) -> web.Response:
    section = await _of_target(visit).render(visit)
    return visit.render("replay/changed.html", target=visit.request.match_info["name"], section=section)


async def download(visit: Visit) -> web.Response:
    return await _of_target(visit).download(visit)


async def send_again(visit: Visit) -> web.Response:
    return await _of_target(visit).send_again(visit)


async def show_recent(visit: Visit, target: str) -> Section:
    """The section on the page of a target. It shows no value, and the updates of a live page do not compare again."""
    found = None
    if visit.request.headers.get("Accept") != "text/event-stream":
        with suppress(Refused):
            found = await visit.get(
                ChangedList, "/changed", target=target, recent=RECENT_MESSAGES, limit=1, withhold="1"
            )
    return visit.render_section("replay/changed_recent.html", target=target, found=found, recent=RECENT_MESSAGES)


PAGES: Final = (
    Page("GET", "/ui/targets/{name}/changed", show_changed),
    Page("GET", "/ui/targets/{name}/changed/download", download),
    Page("POST", "/ui/targets/{name}/changed", send_again),
)
