"""The secrets that one request carries in its address, its headers or its body."""

from __future__ import annotations

from urllib.parse import quote

from esb.message.masking.encodings import spellings_of
from esb.redaction import HIDDEN, MIN_SECRET_CHARS


def spell_in_url(value: str) -> str:
    """A secret for a URL. It comes from the operator, so it may be several segments of a path."""
    return quote(value, safe="/:@", errors="replace")


class SentSecrets:
    """Collects the secrets while a request is made, and hides them wherever it is shown. It is false without any."""

    __slots__ = ("in_url", "spellings")

    def __init__(self) -> None:
        self.spellings: list[str] = []
        """Each spelling of each secret, the longest first."""
        self.in_url: dict[str, str] = {}
        """The secrets of the URL as they are sent, by their references as they are written there."""

    def __bool__(self) -> bool:
        return bool(self.spellings)

    def __repr__(self) -> str:
        return HIDDEN

    def add(self, value: str) -> None:
        self.spellings = sorted({*self.spellings, *spellings_of(value), spell_in_url(value)}, key=len, reverse=True)

    def are_in(self, text: str) -> bool:
        return any(spelling in text for spelling in self.spellings)

    def hide(self, text: str) -> str:
        """A text for people, with `***` for each secret."""
        for spelling in self.spellings:
            text = text.replace(spelling, HIDDEN)
        return text

    def hide_in_content(self, content: bytes) -> bytes:
        """Content that goes on, with `***` for each secret. A short secret stays: any value could be equal to it."""
        for spelling in self.spellings:
            if len(spelling) >= MIN_SECRET_CHARS:
                content = content.replace(spelling.encode("utf-8", "replace"), HIDDEN.encode())
        return content
