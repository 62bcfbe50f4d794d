"""The source and the target `as2`: signed and encrypted documents over HTTP, with signed receipts (RFC 4130).

- `options` has the settings, and `keyring` reads the keys that they name.
- The target: `target` sends a document, and judges its receipt. `receipt_address` says where a late one must go.
- The source: `endpoint` finds the partner of a request, and `source` stores its document and answers. `receipt_queue`
  sends our late receipts, and `late_receipts` records the partner's.
- The formats, from the outside: `mdn` for receipts, `layers` for S/MIME, `mime`, `cms` and `ber`.

The modules with cryptography are imported when they are used, because they need the extra `as2`.
"""

from collections.abc import Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.as2.endpoint import answer_closed, remove_partner
from esb_plugins.adapters.as2.keyring import check_certificates, check_secret, list_ends
from esb_plugins.adapters.as2.options import As2Options, As2Source, As2Target, check_source, check_target
from esb_plugins.adapters.as2.receipt_address import find_receipt_url
from esb_plugins.adapters.http.target import probe as probe_http
from msgspec.structs import replace
lazy from esb_plugins.adapters.as2 import peers, source, target

from esb import Component, Context, Reach, Remote, Sample, Script, SourcePeer, hook

_NEEDS: Final[Mapping[str, str]] = {"asn1crypto": "as2"}


def open_source(options: As2Source, context: Context) -> AbstractAsyncContextManager[Any]:
    return source.open_source(options, context)


def open_target(options: As2Target, context: Context) -> AbstractAsyncContextManager[Any]:
    return target.open_target(options, context)


async def probe(options: As2Target, context: Context) -> str:
    """Reads the keys and connects, but sends no request."""
    async with open_target(options, context):
        return await probe_http(options.http_options, context)


async def ping(options: As2Target, context: Context) -> tuple[bool, str]:
    """Proves nothing, because AS2 has no request without a document."""
    return False, f"{await probe(options, context)}, but only a document shows whether it accepts our certificate"


def _check_target_files(options: As2Target, context: Context) -> object:
    find_receipt_url(options, context)
    return check_certificates(options, context)


def _calls(options: As2Options, context: Context) -> list[Remote]:
    """Returns the partner's server and the proxy. An encrypted document is safe on its way without TLS too."""
    server = Remote.of_url(options.as2)
    return [replace(server, hides_messages=options.encrypt), *Remote.of_proxy(options.proxy)]


def _reach(options: As2Options) -> Reach:
    return Reach(reads=[options.ca, *options.certificate_files])


def _target_peer(script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    return peers.target_peer(script)


def _source_peer(folder: Path) -> AbstractAsyncContextManager[SourcePeer]:
    return peers.source_peer(folder)


SAMPLE: Final = Sample(
    body=b'{"id":"A-1"}',
    other=b'{"id":"A-2"}',
    media_type="application/json",
    target_peer=_target_peer,
    source_peer=_source_peer,
)

_EXAMPLE: Final = """
esb = 2

[defaults]
owner = "integration@example.org"

[secrets]
as2 = "file:secrets/as2"
"""
_PARTNER: Final = (
    'as2 = "https://as2.bolt.example/as2"',
    'us = "MILL"',
    'them = "BOLT"',
    'key = "secret:as2"',
    'certificate = "certificates/bolt.pem"',
)
_PARTNER_LINES: Final = "\n".join(_PARTNER)

SOURCE: Final = Component(
    kind="source",
    name="as2",
    about="Receives the signed documents of a partner, and gives signed receipts",
    options=As2Source,
    main="as2",
    needs=_NEEDS,
    source_fields=lambda options: ["from", "to", "message_id", "name", "subject", "peer"],
    reach=_reach,
    locations=lambda options: (),  # its URL is the partner's
    open=open_source,
    trusted=True,
    traits=lambda options: ["callers", "guarded", "evidence"],
    check=check_source,
    check_files=check_certificates,
    check_secret=check_secret,
    certificate_ends=list_ends,
    private_keys=("key",),
    exclusive_names=lambda options: [f"AS2 from {options.them} to {options.us} on listener {options.listener}"],
    on_closed=answer_closed,
    on_removed=remove_partner,
    sample=SAMPLE,
    example=f"""{_EXAMPLE}
[target.out]
memory = "out"

[route.orders]
from = {{ {", ".join(_PARTNER)} }}
to = ["out"]
""",
)

TARGET: Final[Component[As2Target]] = Component(
    kind="target",
    name="as2",
    about="Sends each delivery signed and encrypted to a partner, and checks its signed receipt",
    options=As2Target,
    main="as2",
    needs=_NEEDS,
    reach=_reach,
    calls=_calls,
    locations=lambda options: (),
    open=open_target,
    trusted=True,
    traits=lambda options: ["evidence"],
    idempotent="by id",
    responds=lambda options: "no",
    probe=probe,
    ping=ping,
    check=check_target,
    check_files=_check_target_files,
    check_secret=check_secret,
    certificate_ends=list_ends,
    private_keys=("key",),
    sample=SAMPLE,
    example=f"""{_EXAMPLE}
[target.bolt]
{_PARTNER_LINES}

[route.invoices]
from = {{ memory = "invoices" }}
to = ["bolt"]
""",
)


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
