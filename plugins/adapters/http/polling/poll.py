"""Declares and opens the source `poll`, which asks an HTTP API at an interval.

The client is imported when it is needed, because this module is loaded with the source `http` too."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from esb_plugins.adapters.http.peers import poll_peer
from esb_plugins.adapters.http.polling.poll_options import HttpPoll, check_options
from esb_plugins.adapters.http.polling.poll_request import body_warnings
lazy from esb_plugins.adapters.http.client import Client, post_form
lazy from esb_plugins.adapters.http.client_settings import read_settings
lazy from esb_plugins.adapters.http.polling.poll_position import describe_position
lazy from esb_plugins.adapters.http.polling.poll_rounds import PollRounds
lazy from esb_plugins.adapters.http.session import open_session
lazy from esb_plugins.adapters.http.source_client import SourceClient
lazy from esb_plugins.adapters.http.target import open_target
lazy from esb_plugins.adapters.http.target_options import HttpTarget

from esb import Component, Context, Reach, Remote, Sample, Source, Trait, UrlTemplate


@asynccontextmanager
async def open_source(options: HttpPoll, context: Context) -> AsyncIterator[Source]:
    """Opens the source with two clients: one for the API, and one without logins for redirects to other servers."""
    check_options(options)
    settings = read_settings(options, context)
    async with Client(settings) as client, Client(settings.for_strangers()) as plain:
        if context.auth is not None:
            context.auth.set_token_client(partial(post_form, settings=settings))
        session = await open_session(client, options.cookies, context)
        own = session or client
        source_client = SourceClient(
            address=options.poll, options=options, context=context, own=own, plain=plain, fields=options.secrets
        )
        yield PollRounds(options, context, source_client)


async def _ping(options: HttpPoll, context: Context) -> tuple[bool, str]:
    """Tests the login as that of a target with the same request, so that no item is fetched."""
    method, _, url = options.poll.partition(" ")
    request = HttpTarget(
        http=UrlTemplate(f"{method.upper()} {url}"),
        headers=options.headers,
        ca=options.ca,
        cert=options.cert,
        key=options.key,
        proxy=options.proxy,
        proxy_login=options.proxy_login,
        cookies=options.cookies,
    )
    async with open_target(request, context) as target:
        target.has_secret_body = bool(options.secrets)
        return await target.ping()


async def _probe(options: HttpPoll, context: Context) -> str:
    _, description = await _ping(options, context)
    return description


def _describe_position(options: HttpPoll, checkpoint: bytes | None, reset: bytes | None) -> dict[str, str]:
    return describe_position(options, checkpoint, reset)


def _list_reset_keys(options: HttpPoll) -> dict[str, str]:
    keys = dict.fromkeys((*options.state, *options.start), "If it stays empty, it gets its first value again.")
    return keys if options.period is None else keys | {"period": "The time at which the next period begins."}


def _repeat_traits(options: HttpPoll) -> list[Trait]:
    """Returns the trait of a source whose polls bring the same items again, without recognising them."""
    if not options.has_position:
        return ["repeated items"]
    return ["repeated lists"] if options.has_overlap and options.items is None else []


POLL: Final = Component(
    kind="source",
    name="poll",
    about="Polls an HTTP API at an interval, page by page",
    options=HttpPoll,
    main="poll",
    path_options={"secrets": "request", "page": "parameter"},
    source_fields=lambda options: ["url", "index", "count"],
    reach=lambda options: Reach(reads=[options.ca, options.cert, options.key]),
    calls=lambda options, context: [Remote.of_url(options.poll.partition(" ")[2]), *Remote.of_proxy(options.proxy)],
    secret_options=("poll", "headers"),
    open=open_source,
    trusted=True,
    traits=lambda options: ["http", "polls", "runs at open", *_repeat_traits(options)],
    probe=_probe,
    ping=_ping,
    check=check_options,
    warnings=body_warnings,
    position=_describe_position,
    reset_keys=_list_reset_keys,
    # With a `state` an API may give an item again at any time. Without one only an unfinished page comes again.
    source_id_lifetime=lambda options: None if options.state or options.has_overlap else 7 * 86400.0,
    rereads=lambda options: True,
    placement="one node",
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        source_peer=poll_peer,
    ),
    example="""
esb = 2

[defaults]
owner = "integration@example.org"

[target.out]
memory = "out"

[route.orders]
to = ["out"]

[route.orders.from]
poll = "GET https://api.example.org/orders?since={state.since}"
every = "15m"
items = "body.data"
next = "Link"
state = { since = "item.updated" }
start = { since = "2026-01-01" }
""",
)
