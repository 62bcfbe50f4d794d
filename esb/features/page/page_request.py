"""One request of a browser: its user, the endpoints that this user may call, and the responses of a page."""

import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final, Literal, cast

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.refusal_audit import PAGE_REFUSAL
from esb.admin.access.rights import authorize, principal_of, require_access
from esb.admin.access.sign_in import LOGIN_MARK
from esb.admin.api.http_api import Site
from esb.admin.api.problem_responses import error_response, further_detail
from esb.admin.endpoints import find_endpoint
from esb.admin.endpoints.declarations import DECLARATIONS, NO_PREVIEW, Handler
from esb.admin.messages.message_words import describe_later
from esb.errors import EsbError
from esb.features.page.kept_forms import KeptForm
from esb.features.page.posted_form import FormContext, PostedForm, TypedReason
from esb.features.page.rendering import render
from esb.groups import group_by
from esb.remedies import Remedy

NOTICE_COOKIE: Final = "esb_notice"
MAX_NOTICES: Final = 200
MAX_REASON_CHARS: Final = 10_000
MenuGroup = Literal["", "Change", "Bus"]


class Refused(Exception):
    """An endpoint has refused a request of a page."""

    def __init__(self, status: int, problem: Mapping[str, Any]) -> None:
        super().__init__(problem.get("title", ""))
        self.status = status
        self.code = str(problem.get("code", ""))
        self.detail = further_detail(problem)
        self.remedies: Sequence[Remedy] = problem.get("remedies", ())


class ActionNotice(Struct, frozen=True):
    """The result of an action, shown once at the top of the next page."""

    tone: Literal["ok", "failing", "attention", "info"]
    text: str
    command: str = ""
    detail: str = ""
    link: tuple[str, str] | None = None
    """The label and the address of the next step."""
    remedies: Sequence[Remedy] = ()
    typed: TypedReason | None = None


