"""The names of received files, in a narrow table that a search reads quickly."""

import unicodedata
from collections.abc import Mapping
from typing import Any


def received_name(source: Mapping[str, Any]) -> str:
    """Returns the name under which a source or `esb send` handed a message over, with its archive in front."""
    name = source.get("name")
    archive = source.get("archive")
    if not isinstance(name, str):
        return ""
    return f"{archive}/{name}" if archive else name


def fold_text(text: str) -> str:
    """Returns the text in the form in which a search compares it: in lower case, with accents composed."""
    return unicodedata.normalize("NFC", text).lower()
