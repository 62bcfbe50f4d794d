"""The pages of "Process again": the preview, its confirmation, and the downloads."""

import asyncio
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import tzinfo
from functools import partial
from time import monotonic
from typing import Any, Final, cast

from aiohttp import web
from msgspec import Struct

from esb.admin.access.message_excerpts import MAX_EXAMPLES
from esb.admin.api.merge_rules import gaps_of
from esb.admin.endpoints.declarations import DECLARATIONS, Handler
from esb.admin.messages.message_view import MessageWithBody, show_message
from esb.admin.request_parsing import BadRequest, Forbidden
from esb.admin.request_types import MessageRequest, Named
from esb.errors import EncodeError
from esb.features.page.formats import format_moment
from esb.features.page.page_part import Page
from esb.features.page.page_request import ActionNotice, PageRequest, Refused, RenderedSection
from esb.features.page.rendering import command, url
from esb.features.page.time_fields import as_local, with_offset
from esb.features.replay.again.handlers import preview_again, process_again
from esb.features.replay.again.report import (
    KIND_WORDS,
    AgainPreview,
    Finding,
    add_preview,
    describe_cause,
    list_choices,
    list_examples,
)
from esb.features.replay.defaults import list_repeatable
from esb.features.replay.handlers import ReplayStarted, show_replay
from esb.features.replay.requests import SendAgainRequest
from esb.features.replay.send_again import SentAgain, send_message_again
from esb.groups import group_by
from esb.message.csv.csv_formulas import write_list
from esb.plugin.on_demand import table_writer

ADDRESS: Final = "/ui/process-again"
MAX_LISTED: Final = 100
MAX_DOWNLOADED: Final = 10_000
PREVIEW_S: Final = 8.0
LONG_PREVIEW_S: Final = 300.0
"""The time for a download, and for a preview after "Compare all"."""
NO_CONSENT: Final = "tick the box if the target shall get it a second time"
_WORKBOOK: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"