class PageRequest:
    """One request of a browser. A view uses it to call the admin API as that user, to read the form, and to respond.
    `notices` wait for the browsers at this admin address.
    """

    def __init__(
        self,
        site: Site,
        request: web.Request,
        menu: Sequence[MenuEntry],
        notices: dict[str, ActionNotice],
        *,
        is_live: bool = False,
    ) -> None:
        self.site = site
        self._menu = menu
        self._notices = notices
        self.request = request
        self.principal = principal_of(request)
        self.is_live = is_live
        self.routes: Collection[str] = ()
        """The routes that the actions of the page affect, where it knows them."""
        self.csrf_token = self.principal.csrf_token
        self.is_signed_in = bool(self.csrf_token)
        self.login = request.get(LOGIN_MARK, "")
        self.once = "" if request.headers.get("Accept") == "text/event-stream" else secrets.token_urlsafe(12)
        """The token of this view's forms. The tabs of a person share a live update, so `page.js` fills in its own."""
        self.posted = PostedForm(request.raw_path)
        self.kept: KeptForm | None = None
        """A form of this page that came after the end of a session."""
        self.sent_notice: ActionNotice | None = None
        self.refused_reason: TypedReason | None = None
        """The reason of a refused form, which the rendered page gives back to that form."""
        self.has_acted = False
        """Whether a POST endpoint has carried out a call of this request."""
        self._later = 0
        """The held items that the actions of this request have left alone, because their form did not show them."""

    async def get[Request: Mapping[str, object], Response](
        self, handler: Handler[Request, Response], request: Request | None = None
    ) -> Response:
        """Calls a GET endpoint as this user. Parameters that are None or empty are left out. Raises Refused."""
        response: Response = await self._call("GET", DECLARATIONS[handler].path, request or {})
        return response

    async def post[Request: Mapping[str, object], Response](
        self, handler: Handler[Request, Response], request: Request
    ) -> Response:
        """Calls a POST endpoint as this user. Parameters that are None are left out. Raises Refused."""
        response: Response = await self._call("POST", DECLARATIONS[handler].path, request)
        return response

    async def call_path[T](self, kind: type[T], method: str, path: str, /, **parameters: object) -> T:
        """Calls an endpoint of a feature that the caller may not import. `kind` is the type of its response."""
        return cast(T, await self._call(method, path, parameters))

    async def _call(self, method: str, path: str, parameters: Mapping[str, Any]) -> Any:
        endpoint = find_endpoint(method, path)
        left_out = (None, "") if method == "GET" else (None,)
        given = {name: value for name, value in parameters.items() if value not in left_out}
        if unknown := given.keys() - {item.name for item in endpoint.parameters}:
            raise TypeError(f"{method} {path} has no parameter {', '.join(sorted(unknown))}")
        try:
            fields = endpoint.parse({"path": given, "query": given, "body": given})
            status, response = await self.site.call(self.principal, endpoint, fields)
        except EsbError as error:
            status, response = error_response(error)
        if status in (401, 403) and method == "POST":
            self.request[PAGE_REFUSAL] = response["title"]
        if status >= 400:
            raise Refused(status, response)
        if method == "POST":
            self.has_acted = True
            self._later += response.get("later", 0)
        return response

    def refusal(self, method: str, path: str) -> str:
        """The reason why this person may not call an endpoint; "" when it is allowed."""
        try:
            if method == "POST":
                for route in self.routes:
                    require_access(self.principal, find_endpoint(method, path), route)
            authorize(self.principal, find_endpoint(method, path), {})
        except EsbError as error:
            return str(error)[:1].upper() + str(error)[1:]
        return ""

    def offers(self, remedy: Remedy) -> bool:
        """Whether this person gets the button of a remedy: it has a page, and the person may call its endpoint."""
        method, _, path = remedy["endpoint"].partition(" ")
        return bool(remedy["page"]) and not (path and self.refusal(method, path))

    @staticmethod
    def require_bound(path: str, hidden: Mapping[str, object]) -> Mapping[str, object]:
        """Returns the hidden fields of a form for a POST endpoint. Raises TypeError if they lack its field `seen`."""
        name = find_endpoint("POST", path).seen
        if name != NO_PREVIEW and name not in hidden:
            raise TypeError(f"a form for POST {path} needs the hidden field {name}")
        return hidden

    def list_menu(self) -> dict[str, list[list[MenuEntry]]]:
        """The entries of the menu for this person, by group, each followed by the entries under it.

        The short menu of an editor has no groups."""
        sees_routes = self.principal.sees_routes
        allowed = [
            entry
            for entry in self._menu
            if (sees_routes or entry.is_for_editors) and not (entry.endpoint and self.refusal(*entry.endpoint))
        ]
        families = group_by(allowed, lambda entry: entry.under or entry.address).values()
        return group_by(families, lambda family: family[0].group if sees_routes else "")

    async def form(self) -> Mapping[str, str]:
        """The text fields of the posted form."""
        return {name: values[0] for name, values in self.posted.fields.items()}

    async def form_lists(self) -> Mapping[str, list[str]]:
        """All values of each text field of the posted form."""
        return self.posted.fields

    def encode_context(self, label: str) -> str:
        """Returns the value of the hidden field that leads from a form back to its page.

        `label` is the text of the form's button.
        """
        page = self.posted.context.page if self.request.method == "POST" else self.request.raw_path
        return FormContext(page, label, self.login).encode()

    def render(self, template: str, /, *, http_status: int = 200, **values: Any) -> web.Response:
        """Renders a template as the response, with the notice that waits for this browser."""
        values.setdefault("notice", self._notices.pop(self.request.cookies.get(NOTICE_COOKIE, ""), None))
        notice: ActionNotice | None = values["notice"]
        if notice is not None:
            self.refused_reason = notice.typed or self._find_unused_reason()
        text = self.render_section(template, **values).html
        return web.Response(status=http_status, text=text, content_type="text/html")

    def _find_unused_reason(self) -> TypedReason | None:
        reason = self.posted.first("reason")[:MAX_REASON_CHARS]
        return TypedReason(self.posted.address, reason) if reason and not self.has_acted else None

    def render_section(self, template: str, /, **values: object) -> RenderedSection:
        """Renders a template as a part that another page includes."""
        return RenderedSection(
            render(template, now=self.site.now(), zone=self.site.zone(), page_request=self, **values)
        )

    def redirect(self, address: str, notice: ActionNotice | None = None) -> web.Response:
        """Sends the browser to a page, which shows the notice."""
        response = web.Response(status=303, headers={"Location": address})
        if self._later:
            notice = notice or ActionNotice("attention", "")
            text = f"{notice.text} {describe_later(self._later)}.".lstrip()
            notice = replace(notice, tone="failing" if notice.tone == "failing" else "attention", text=text)
        if notice is not None:
            notices = self._notices
            token = secrets.token_urlsafe(16)
            if len(notices) >= MAX_NOTICES:
                del notices[next(iter(notices))]
            notices[token] = replace(notice, typed=self._find_unused_reason())
            self.sent_notice = notice
            response.set_cookie(NOTICE_COOKIE, token, max_age=60, httponly=True, samesite="Strict")
        return response


class MenuCount(Struct, frozen=True):
    """The number beside an entry of the menu. Without `read` it is the one with this name in `/summary`."""

    name: str
    tone: Literal["", "attention", "failing"] = ""
    read: Callable[[PageRequest], Awaitable[int]] | None = None


class MenuEntry(Struct, frozen=True):
    """A link in the menu, with an icon of `icons.html`. The entries of a group are sorted by `rank`."""

    text: str
    address: str
    icon: str
    group: MenuGroup = ""
    rank: int = 50
    count: MenuCount | None = None
    endpoint: tuple[str, str] | None = None
    """The entry is hidden from a person who may not call this method and path."""
    is_for_editors: bool = False
    """A person who sees no route gets the entry too."""
    under: str = ""
    """The address of an earlier entry. This one is then a tab on its page, or replaces it where it is hidden."""


class RenderedSection(Struct, frozen=True):
    """A rendered template that another one shows, made by `PageRequest.render_section`."""

    html: str

    def __html__(self) -> str:
        return self.html
