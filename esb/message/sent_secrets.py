"""The secrets that one request carries in its address, its headers or its body."""

import re
from typing import Final

from esb.message.masking.secret_search import search_for
from esb.redaction import HIDDEN, MIN_SECRET_CHARS

_WORD_OR_NUMBER: Final = re.compile(r"[^\W\d_]{1,19}|[-+.,0-9]{1,19}")
_BEFORE_AN_ECHO: Final = re.compile(
    rb"""(?:[?&;][\w.%-]{1,40}=|(?:key|token|secret|pass|passwd|password|pwd|pin|authorization|session|sid)"""
    rb"""["']?\s{0,4}[:=>]\s{0,4}["']?(?:[a-z]{1,10} )?)\Z""",
    re.IGNORECASE,
)
"""A parameter of a URL, or the name of a field for a login."""
_BEFORE_A_NUMBER: Final = re.compile(rb'":\s{0,4}\Z')
_CONTEXT_BYTES: Final = 48


class SentSecrets:
    """Collects the secrets while a request is made, and hides them wherever it is shown. It is false without any."""

    __slots__ = ("in_url", "values")

    def __init__(self, *values: str) -> None:
        self.values = frozenset(values)
        self.in_url: dict[str, str] = {}
        """The secrets of the URL as they are sent, by their references as they are written there."""

    def __bool__(self) -> bool:
        return bool(self.values)

    def __repr__(self) -> str:
        return HIDDEN

    @property
    def spellings(self) -> list[str]:
        """The usual spellings of each secret, the longest first."""
        return list(search_for(self.values).spellings)

    def add(self, value: str) -> None:
        self.values |= {value}

    def are_in(self, text: str) -> bool:
        return self.hide(text) != text

    def hide(self, text: str, *, mark: str = HIDDEN) -> str:
        """Returns a text that is to be shown to people, with `mark` in place of each secret."""
        return search_for(self.values).hide(text, mark)

    def hide_in_content(self, content: bytes, *, is_data: bool = False, mark: str = HIDDEN) -> bytes:
        """Replaces the secrets in content that is passed on, such as a response.

        A short secret stays, because any value could be equal to it. With `is_data`, a secret that is a word or a
        number is replaced only in a URL, and in a field that is named like a login.
        """
        if is_data and not search_for(self.values).may_be_in(content.decode("latin-1")):
            return content
        words = {value for value in self.values if is_data and self.could_be_data(value)}
        secrets = frozenset(value for value in self.values - words if len(value) >= MIN_SECRET_CHARS)
        content = search_for(secrets).hide_in_bytes(content, mark)
        for word in search_for(frozenset(words)).spellings:
            if len(word) >= MIN_SECRET_CHARS:
                content = re.sub(re.escape(word.encode()) + rb"(?![\w.])", self._hide_echo, content)
        return content

    @staticmethod
    def could_be_data(value: str) -> bool:
        """Whether a secret is short, or a plain word or number."""
        return len(value) < MIN_SECRET_CHARS or _WORD_OR_NUMBER.fullmatch(value) is not None

    def _hide_echo(self, found: re.Match[bytes]) -> bytes:
        before = found.string[max(found.start() - _CONTEXT_BYTES, 0) : found.start()]
        is_segment = before.endswith(b"/") and found[0].decode() in self.in_url.values()
        if not is_segment and not _BEFORE_AN_ECHO.search(before):
            return found[0]
        return f'"{HIDDEN}"'.encode() if _BEFORE_A_NUMBER.search(before) else HIDDEN.encode()
