"""A path of a listener that the sources `as2` of many partners share. The AS2 names choose the source."""

import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from typing import Final

from aiohttp import web
from esb_plugins.adapters.as2.mime import unquote_name
from esb_plugins.adapters.as2.options import As2Source
from esb_plugins.adapters.http.serving.listener import Listener
from esb_plugins.adapters.http.serving.login import Login, credentials_of
from esb_plugins.adapters.http.serving.problems import RequestRefused, error_response
from esb_plugins.adapters.http.serving.request import lowercase_headers
from esb_plugins.adapters.http.source import shared_listener

from esb import Closing, Context, EsbError, OptionError, Problem, one_line

log = logging.getLogger("esb.as2")

MAX_LOGGED_STRANGERS: Final = 100

Receive = Callable[[web.BaseRequest, Mapping[str, str]], Awaitable[web.Response]]


class Endpoint:
    """Serves one path. `partners` has a handler for each pair of their name and ours, or None while its route is
    stopped."""

    def __init__(self, listener: Listener) -> None:
        self.listener = listener
        self.partners: dict[tuple[str, str], Receive | None] = {}
        self.logins: dict[tuple[str, str], Login] = {}
        """Reports the refusals of each partner whose route runs."""
        self._strangers: set[tuple[str, str]] = set()

    async def handle(self, request: web.BaseRequest, parameters: dict[str, str]) -> web.Response:
        headers = lowercase_headers(request)
        try:
            handler = await self._find_handler(request, headers)
            return await handler(request, headers)
        except RequestRefused as refused:
            return refused.response()
        except Exception as error:
            if not isinstance(error, EsbError):
                log.exception("accepting a request failed")
            return error_response(error)

    async def _find_handler(self, request: web.BaseRequest, headers: Mapping[str, str]) -> Receive:
        """Returns the handler for the partner that AS2-From and AS2-To name.

        Raises RequestRefused for an unknown partner, and Closing for one whose route is stopped.
        """
        names = (unquote_name(headers.get("as2-from", "")), unquote_name(headers.get("as2-to", "")))
        if names not in self.partners:
            await self._report_stranger(names, credentials_of(request, headers).address)
            raise RequestRefused("A323", "no partner has these names in AS2-From and AS2-To")
        handler = self.partners[names]
        if handler is None:
            raise Closing("the route is stopped")
        return handler

    async def _report_stranger(self, names: tuple[str, str], address: str) -> None:
        """Reports a refusal for the partner that one of the names means, or else logs it. Raises RequestRefused."""
        them, us = (one_line(name, 128) for name in names)
        reason = f'a request is refused: no source as2 has them = "{them}" and us = "{us}"'
        meant = [login for name in names for known, login in self.logins.items() if known[0].lower() == name.lower()]
        if meant:
            await meant[0].report(address, Problem("A323", reason))
        elif names not in self._strangers and len(self._strangers) < MAX_LOGGED_STRANGERS:
            self._strangers.add(names)
            log.warning("A323 %s", reason)


async def _shared_endpoint(options: As2Source, context: Context) -> Endpoint:
    listener = await shared_listener(options.listener, context)
    key = ("as2", options.listener, options.pattern.shape)
    endpoint: Endpoint = await context.shared(key, lambda: nullcontext(Endpoint(listener)))
    return endpoint


async def add_partner(options: As2Source, context: Context) -> Endpoint:
    """Registers a partner at the endpoint of its path, and returns that endpoint.

    The partner is answered with 503 until its route runs. Raises OptionError when another adapter has the path.
    """
    endpoint = await _shared_endpoint(options, context)
    if not endpoint.partners:
        try:
            endpoint.listener.add(options.pattern, endpoint.handle)
        except OptionError as error:
            raise OptionError("path", error.problems[0].message) from error
    endpoint.partners.setdefault((options.them, options.us), None)
    return endpoint


async def answer_closed(options: As2Source, context: Context) -> None:
    """Answers the partner of a paused route with 503. Raises OSError when the port is not available."""
    endpoint = await add_partner(options, context)
    await endpoint.listener.start()


async def remove_partner(options: As2Source, context: Context) -> None:
    """Forgets a partner whose source is not configured any more. The path is removed with its last partner."""
    endpoint = await _shared_endpoint(options, context)
    names = (options.them, options.us)
    if names in endpoint.partners and endpoint.partners[names] is None:
        del endpoint.partners[names]
        if not endpoint.partners:
            endpoint.listener.mark_stopped(options.pattern, endpoint.handle)
            endpoint.listener.remove(options.pattern)
