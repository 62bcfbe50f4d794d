"""Recognises a request with an HTML form, and whether its route can read it. Pure functions."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from esb_plugins.adapters.http.problems import RequestRefused
from esb_plugins.formats.form.writer import MULTIPART, URLENCODED

from esb import ContentType

_TREE_BEGINS: Final[Mapping[str, tuple[bytes, ...]]] = {"json": (b"{", b"[", b'"'), "xml": (b"<",)}
_LINE_TYPES: Final = ("text/csv", "text/plain")
"""Formats whose rows are lines."""


@lru_cache(256)
def form_type(content_type: str) -> str:
    """Returns URLENCODED or MULTIPART for a form, else ""."""
    media = ContentType.parse(content_type).name
    return media if media in (URLENCODED, MULTIPART) else ""


def check_no_form(form: str, begin: bytes, accepted: str) -> None:
    """Raises RequestRefused when a route that reads another format gets a form.

    `begin` is the beginning of the body, `accepted` the media type that the route reads. curl calls every body
    URLENCODED. A body that is JSON, XML, or has line ends is no form. But `curl --data` removes the line ends of a
    file, and then rows are lost.
    """
    media = ContentType.parse(accepted).name
    if not media or form_type(media):
        return
    if form == URLENCODED:
        begins = next((begins for name, begins in _TREE_BEGINS.items() if media.endswith(name)), ())
        if b"\n" in begin or begin.lstrip(b"\xef\xbb\xbf \t\r").startswith(begins):
            return
        if media not in _LINE_TYPES and b"=" not in begin:
            return
    raise RequestRefused(
        "A315",
        f"this route reads {media}, and the Content-Type says that the body is a form. "
        f'Send the file as it is: curl --data-binary @FILE -H "Content-Type: {media}"',
    )
