"""The source `soap`: adds a route to the endpoint of its path, on a listener of the source `http`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass

from esb_plugins.adapters.http.serving.listener import Listener
from esb_plugins.adapters.http.serving.route_handler import keep_listening, start_listener
from esb_plugins.adapters.http.source import shared_listener
from esb_plugins.adapters.soap.endpoint import Endpoint
from esb_plugins.adapters.soap.options import SoapSource
from esb_plugins.adapters.soap.route import SoapRoute
from msgspec.structs import replace

from esb import Accept, Context, OptionError


@dataclass(eq=False, repr=False)
class SoapReceiver:
    """The running source `soap`: gives its route's requests to the bus, and keeps the listener open."""

    _route: SoapRoute
    _endpoint: Endpoint
    _listener: Listener

    async def run(self, accept: Accept, /) -> None:
        """Serves until cancelled."""
        route = self._route
        routes = self._endpoint.routes
        routes[route] = accept
        try:
            await start_listener(self._listener, route.context)
            await keep_listening(self._listener, route.context)
        finally:
            if route in routes:
                routes[route] = None


async def _endpoint(options: SoapSource, context: Context) -> tuple[Listener, Endpoint]:
    listener = await shared_listener(options.listener, context)
    key = ("soap", options.listener, options.pattern.shape)
    return listener, await context.shared(key, lambda: nullcontext(Endpoint(listener)))


async def _reserve(options: SoapSource, context: Context) -> tuple[Listener, Endpoint]:
    """Answers the operation with 503 and Retry-After until its route is open. Raises OptionError when a source of
    another kind has the path."""
    listener, endpoint = await _endpoint(options, context)
    if not endpoint.routes:
        try:
            listener.add_stopped(options.pattern)
        except OptionError as error:
            raise OptionError("path", error.problems[0].message) from error
    endpoint.stopped.add(options.operation)
    return listener, endpoint


@asynccontextmanager
async def open_source(options: SoapSource, context: Context) -> AsyncIterator[SoapReceiver]:
    listener, endpoint = await _reserve(options, context)
    accepted = context.accepted_format()  # it reads the running configuration, which is not for other threads
    route: SoapRoute = await context.thread(SoapRoute, options, replace(context, accepted_format=lambda: accepted))
    await context.thread(route.wire.check_files)
    if not endpoint.routes:
        listener.add(options.pattern, endpoint.handle)
    endpoint.routes[route] = None
    endpoint.stopped.discard(options.operation)
    try:
        yield SoapReceiver(route, endpoint, listener)
    finally:
        del endpoint.routes[route]
        endpoint.stopped.add(options.operation)
        if not endpoint.routes:
            listener.mark_stopped(options.pattern, endpoint.handle)


async def answer_closed(options: SoapSource, context: Context) -> None:
    """Answers the senders of a paused route with 503. Raises OSError when the port is not available."""
    listener, _ = await _reserve(options, context)
    await listener.start()


async def remove_route(options: SoapSource, context: Context) -> None:
    """Forgets a route that is not configured any more. The path is removed with its last route."""
    listener, endpoint = await _endpoint(options, context)
    endpoint.stopped.discard(options.operation)
    if not endpoint.stopped:
        listener.remove(options.pattern)
