"""The options of the source `http`. They are in a module of their own, so that a configuration can be checked without
importing the server."""

import re
from collections.abc import Mapping
from typing import Final, Literal

from msgspec import Struct

from esb import Duration, Encoding, Expression, Secret, Size

CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f]")
"""Control characters, which no header may contain (RFC 9110, 5.5). A tab is allowed."""
HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
FRAMING_HEADERS: Final = frozenset(
    {"connection", "content-length", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"}
)
"""The headers that are about one connection or the framing of one body, and so are never passed on."""

SignatureForm = Literal["standard", "github", "stripe", "slack", "plain"]
_FORM_OF_HEADER: Final[Mapping[str, SignatureForm]] = {
    "webhook-signature": "standard",
    "svix-signature": "standard",
    "x-hub-signature-256": "github",
    "stripe-signature": "stripe",
    "x-slack-signature": "slack",
}


class Verify(Struct, frozen=True, forbid_unknown_fields=True):
    """The option `verify`, which demands the signature of a webhook.

    `hmac` is the shared secret. `previous` is the old secret, which stays valid while the secret is changed. `header`
    names the header with the signature and sets its format. `tolerance` limits how old, or how far in the future, a
    signed time may be. `id` finds the id of the event in `header` or `body`."""

    hmac: Secret
    previous: Secret | None = None
    header: str = "webhook-signature"
    tolerance: Duration = Duration(300)
    id: Expression | None = None

    @property
    def form(self) -> SignatureForm:
        """The format of the signature, which follows from the name of its header."""
        return _FORM_OF_HEADER.get(self.header.lower(), "plain")


class HttpSource(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `http`.

    `http` has methods and path; `{name}` in the path becomes `source.path.name`. `verify` requires a webhook signature.
    `form` reads an HTML form: "fields" makes a JSON object of its fields, "file" takes the uploaded file as the body. A
    body that declares another encoding than `charset` is rejected. `max_body` limits the unpacked body for this route.
    A caller needs all `scopes`. With `keep = "undelivered"` requests are only counted."""

    http: str
    listener: str = "default"
    verify: Verify | None = None
    max_body: Size | None = None
    charset: Encoding | None = None
    form: Literal["fields", "file"] | None = None
    scopes: tuple[str, ...] = ()
    keep: Literal["all", "undelivered"] = "all"
