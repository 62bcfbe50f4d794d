"""The request of a target that sends something other than the body of its delivery."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

TEXT_MEDIA: Final = "text/plain; charset=utf-8"


class BuiltRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request that a target builds from a delivery, in the form in which people see it and without logins.

    Equal deliveries must give equal requests.
    """

    body: bytes | None = None
    """The bytes that are sent instead of the delivery's body."""
    media_type: str = ""
    fields: Mapping[str, str] = {}
    """Named texts, such as the subject of a mail."""
    main: str = ""
    """The field that is shown as the body. Without it and without `body`, the delivery's body is sent unchanged."""
    compared: bytes = b""
    """The bytes by which plans and replays find a change; by default `body` and `fields`. The bus keeps their hash."""


def shown_body(request: BuiltRequest | None, body: bytes, media: str) -> tuple[bytes, str]:
    """The body that a target gets for this body of a delivery, and its media type."""
    if request is None:
        return body, media
    if request.main:
        return request.fields[request.main].encode(), TEXT_MEDIA
    return (body, media) if request.body is None else (request.body, request.media_type)


def other_fields(request: BuiltRequest | None) -> dict[str, str]:
    """Returns the fields of a target's request except the main one, which is shown as the body."""
    if request is None:
        return {}
    return {name: text for name, text in request.fields.items() if name != request.main}
