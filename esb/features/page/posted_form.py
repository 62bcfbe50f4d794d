"""A form as a browser has posted it: its fields, its files, and the page that it came from."""

import asyncio
import hashlib
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, urlencode

import msgspec
from aiohttp import web
from msgspec import Struct

from esb.admin.access.rights import CSRF_FIELD
from esb.admin.access.sign_in import is_page_address
from esb.admin.request_parsing import BadRequest
from esb.groups import group_pairs

ONCE_FIELD: Final = "once"
"""A random token for each view of a page, by which a repeat of a form is known."""
CONTEXT_FIELD: Final = "origin"
_TYPED_FIELDS: Final = frozendict(
    text="Text",
    body="Message",
    headers="Headers",
    cell="Cell",
    value="Value",
    reason="Reason",
)
"""The labels of the fields with free text, by their names. No password is among them."""


class FormContext(Struct, frozen=True):
    """The address of the page that has a form, the text of its button, and the mark of the login that saw it."""

    page: str = ""
    label: str = ""
    login: str = ""

    def encode(self) -> str:
        """The value of the hidden field."""
        return urlencode(msgspec.structs.asdict(self), errors="backslashreplace")


class Upload(NamedTuple):
    """A posted file."""

    filename: str
    content: bytes


class TypedField(NamedTuple):
    """A text that a person has typed into a form."""

    name: str
    label: str
    value: str


class TypedReason(NamedTuple):
    """The reason that a person has typed into the form for this address."""

    address: str
    text: str


class PostedForm(Struct, frozen=True):
    """A form that was posted to `address`. `fields` has all values of each name."""

    address: str
    fields: Mapping[str, list[str]] = {}
    files: Mapping[str, Upload] = {}

    def first(self, name: str) -> str:
        """The first value of a field; "" without one."""
        return self.fields.get(name, [""])[0]

    @property
    def context(self) -> FormContext:
        """The page and the button that the form came from, as the browser states them.

        An address that is no page of this site is left out.
        """
        given = dict(parse_qsl(self.first(CONTEXT_FIELD)))
        page = given.get("page", "")
        return FormContext(page if is_page_address(page) else "", given.get("label", ""), given.get("login", ""))

    def list_typed(self) -> list[TypedField]:
        """The fields with free text. Beside the cells of a row, `text` is the unchanged body around them."""
        labels = {name: label for name, label in _TYPED_FIELDS.items() if name in self.fields}
        if "cell" in labels:
            labels.pop("text", None)
        return [TypedField(name, label, value) for name, label in labels.items() for value in self.fields[name]]

    def digest(self) -> bytes:
        """A hash that is equal for a repeat of this form, also from another session."""
        fields = sorted(item for item in self.fields.items() if item[0] != CSRF_FIELD)
        files = [(name, hashlib.sha256(file.content).hexdigest()) for name, file in self.files.items()]
        return hashlib.sha256(ascii((self.address, fields, files)).encode()).digest()


async def read_posted(request: web.Request) -> PostedForm:
    """Reads the form of a request. Raises BadRequest."""
    try:
        posted = await request.post()
    except ValueError, LookupError:
        raise BadRequest("the form is not readable. Load its page again") from None
    files = {}
    for name, value in posted.items():
        if isinstance(value, web.FileField):
            with value.file:
                files[name] = Upload(value.filename, await asyncio.to_thread(value.file.read))
    fields = group_pairs((name, value) for name, value in posted.items() if isinstance(value, str))
    return PostedForm(str(request.rel_url), fields, files)
