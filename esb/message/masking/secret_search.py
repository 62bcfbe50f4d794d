"""Replaces secrets in texts and bytes, however they are escaped. Capitals count, because the result may go on as data.
Pure."""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final
from urllib.parse import quote

from esb.message.masking.encodings import (
    count_equal,
    decode_reversibly,
    find_encoded,
    fold_signs,
    spellings_of,
    unescape,
    with_single_bytes,
)
from esb.redaction import HIDDEN, MIN_SECRET_CHARS

_WORD: Final = re.compile("[0-9A-Za-z]+")
_ESCAPED_LETTER: Final = re.compile(r"(?:\\u00|\\x|%)(?:3[0-9]|[46][1-9a-fA-F]|[57][0-9aA])|&#\w{2,8};")
_CUT: Final = re.compile(r"(?:[\\%&]#?\w{0,5})?(?:\.\.\.|\Z)")
"""The end of a text that was cut, perhaps within an escape."""


def spell_in_url(value: str) -> str:
    """Escapes a secret for a URL.

    It comes from the operator, so its slashes stay and may make several path segments.
    """
    return quote(value, safe="/:@", errors="replace")


class SecretSearch:
    """Finds a set of secrets in texts and bytes, in any escaped form, and replaces them.

    With `min_cut_chars`, a prefix of that length counts as the secret where a text is cut.
    """

    def __init__(self, secrets: frozenset[str], min_cut_chars: int | None = None) -> None:
        values = set(filter(None, secrets))
        spellings = {text for value in values for text in (*spellings_of(value), spell_in_url(value))}
        self.spellings = sorted(spellings, key=len, reverse=True)
        # A secret may have letters that look like an escape, and these are unescaped with the text around them.
        values |= {text for text in map(unescape, values) if len(text) >= MIN_SECRET_CHARS}
        self._folded = sorted(map(fold_signs, values))
        self._words = [sorted(_WORD.findall(value[:min_cut_chars]), key=len, reverse=True) or [""] for value in values]
        self._min_cut_chars = min_cut_chars
        self._are_long = all(len(value) >= MIN_SECRET_CHARS for value in values)

    def may_be_in(self, text: str) -> bool:
        """Whether a text may contain a secret: a quick test, which looks for all runs of letters and digits of one.

        Servers do not usually escape these characters. Bytes can be given as Latin-1.
        """
        if "\0" in text:  # UTF-16 and UTF-32
            text = text.replace("\0", "")
        for words in self._words:  # noqa: SIM110 - a generator costs more than the search of a short text
            if words[0] in text and all(map(text.__contains__, words)):
                return True
        return False

    def _may_be_escaped_in(self, text: str) -> bool:
        if self.may_be_in(text):
            return True
        return self.may_be_in(_ESCAPED_LETTER.sub(lambda found: unescape(found[0]), text.replace("\0", "")))

    def hide(self, text: str, mark: str = HIDDEN) -> str:
        """Returns a text that is to be shown to people, with `mark` in place of each secret."""
        if not self._words or not self._may_be_escaped_in(text):
            return text
        narrow = text.replace("\0", "")  # an adapter may have read UTF-16 as UTF-8
        hidden = self._replace(narrow, mark)
        return text if hidden == narrow else hidden

    def hide_in_error(self, text: str) -> str:
        """A slower `hide` that also replaces Base64 with a secret in it."""
        return self._replace_encoded(self.hide(text), HIDDEN, in_base64=self._are_long) if self._words else text

    def hide_in_bytes(self, data: bytes, mark: str = HIDDEN) -> bytes:
        """Returns the bytes with `mark` in place of each secret, written in the charset of the data. All other bytes
        stay.
        """
        if not self._words or not self._may_be_escaped_in(data.decode("latin-1")):
            return data
        text, encode = decode_reversibly(data)
        return encode(self._replace(text, mark))

    def _replace(self, text: str, mark: str) -> str:
        """Replaces each secret by `mark`.

        The usual spellings are tried first, so that most texts need no unescaping.
        """
        for spelling in self.spellings:
            text = text.replace(spelling, mark)
        return self._replace_encoded(text, mark, in_base64=False) if self._may_be_escaped_in(text) else text

    def _replace_encoded(self, text: str, mark: str, *, in_base64: bool) -> str:
        spans: list[tuple[int, int]] = []
        seen: set[tuple[int, str]] = set()
        for start, end, secret in find_encoded(text, self._find_plain, in_base64=in_base64):
            # A further round of unescaping finds a secret again, and may join its quote with the one beside it.
            edges = {(start, secret), (end - 1, secret)}
            if seen.isdisjoint(edges):
                seen |= edges
                spans.append((start, end))
        pieces = []
        done = 0
        for start, end in sorted(spans):
            if start >= done:
                pieces += [text[done:start], mark]
            done = max(done, end)
        return "".join(pieces) + text[done:]

    def _find_plain(self, text: str) -> Iterator[tuple[int, int, str]]:
        text = fold_signs(with_single_bytes(text))
        for secret in self._folded:
            head = secret[: self._min_cut_chars]
            start = -1
            while (start := text.find(head, start + 1)) >= 0:
                end = start + count_equal(secret, text[start : start + len(secret)])
                if end - start == len(secret) or _CUT.match(text, end):
                    yield start, end, secret[: end - start]


search_for: Final = lru_cache(maxsize=256)(SecretSearch)