class AgainSelection(Struct, frozen=True, kw_only=True):
    """Messages to process again.

    `previewer` and `starter` are the handlers, which take `fields`. `address` is their page, which takes `query`. The
    downloads are at `/download` below it. `words` are those of the same command, if there is one.
    """

    previewer: Handler[Any, AgainPreview]
    starter: Handler[Any, ReplayStarted]
    fields: Mapping[str, object]
    address: str
    query: Mapping[str, str]
    words: Sequence[str] = ()

    @property
    def endpoint(self) -> str:
        """The path that its form needs the right for."""
        return DECLARATIONS[self.starter].path

    @property
    def _has_one_cause(self) -> bool:
        """Whether the selection itself says what is to be repaired: single messages, or those of a canary."""
        return "ids" in self.fields or (self.previewer is preview_again and "table" in self.fields)

    async def _read(
        self, page_request: PageRequest, times: Mapping[str, str], limit: int, seconds: float, only: str = ""
    ) -> AgainPreview:
        """Fetches and joins the pages of a preview. `after` stays set if `seconds` run out first."""
        deadline = monotonic() + seconds
        given = {**self.fields, **_read_times(page_request, times), "limit": limit, "only": only}
        given["replace_edits"] = page_request.request.query.get("replace_edits")
        found = await page_request.get(self.previewer, given)
        while found["after"] and monotonic() < deadline:
            share = await page_request.get(self.previewer, {**given, "after": found["after"]})
            found = add_preview(found, share, limit)
        return found

    async def render(
        self, page_request: PageRequest, *, may_send: bool = True, wrong_since: str = ""
    ) -> RenderedSection:
        """Renders the preview: its counts, the form that confirms it, and the list of findings.

        Without a typed time the selection begins at `wrong_since`, and earlier messages are only counted.
        """
        typed = page_request.request.query
        times = {"since": typed.get("since", wrong_since), "until": typed.get("until", "")}
        limit = MAX_LISTED if _sees_all(page_request) else MAX_EXAMPLES
        shown = _local_times(page_request, times)
        section = partial(
            page_request.render_section, "replay/again_preview.html", selection=self, times=times, shown=shown
        )
        earlier = None
        try:
            found = await self._read(page_request, times, limit, LONG_PREVIEW_S if typed.get("all") else PREVIEW_S)
            if wrong_since and times["since"] == wrong_since:
                earlier = await self._read(page_request, {"until": wrong_since}, limit=1, seconds=0)
        except Refused as error:
            if error.status in (401, 403, 404):
                raise
            return section(failure=str(error))
        shown_findings = (*found["findings"], *found.get("examples", ()))
        page_request.routes = {item["route"] for item in shown_findings} if self.address == ADDRESS else ()
        choices = [] if self._has_one_cause else list_choices(found)
        return section(
            choices=[(cause, describe_cause(cause), list_examples(found, cause)) for cause in choices],
            earlier=earlier,
            failure="",
            found=found,
            messages=list(group_by(found["findings"], lambda item: (item["message"], item["row"])).values()),
            is_cut=_lacks_findings(found),
            words=KIND_WORDS,
            name=secrets.token_hex(6),
            sees_all=_sees_all(page_request),
            most_examples=MAX_EXAMPLES,
            may_send=may_send,
            replace_edits=typed.get("replace_edits") or None,
            line=self._command(page_request, times, typed.get("replace_edits", "") and "--replace-edits"),
        )

    def _command(self, page_request: PageRequest, times: Mapping[str, str], *flags: str) -> str:
        options = [word for name, time in _read_times(page_request, times).items() for word in (f"--{name}", time)]
        return command(*self.words, *options, *flags) if self.words else ""

    def _offer_parts(self, page_request: PageRequest, only: str) -> web.Response:
        """The page for a list that is too long for one download."""
        query = page_request.request.query
        return page_request.render(
            "replay/again_too_long.html",
            http_status=400,
            selection=self,
            kept={**self.query, "only": only, "format": query.get("format", "csv")},
            shown=_local_times(page_request, query),
            most=MAX_DOWNLOADED,
            line=self._command(page_request, query, "--diff", "--wrong-list", "wrong.csv") if only else "",
        )

    async def download(self, page_request: PageRequest) -> web.Response:
        """Returns the findings as a workbook or CSV file in which every cell stays a text.

        It never leaves rows out. Instead it asks for a shorter time, or raises BadRequest or Forbidden.
        """
        query = page_request.request.query
        only = "wrong" if query.get("only") else ""
        found = await self._read(page_request, query, MAX_DOWNLOADED, LONG_PREVIEW_S, only)
        if gaps_of(found).get("absent") or gaps_of(found).get("alone"):
            raise BadRequest("a worker or node does not respond, so that the list would not be complete")
        is_cut = sum(found["wrong"].values()) > len(found["findings"]) if only else _lacks_findings(found)
        if is_cut and not (found["findings"] or found["after"]):
            raise Forbidden("the list tells values of the messages, so it needs the right to see payloads")
        if (is_cut or len(found["findings"]) > MAX_EXAMPLES) and not _sees_all(page_request):
            raise Forbidden("the whole list needs the role viewer, or the right to see payloads")
        if found["after"] or is_cut:
            return self._offer_parts(page_request, only)
        columns, rows = _as_table(found["findings"], page_request.site.zone())
        data, ending, media = await asyncio.to_thread(_write_sheet, columns, rows, query.get("format", "csv"))
        name = "sent-to-a-wrong-target" if only else "process-again"
        disposition = f'attachment; filename="{name}.{ending}"'
        return web.Response(body=data, headers={"Content-Type": media, "Content-Disposition": disposition})

    async def start(self, page_request: PageRequest, prefix: str = "") -> web.Response:
        """Confirms a preview, and leads back to its page. The replay gets the name in the form after `prefix`."""
        form = await page_request.form()
        query = {**self.query, "since": form.get("since"), "until": form.get("until")}
        seen: dict[str, object] = {name: form.get(name) for name in ("last", "configuration", "total", "reason")}
        seen["replace_edits"] = bool(form.get("replace_edits"))
        if lacks_consent(form):
            address = url(self.address, **query, replace_edits=form.get("replace_edits"))
            return page_request.redirect(address, ActionNotice("failing", f"Nothing was sent: {NO_CONSENT}."))
        lists = await page_request.form_lists()
        if "offered" in lists:
            if "cause" not in lists:
                return page_request.redirect(
                    url(self.address, **query), ActionNotice("attention", "Nothing was sent: tick a change.")
                )
            seen.update(causes=lists["cause"], declined=sorted(set(lists["offered"]) - set(lists["cause"])))
        try:
            fields = {**self.fields, **_read_times(page_request, form), **seen, "name": prefix + form.get("name", "")}
            started = await page_request.post(self.starter, fields)
        except Refused as error:
            if error.status in (401, 403):
                raise
            return page_request.redirect(
                url(self.address, **query), ActionNotice("failing", f"Nothing was sent: {error}.")
            )
        notice = None if started["selected"] else ActionNotice("info", "Nothing was left.")
        missing = ", ".join(item["name"] for item in gaps_of(started).get("absent", ()))
        if missing:
            notice = ActionNotice("attention", f"Not confirmed by {missing}.")
        run = started["name"] if started["selected"] else None
        return page_request.redirect(url(self.address, **query, run=run), notice)


def lacks_consent(form: Mapping[str, str]) -> bool:
    """Whether a form has asked if a target may get something twice, and the person has not agreed."""
    return bool(form.get("doubles")) and not form.get("add")


def _lacks_findings(found: AgainPreview) -> bool:
    """Whether the preview counts more findings than it lists. Left-out messages are ignored, as they are never all
    listed.
    """
    counts = (found["different"], found["missing"], found["wrong"], found["withdrawn"], found["outdated"])
    listed = sum(item["kind"] != "left_out" for item in found["findings"])
    return listed < sum(sum(by_target.values()) for by_target in counts)


