"""Finds the refused attempts among the responses of the admin API and the page, whichever check has refused them."""

from collections.abc import AsyncIterator
from typing import Final
from urllib.parse import unquote

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from esb.admin.access.refusal_journal import LOGIN_REFUSED, REQUEST_REFUSED, UNKNOWN_ACTOR, RefusalJournal
from esb.admin.access.rights import FIND_PRINCIPAL
from esb.admin.api.addresses import ACTOR_HEADER

CLAIMED_USER: Final[web.RequestKey[str]] = web.RequestKey("claimed_user")
"""The user that a login has named. Only one that the configuration or a provider knows: another name may be a misplaced
password."""
PAGE_REFUSAL: Final[web.RequestKey[str]] = web.RequestKey("page_refusal")
"""The reason of a refused action of a page, which may respond with a notice in place of the status."""
_REFUSING: Final = (401, 403)
_SLOWING: Final = (429, 503)


class RefusalAudit:
    """A middleware that writes each refused login or request to the journal, before the response is sent."""

    def __init__(self, journal: RefusalJournal) -> None:
        self._journal = journal

    def add_to(self, app: web.Application) -> None:
        app.middlewares.insert(0, self._watch)
        app.cleanup_ctx.append(self._keep_journal)

    async def _keep_journal(self, app: web.Application) -> AsyncIterator[None]:
        async with self._journal.writing():
            yield

    @web.middleware
    async def _watch(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if response.status not in (*_REFUSING, *_SLOWING) and PAGE_REFUSAL not in request:
            return response
        if found := _find_refusal(request, response.status):
            why = request.get(PAGE_REFUSAL) or _read_title(response)
            remote = request.remote or "the socket"
            self._journal.add(*found, f"{request.method} {request.path[:120]} from {remote}", why)
            await self._journal.flush()
        return response


def socket_actor(request: web.Request) -> str:
    """The account that a command on the socket says it runs as."""
    return unquote(request.headers.get(ACTOR_HEADER, ""))[:100].encode(errors="replace").decode() or "socket"


def _find_refusal(request: web.Request, status: int) -> tuple[str, str] | None:
    """Returns the kind of refusal and the actor for the journal, or None if nothing is to be recorded.

    A request without a key, as for the first page, is no attempt to sign in. A request of the supervisor is recorded by
    the supervisor.
    """
    principal = request[FIND_PRINCIPAL]() if FIND_PRINCIPAL in request else None
    if principal is None:
        is_attempt = "Authorization" in request.headers or request.path.startswith("/login") or status == 403
        return (LOGIN_REFUSED, request.get(CLAIMED_USER, UNKNOWN_ACTOR)) if is_attempt else None
    if (status in _REFUSING or PAGE_REFUSAL in request) and (principal.is_remote or principal.account):
        return REQUEST_REFUSED, principal.actor
    return None


def _read_title(response: web.StreamResponse) -> str:
    is_problem = response.content_type == "application/problem+json"
    if is_problem and isinstance(response, web.Response) and isinstance(response.body, bytes):
        return str(msgspec.json.decode(response.body)["title"])
    return response.reason
