"""Builds the form with which a body is uploaded as a file, and finds the media type of a body that declares none."""

import hashlib
import mimetypes
import re
from collections.abc import AsyncIterator
from typing import Final

from esb_plugins.adapters.http.serving.body import MAX_INLINE_BYTES
from esb_plugins.formats.form.writer import MULTIPART, FormField, around_last
from msgspec import Struct

from esb import BuiltRequest, Delivery, EncodeError, Rejected, Template

_BEGINS: Final = (
    (re.compile(rb'(?:\xef\xbb\xbf)?\s*(?:\{\s*["}]|\[\s*[\[{"\]])'), "application/json"),
    (re.compile(rb"(?:\xef\xbb\xbf)?\s*<(?:!doctype\s+html|html)\b", re.IGNORECASE), "text/html"),
    (re.compile(rb"(?:\xef\xbb\xbf)?\s*<(?:\?xml\s|!--|!DOCTYPE\s|[A-Za-z_][^<>]*>)"), "application/xml"),
)


class Upload(Struct, frozen=True, forbid_unknown_fields=True):
    """The option `upload`, which sends the body as a file in a form.

    `name` is the name of the file, `field` the name of its form field. `fields` are the other fields of the form."""

    name: Template
    field: str = "file"
    fields: dict[str, Template] = {}


async def as_form(upload: Upload, delivery: Delivery) -> tuple[bytes | AsyncIterator[bytes], int, str]:
    """Returns the form for a delivery, its size and its media type. A large body is streamed. Raises Rejected."""
    name = delivery.values["upload.name"]
    values = delivery.values
    if not name:
        raise Rejected("the name of the upload is empty", code="D442")
    fields = [FormField(key, values[f"upload.fields.{key}"].encode()) for key in upload.fields]
    file = FormField(
        name=upload.field, content=b"", file=name, media_type=delivery.media_type or mimetypes.guess_type(name)[0] or ""
    )
    # The sender of a body cannot know the exact time of its acceptance, and so cannot put the boundary into it.
    boundary = hashlib.sha256(f"{delivery.id} {delivery.created}".encode()).hexdigest()[:40]
    try:
        before, after = around_last([*fields, file], boundary)
    except EncodeError as error:
        raise Rejected(f"no form can be made of it: {error}", code="D442") from error

    async def chunks() -> AsyncIterator[bytes]:
        yield before
        async for chunk in delivery.chunks():
            yield chunk
        yield after

    body = chunks() if delivery.size > MAX_INLINE_BYTES else before + await delivery.body() + after
    return body, len(before) + delivery.size + len(after), f"{MULTIPART}; boundary={boundary}"


def show_form(upload: Upload, delivery: Delivery) -> BuiltRequest:
    """Returns the fields of the form without building it. The field of the file shows the name of the file."""
    fields = {key: delivery.values[f"upload.fields.{key}"] for key in upload.fields}
    return BuiltRequest(fields={**fields, upload.field: delivery.values["upload.name"]})


def type_of_body(begin: bytes) -> str:
    """Returns the media type of a body that begins as JSON, XML or HTML, else ""."""
    return next((media for pattern, media in _BEGINS if pattern.match(begin)), "")
