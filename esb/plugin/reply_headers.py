"""The rules for the headers that a configuration gives to a reply."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from esb.errors import ExpressionError, OptionError
from esb.message.message import Message
from esb.plugin.context import Context

_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f]")
_SERVER_HEADERS: Final = frozenset(
    {
        "connection",
        "content-length",
        "date",
        "keep-alive",
        "proxy-connection",
        "server",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)


class ReplyHeaders:
    """The templates of the headers of a reply, by name. It is false without any."""

    def __init__(self, templates: Mapping[str, str], context: Context) -> None:
        self._templates = {name: context.template(text) for name, text in templates.items()}

    def __bool__(self) -> bool:
        return bool(self._templates)

    @staticmethod
    def check(names: Iterable[str]) -> None:
        """Raises OptionError for a name that is invalid, given twice, or written by the server itself."""
        seen: set[str] = set()
        for name in names:
            if not _HEADER_NAME.fullmatch(name) or name.lower() in _SERVER_HEADERS or name.lower().startswith("esb-"):
                raise OptionError("headers", f'"{name}" is not a header that a reply may set', "remove it")
            if name.lower() in seen:
                raise OptionError("headers", f'the header "{name}" is given twice', "keep one")
            seen.add(name.lower())

    def fill(self, given: Message | Mapping[str, Any]) -> dict[str, str]:
        """Returns the headers for a message, or for plain variables. Raises MessageError."""
        headers = {name: str(template.fill(given, "header")) for name, template in self._templates.items()}
        for name, text in headers.items():
            if found := _CONTROL_CHARACTER.search(text):
                raise ExpressionError(f'the header "{name}" of the reply holds {found[0]!r}', code="M262", place=name)
        return headers
