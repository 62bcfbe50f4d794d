"""Builds the body of a poll by POST, and puts the number or the cursor of a page into its request."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import quote, unquote

from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from esb_plugins.steps.page_numbers import page_number, with_parameter
from esb_plugins.steps.paging import page_field

from esb import Context, OptionError, Rejected

_JSON_TEXT: Final = re.compile(r"\{\{|\[")
_MEDIA_TYPES: Final = frozendict(
    json="application/json",
    html="application/xml",
    url="application/x-www-form-urlencoded",
)
"""The type of a body by the quoting of its values."""
_ESCAPES_BY_HAND: Final = frozendict(
    json=re.compile(r"[:,\[]\s*\{\s*(toJson)\("),
    html=re.compile(r"\{\s*(toXml)\("),
    url=re.compile(r"(?:^\{\s*(?=toJson)|.\{\s*(?=urlEncode))(\w+)\("),
)


def _quoting_of(body: str) -> str:
    """Returns how the values in a body are escaped, which its first characters show."""
    if body.startswith("<"):
        return "html"
    return "json" if _JSON_TEXT.match(body) else "url"


def body_warnings(options: HttpPoll) -> Iterator[OptionError]:
    """Warns of a value in the body that would be escaped twice.

    The general rule for double escapes cannot know the quoting, which follows from the text of the body."""
    body = (options.body or "").strip()
    if escape := _ESCAPES_BY_HAND[_quoting_of(body)].search(body):
        text = f"esb escapes this value itself, so {escape[1]}() is escaped a second time"
        answers = [("string", "which leaves the escaping to esb")]
        yield OptionError("body", text, f"write this in place of {escape[1]}", code="W951", answers=answers)


class PollRequests:
    """Builds the address and the body of the request for each page.

    A page is known by its address. If its number or cursor belongs into the body, the address has it as JSON in its
    fragment, which is never sent."""

    def __init__(self, options: HttpPoll, context: Context) -> None:
        self._parameter = options.page or ""
        self._field = page_field(options)
        text = (options.body or "").strip()
        self._template = context.template(text)
        self._quote = _quoting_of(text)
        self._is_single_value = self._quote == "url" and text.startswith("{")
        self._codecs = {name: context.codec(name) for name in ("json", "xml")}
        self.media_type = "application/json" if self._is_single_value else _MEDIA_TYPES[self._quote]

    def address(self, url: str, value: Any) -> str:
        """Returns the address of the page with this number or cursor. Raises Rejected."""
        if self._field is not None:
            return f"{url.partition('#')[0]}#{quote(self._codecs['json'].encode(value))}"
        if isinstance(value, (list, Mapping)):
            raise Rejected(f"the cursor is {type(value).__name__}, which cannot be used in an address", code="D445")
        return with_parameter(url, self._parameter, str(value))

    def number(self, url: str) -> int | None:
        """Returns the number of the page with this address, or None if it has no number."""
        value = page_number(url, self._parameter) if self._field is None else self._read_fragment(url)
        return value if isinstance(value, int) else None

    def body(self, url: str, scope: Mapping[str, Any]) -> bytes:
        """Returns the body of the request for a page. Raises MessageError."""
        json = self._codecs["json"]
        field = self._field
        value = self._read_fragment(url)
        filled = self._template.fill(scope, None if self._is_single_value else self._quote)
        body = json.encode(filled) if self._is_single_value else str(filled).encode()
        if field is None or value is None:
            return body
        if self.media_type == _MEDIA_TYPES["url"]:
            return with_parameter(f"?{body.decode()}", ".".join(field.keys), str(value))[1:].encode()
        codec = self._codecs["xml"] if self._quote == "html" else json
        decoded = codec.decode(body)
        return codec.encode(field.put(decoded.tree, value), decoded.memory)

    def _read_fragment(self, url: str) -> Any:
        """Returns the number or the cursor that `address` has put into the fragment, or None."""
        fragment = "" if self._field is None else url.partition("#")[2]
        return self._codecs["json"].decode(unquote(fragment).encode()).tree if fragment else None
