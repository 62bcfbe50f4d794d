"""Opens the target or the source `sql` without a bus."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any
from uuid import uuid4

from esb_plugins.adapters.sql import TARGET
from esb_plugins.formats.json import esb_codecs
from msgspec.structs import replace
from support.plugin_context import FakeServices, make_context, options_of
from support.servers.databases import PASSWORD, Server

from esb import Delivery
from esb.clock import Clock


@asynccontextmanager
async def opened(
    db: Server,
    component: Any = TARGET,
    *,
    password: str = PASSWORD,
    clock: Clock | None = None,
    services: FakeServices | None = None,
    timeout: float = 30.0,
    bus_zone: str = "UTC",
    **options: Any,
) -> AsyncIterator[Any]:
    (codec,) = [codec for codec in esb_codecs() if codec.name == "json"]
    services = services or FakeServices(secrets={"db": password})
    context = make_context(services, every=0.02, clock=clock, timeout=timeout, time_zone=bus_zone)
    login = {"sql": db.url, **({"password": "secret:db"} if db.port or (db.kind == "own" and password) else {})}
    async with (
        codec.open(options_of(codec, **{codec.main: "json"}), context) as services.codecs["json"],
        component.open(options_of(component, **login, **options), context) as one,
    ):
        yield one
    assert services.open_connections == 0


def delivery(body: Any) -> Delivery:
    """A text is taken as JSON."""
    content = body.encode() if isinstance(body, str) else json.dumps(body).encode()
    return Delivery(id=uuid4().hex, message_id="m", route="rows", target="out", content=content)


async def outcomes(target: Any, bodies: Sequence[Any]) -> list[str]:
    """Delivers one batch. Returns the class of each result."""
    return [type(result).__name__ for result in await target.deliver_many([delivery(body) for body in bodies])]


async def response(target: Any, body: Any) -> Any:
    receipt = await target.deliver(replace(delivery(body), wants_response=True))
    return json.loads(receipt.reply.body)
