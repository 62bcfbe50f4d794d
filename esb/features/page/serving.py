"""Serves the pages at one admin address: their forms, their refusals, and what browsers leave here between requests."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC
from functools import partial
from typing import Any, Final

from aiohttp import web

from esb.admin.access.rights import FIND_PRINCIPAL, is_from_other_site
from esb.admin.access.sign_in import STALE_FORM
from esb.admin.api.http_api import Site
from esb.admin.api.problem_responses import error_response
from esb.admin.request_parsing import BadRequest, NotFound
from esb.errors import EsbError
from esb.features.page.completion import link_error_codes, show_complete
from esb.features.page.kept_forms import KEPT_FIELD, MAX_KEPT_BYTES, KeptForm, KeptForms
from esb.features.page.live import LivePages
from esb.features.page.page_part import Page, list_menu_entries
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.posted_form import read_posted
from esb.features.page.rendering import render
from esb.features.page.repeats import Repeats

RETRY_S: Final = 2
MAX_UNSIGNED_BYTES: Final = MAX_KEPT_BYTES // 4
"""The largest form that is read and kept without a session."""
_HEADINGS: Final = frozendict({403: "Not allowed", 404: "Not found", 503: "The bus is not ready"})
_MAY_REPEAT: Final = (400, 503)
"""The statuses after which the same form can succeed. Any other needs a new look at its page."""


class PageServer:
    """Runs the views of all pages at one admin address."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._notices = dict[str, ActionNotice]()
        self._kept = KeptForms()
        self._repeats = Repeats()
        self.live = LivePages(site)

    async def serve(self, page: Page, request: web.Request) -> web.StreamResponse:
        """Responds to a request for a page."""
        if page.method == "POST" and is_from_other_site(request):
            raise web.HTTPForbidden
        if page.is_live and request.headers.get("Accept") == "text/event-stream":
            return await self.live.stream(page, request)
        page_request = self._open(request, is_live=page.is_live)
        if page.method == "GET":
            page_request.kept = self._kept.take_unshown(page_request.login, request.raw_path)
        return await show_complete(partial(self._respond, page), page_request)

    def _open(self, request: web.Request, *, is_live: bool = False) -> PageRequest:
        return PageRequest(self._site, request, list_menu_entries(), self._notices, is_live=is_live)

    async def _respond(self, page: Page, page_request: PageRequest) -> web.Response:
        """The response of a page, or a page that says why it was refused."""
        try:
            if page.method == "GET":
                return await page.view(page_request)
            page_request.posted = self._kept.complete(await read_posted(page_request.request))
            if KEPT_FIELD in page_request.posted.fields:
                raise NotFound("this form is not kept any more. Copy your text, and fill in the form again")
            return await self._repeats.run_once(page_request, page_request.posted, partial(page.view, page_request))
        except EsbError as error:
            refused = Refused(*error_response(error))
        except Refused as error:
            refused = error
        return self._refuse(page_request, refused, may_repeat=refused.status in _MAY_REPEAT)

    def _refuse(
        self, page_request: PageRequest, refused: Refused, *, may_repeat: bool, heading: str = ""
    ) -> web.Response:
        """The page of a refusal, with the texts of its form. With `may_repeat` the form can be sent again there."""
        is_form = page_request.request.method == "POST"
        retry_s = RETRY_S if refused.status == 503 and not is_form else 0
        form = page_request.posted
        is_own = bool(form.context.page) and form.context.login == page_request.login
        offered = self._kept.keep(form) if is_own and may_repeat else KeptForm(form)
        page_request.is_live = False
        response = page_request.render(
            "refused.html",
            http_status=refused.status,
            heading=heading or _HEADINGS.get(refused.status, "Not done" if is_form else "Not possible"),
            error=refused,
            offered=offered if is_own else None,
            back=form.context.page,
            retry_s=retry_s,
        )
        if retry_s:
            response.headers["Retry-After"] = str(retry_s)
        return response

    async def keep_for_sign_in(self, request: web.Request) -> str:
        """Keeps the form of a browser whose session has ended. Returns the address of its page, or else ""."""
        with suppress(BadRequest, web.HTTPRequestEntityTooLarge):
            form = self._kept.complete(await read_posted(request.clone(client_max_size=MAX_UNSIGNED_BYTES)))
            if form.context.page and form.context.login:
                self._kept.keep_for_sign_in(form)
                return form.context.page
        return ""

    async def show_refusal(self, request: web.Request, status: int, problem: Mapping[str, Any]) -> web.Response:
        """The page for a refusal that no view has made, such as that of a form from an earlier session."""
        refused = Refused(status, problem)
        is_known = FIND_PRINCIPAL in request and request[FIND_PRINCIPAL]() is not None
        if not is_known or is_from_other_site(request):
            heading = _HEADINGS.get(status, "Not possible")
            html = render("refused_outside.html", now=0, zone=UTC, heading=heading, error=refused)
            return web.Response(status=status, text=html, content_type="text/html")
        page_request = self._open(request)
        is_stale = STALE_FORM in request
        if is_stale:
            with suppress(BadRequest):
                page_request.posted = self._kept.complete(await read_posted(request))
            title = "this form is from before your last sign-in, so nothing was done yet"
            refused = Refused(status, {**problem, "title": title, "detail": title})
        response = self._refuse(page_request, refused, may_repeat=is_stale, heading="Not done" if is_stale else "")
        response.text = link_error_codes(response.text or "")
        return response