def _as_table(findings: Sequence[Finding], zone: tzinfo) -> tuple[list[str], list[list[str]]]:
    """The columns and rows of a download."""
    keys = list(dict.fromkeys(name for item in findings for name in item["keys"]))
    rows = [
        [
            *(item["keys"].get(name, "") for name in keys),
            item["id"],
            item["row"],
            item["route"],
            item["target"],
            format_moment(item["accepted"], zone),
            KIND_WORDS[item["kind"]],
            item["note"],
            "; ".join(item["details"]),
        ]
        for item in findings
    ]
    return [*keys, "id", "row", "route", "target", "accepted", "finding", "note", "new and old value"], rows


def with_refresh(page: web.Response, *, is_running: bool) -> web.Response:
    """Lets the browser load a page again while a replay runs. A live page would repeat its preview for ever."""
    if is_running:
        page.headers["Refresh"] = "2"
    return page


def _sees_all(page_request: PageRequest) -> bool:
    """Whether the person may see a whole list of findings. An editor of a table gets only its first messages."""
    return page_request.principal.sees_routes or page_request.principal.sees_payloads


def _read_times(page_request: PageRequest, given: Mapping[str, str]) -> dict[str, str]:
    return {name: with_offset(given[name], page_request.site.zone()) for name in ("since", "until") if given.get(name)}


def _local_times(page_request: PageRequest, given: Mapping[str, str]) -> dict[str, str]:
    return {name: as_local(time, page_request.site.zone()) for name, time in _read_times(page_request, given).items()}


def _write_sheet(columns: Sequence[str], rows: Sequence[Sequence[str]], wanted: str) -> tuple[bytes, str, str]:
    """Writes rows as a workbook or as CSV, and returns content, extension and media type. CSV is the fallback."""
    if wanted == "xlsx":
        with suppress(ImportError, EncodeError):
            return bytes(table_writer(".xlsx").write_table("deliveries", columns, rows)), "xlsx", _WORKBOOK
    return write_list(columns, rows), "csv", "text/csv; charset=utf-8"


def _read_selection(page_request: PageRequest) -> AgainSelection:
    """Reads from the URL which messages to process again: by ID, route, target or notice."""
    given = page_request.request.query
    query = {name: given[name] for name in ("route", "target", "group") if given.get(name)}
    fields: dict[str, object] = dict(query)
    options = [word for name, value in query.items() for word in (f"--{name}", value)]
    uid = given.get("id", "")
    if uid:
        query["id"] = uid
        fields["ids"] = [uid]
    words = ["messages", "replay", uid, *options, "--process-again"]
    return AgainSelection(
        previewer=preview_again, starter=process_again, fields=fields, address=ADDRESS, query=query, words=words
    )


async def show_preview(page_request: PageRequest) -> web.Response:
    """Shows the page "Process again". While the replay `run` is running, it shows its progress instead."""
    selection = _read_selection(page_request)
    name = page_request.request.query.get("run")
    run = await page_request.get(show_replay, Named(name=name)) if name else None
    is_running = run is not None and run["phase"] == "running"
    preview = RenderedSection("") if is_running else await selection.render(page_request)
    repeats = {}
    if "id" in selection.query and run is None:
        with suppress(Refused):  # the preview has said why
            message = cast(
                MessageWithBody, await page_request.get(show_message, MessageRequest(id=selection.query["id"]))
            )
            page_request.routes = [message["route"]]
            names = [name for name, target in list_repeatable(message).items() if target]
            if not page_request.refusal("POST", "/send-again"):
                repeats = {name: await _preview_repeats(page_request, name) for name in names}
    page = page_request.render("replay/again.html", chosen=selection.query, run=run, preview=preview, repeats=repeats)
    return with_refresh(page, is_running=is_running)


async def _preview_repeats(page_request: PageRequest, name: str) -> dict[str, SentAgain]:
    """Previews "Send again" for a delivery: as it was sent, and as it would be made now if that differs."""
    previews = {}
    for through in ("now", "sent"):
        with suppress(Refused):
            found = await page_request.post(send_message_again, SendAgainRequest(id=name, through=through, dry=True))
            if through == "sent" or found["trial"]["verdict"] in ("same", "changes"):
                previews[through] = found
            if found["trial"]["verdict"] == "same":
                break
    return previews


async def link_from_route(page_request: PageRequest, route: str) -> dict[str, RenderedSection]:
    return {"After a correction": page_request.render_section("replay/again_at_route.html", route=route)}


async def link_from_target(page_request: PageRequest, target: str) -> RenderedSection:
    return page_request.render_section("replay/again_at_target.html", target=target)


PAGES: Final = (
    Page("GET", ADDRESS, show_preview),
    Page("GET", f"{ADDRESS}/download", lambda page_request: _read_selection(page_request).download(page_request)),
    Page("POST", ADDRESS, lambda page_request: _read_selection(page_request).start(page_request)),
)
