"""Declares the source `http`, checks its options and adds its route to a listener."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

from esb_plugins.adapters.http.options import HttpSource
from esb_plugins.adapters.http.peers import source_peer
from esb_plugins.adapters.http.serving.event_ids import has_event_id
from esb_plugins.adapters.http.serving.router import parse_pattern
lazy from esb_plugins.adapters.http.serving.listener import open_listener
lazy from esb_plugins.adapters.http.serving.openapi_document import RouteDescription
lazy from esb_plugins.adapters.http.serving.route_handler import RouteHandler

from esb import Component, Context, OptionError, Sample, Source, Trait

_TRAITS: Final[list[Trait]] = ["callers", "reply headers"]
_METHODS_OF_TRAITS: Final[dict[Trait, set[str]]] = {"reads": {"GET", "HEAD"}, "no body": {"GET", "HEAD", "DELETE"}}


def check_options(options: HttpSource) -> None:
    """Raises OptionError for invalid options, without listening."""
    pattern = parse_pattern(options.http)
    if options.verify is not None and set(pattern.methods) & {"GET", "HEAD"}:
        raise OptionError("verify", "a GET has no body to sign", "remove GET and HEAD")


def traits_of(options: HttpSource) -> list[Trait]:
    """Returns the traits that tell the bus and its checks how a source with these options behaves."""
    traits: list[Trait] = [*_TRAITS, "passes requests"] if options.http.rstrip().endswith("...}") else _TRAITS
    traits = traits if options.keep == "all" else [*traits, "unstored"]
    if options.verify is None:
        methods = set(options.http.partition("/")[0].replace(",", " ").split())
        return [*traits, *(trait for trait, allowed in _METHODS_OF_TRAITS.items() if methods <= allowed)]
    return [*traits, "guarded"] if has_event_id(options.verify) else [*traits, "guarded", "repeats"]


def source_fields(options: HttpSource) -> list[str]:
    """Returns the fields that expressions find in `source`, with each parameter of the path. Raises OptionError."""
    parameters = [f"path.{name}" for name in parse_pattern(options.http).parameters]
    upload = {None: [], "fields": ["name"], "file": ["name", "fields", "left_out"]}[options.form]
    return [*(parameters or ["path"]), *upload, "query", "peer", "key", "method", "url"]


def exclusive_names(options: HttpSource) -> list[str]:
    """Returns each method of the path on its listener, for the check that no other source claims the same. The names of
    parameters are ignored."""
    pattern = parse_pattern(options.http)
    path = "/".join("{}" if part is None else "{...}" if part is ... else part for part in pattern.shape)
    return [f"{method} /{path} on listener {options.listener}" for method in pattern.methods]


@asynccontextmanager
async def open_source(options: HttpSource, context: Context) -> AsyncIterator[Source]:
    """Adds the route to its listener for the block. Afterwards its path is answered with 503."""
    check_options(options)
    pattern = parse_pattern(options.http)
    listener = await shared_listener(options.listener, context)
    route = RouteHandler(options, context, listener)
    listener.add(pattern, route.handle)
    listener.status_handlers[context.name] = route
    listener.describe(RouteDescription(options, pattern, context, route.login))
    try:
        yield route
    finally:
        listener.mark_stopped(pattern, route.handle)


async def shared_listener(name: str, context: Context) -> Any:
    """Returns the listener that all routes of this port share. Raises OptionError if none of this name is
    configured."""
    settings = context.listener(name)
    # Imported only when a listener is opened, so that checking a configuration does not load the server.
    opener = partial(open_listener, settings, context.folder, context.clock)
    return await context.shared(("http", name), opener)


async def answer_closed(options: HttpSource, context: Context) -> None:
    """Answers the path of a paused route with 503 and Retry-After. Raises OSError when the port is not available."""
    listener = await shared_listener(options.listener, context)
    listener.add_stopped(parse_pattern(options.http))
    await listener.start()


async def remove_path(options: HttpSource, context: Context) -> None:
    """Removes the path of a route that is not configured any more: it is answered with 404 instead of 503."""
    listener = await shared_listener(options.listener, context)
    listener.remove(parse_pattern(options.http))


SOURCE: Final = Component(
    kind="source",
    name="http",
    shares_connection_with=("poll",),
    about="Receives messages over HTTP and responds when they are stored",
    options=HttpSource,
    main="http",
    own_braces=("http",),
    source_fields=source_fields,
    open=open_source,
    trusted=True,
    traits=traits_of,
    check=check_options,
    exclusive_names=exclusive_names,
    answers=True,
    on_closed=answer_closed,
    on_removed=remove_path,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        source_peer=source_peer,
    ),
    example="""
esb = 2

[defaults]
owner = "integration@example.org"

[target.out]
memory = "out"

[route.orders]
from = { http = "POST /orders/{plant}" }
to = ["out"]
""",
)
