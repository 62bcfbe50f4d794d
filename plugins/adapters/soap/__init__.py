"""The source and the target `soap`: SOAP 1.1 and 1.2 over HTTP, described by a WSDL 1.1. Read in this order:

- `options` has the settings, and `envelope` reads and writes envelopes and faults.
- The target: `target` sends what `request` writes, and `response` judges the answer.
- The source: `source` adds a route to an `endpoint`. `route` makes the message, and `responder` the response.
- `service` reads the WSDL, with `documents` and `operations`. It checks and converts the content of a Body, with
  `schemas` and `encoding`.
- `wire` packs envelopes, with `mtom`, `security` and `signature`.

A *shape* describes the request or the response of an operation. A *block* is an element of the SOAP Header.
"""

from collections.abc import Iterable
from typing import Any, Final

from esb_plugins.adapters.soap.options import SoapSource, SoapTarget, check_source, check_target, target_warnings
from esb_plugins.adapters.soap.peers import BODY, OTHER_BODY, SECRET, WSDL, source_peer, target_peer
from esb_plugins.adapters.soap.route import SoapRoute
from esb_plugins.adapters.soap.service import received_bodies
from esb_plugins.adapters.soap.source import answer_closed, open_source, remove_route
from esb_plugins.adapters.soap.target import envelope_builder, open_target, prepare, response_reader

from esb import Component, Context, Reach, Remote, Sample, Trait, hook


async def probe(options: SoapTarget, context: Context) -> str:
    """Tests a target: reads its WSDL and connects, but sends no request."""
    async with TARGET.open(options, context) as target:
        return str(await target.http.check_connection())


async def ping(options: SoapTarget, context: Context) -> tuple[bool, str]:
    """Tests the login of HTTP."""
    async with open_target(options, context) as target:
        return await target.http.ping()


def exclusive_names(options: SoapSource) -> list[str]:
    """Returns the operation, path and listener that a source serves, for the check that no other source claims them."""
    operation = "every other operation" if options.operation is None else f"operation {options.operation}"
    return [f"{operation} of {options.served_path} on listener {options.listener}"]


SAMPLE: Final = Sample(
    body=BODY,
    other=OTHER_BODY,
    secret=SECRET,
    media_type="application/xml",
    files={"contracts/orders.wsdl": WSDL},
    target_peer=target_peer,
    source_peer=source_peer,
)


def _calls(options: SoapTarget, context: Context) -> list[Remote]:
    """Returns the servers to which a target connects: the service from `url` or the WSDL, and the proxy."""
    server = Remote.of_url(options.url, "url") if options.url else Remote.of_url(prepare(options, context)[1].url)
    return [server, *Remote.of_proxy(options.proxy)]


def _guards(options: SoapSource) -> list[Trait]:
    """Returns the trait "guarded" if the source checks its callers by UsernameTokens or signatures."""
    return ["guarded"] if options.users or options.trust else []


def _reach(options: SoapSource | SoapTarget) -> Reach:
    """Returns the files that the options read: the WSDL, certificates and keys, and fixed responses."""
    signing = () if options.sign is None else (options.sign.cert, options.sign.key)
    responses = options.responses if isinstance(options, SoapSource) else ()
    return Reach(reads=[options.soap, *options.trust, *signing, *responses])


SOURCE: Final = Component(
    kind="source",
    name="soap",
    about="Serves the operations of a WSDL, and checks each request by its schema",
    options=SoapSource,
    main="soap",
    path_options={"mtom": "name"},
    source_fields=lambda options: ["operation", "version", "key", "header", "unsigned_header", "peer"],
    reach=_reach,
    locations=lambda options: (),  # one WSDL serves both sides of a proxy
    open=open_source,
    trusted=True,
    traits=lambda options: ["callers", "reply headers", "arranges xml", *_guards(options)],
    check=check_source,
    check_files=lambda options, context: received_bodies(SoapRoute(options, context).service, options),
    exclusive_names=exclusive_names,
    answers=True,
    on_closed=answer_closed,
    on_removed=remove_route,
    sample=SAMPLE,
    example="""
esb = 2

[defaults]
owner = "integration@example.org"

[target.out]
memory = "out"

[route.orders]
from = { soap = "contracts/orders.wsdl", operation = "PlaceOrder" }
to = ["out"]
""",
)

TARGET: Final[Component[SoapTarget]] = Component(
    kind="target",
    name="soap",
    address_option="url",
    about="Calls an operation of a WSDL with each delivery",
    options=SoapTarget,
    main="soap",
    path_options={"mtom": "name", "secrets": "request"},
    reach=_reach,
    locations=lambda options: (),  # one WSDL serves both sides of a proxy
    calls=_calls,
    private_keys=("sign", "verify"),
    secret_options=("url", "headers"),
    open=open_target,
    builds_request=lambda options: envelope_builder,
    reads_response=response_reader,
    responds=lambda options: "yes",
    trusted=True,
    traits=lambda options: ["http", "arranges xml"],
    idempotent="by id",
    probe=probe,
    ping=ping,
    check=check_target,
    warnings=target_warnings,
    check_files=lambda options, context: received_bodies(prepare(options, context)[0], options),
    sample=SAMPLE,
    example="""
esb = 2

[defaults]
owner = "integration@example.org"

[target.erp]
soap = "contracts/orders.wsdl"
operation = "PlaceOrder"
id_header = "MessageID"

[route.orders]
from = { memory = "orders" }
to = ["erp"]
""",
)


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
