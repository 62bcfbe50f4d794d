"""The addresses `cid:NAME`, by which the HTML of a mail shows its attachments (RFC 2392). Pure functions."""

import hashlib
import html
import re
from collections.abc import Collection
from typing import Final
from urllib.parse import unquote

_ADDRESS: Final = re.compile(r"""(?i)(?<=["'])cid:([^"'<>]+)|(?<=[=(])cid:([^\s"'<>)]+)""")


def content_id(name: str) -> str:
    """Returns the Content-ID for an attachment: its name if a header and a URL can carry that, and else a hash of
    it.
    """
    is_plain = re.fullmatch(r"[\w.@-]{1,200}", name, re.ASCII)
    return name if is_plain else f"{hashlib.sha256(name.encode()).hexdigest()[:24]}@esb"


def shown_names(text: str) -> list[str]:
    """Returns the attachment names that an HTML text refers to by `cid:`, each once."""
    return list(dict.fromkeys(map(_name, _ADDRESS.finditer(text))))


def with_content_ids(text: str, names: Collection[str]) -> str:
    """The HTML with the Content-ID in place of each of these names."""

    def replace_address(found: re.Match[str]) -> str:
        name = _name(found)
        return f"cid:{content_id(name)}" if name in names else found[0]

    return _ADDRESS.sub(replace_address, text)


def _name(address: re.Match[str]) -> str:
    return unquote(html.unescape(address[1] or address[2]))
