"""A subject, and the search for its value in texts and bytes."""

import json
import re
import unicodedata
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote, quote_plus

from msgspec import Struct

ERASED: Final = "erased"
"""The reason of an erased message or delivery."""
MIN_DISTINCT_CHARS: Final = 4
"""A shorter value is in many texts by chance."""
_WORD_BEGINS: Final = rb"(?<![0-9A-Za-z](?<!\\[nrt])(?<!%[0-7][0-9A-Fa-f]))"
"""Not behind a letter or digit, unless that ends an escape of JSON or of a URL."""


class Subject(Struct, frozen=True):
    """The person whose data is sought, named by a business key and its value."""

    name: str
    value: str

    def __repr__(self) -> str:
        return f"Subject({self.name})"

    @property
    def is_distinct(self) -> bool:
        """Whether the value is long enough to mean the person in any text."""
        return len(self.value) >= MIN_DISTINCT_CHARS

    @property
    def spellings(self) -> set[str]:
        """The value with composed and with decomposed accents."""
        return {self.value, unicodedata.normalize("NFC", self.value), unicodedata.normalize("NFD", self.value)}

    def is_in(self, content: Any) -> bool:
        """Whether a text, bytes, or any item of a mapping or list has the value, and not as part of a longer word."""
        if isinstance(content, dict):
            return any(map(self.is_in, content.values()))
        if isinstance(content, (list, tuple)):
            return any(map(self.is_in, content))
        data = (
            content if isinstance(content, bytes) else str("" if content is None else content).encode(errors="replace")
        )
        return _pattern(self).search(data) is not None

    def removed_from(self, text: str) -> str:
        """The text with a mark wherever it has the value."""
        return _pattern(self).sub(f"({ERASED})".encode(), text.encode()).decode(errors="replace")


@lru_cache(maxsize=1)
def _pattern(subject: Subject) -> re.Pattern[bytes]:
    texts = {
        form for text in subject.spellings for form in (text, json.dumps(text)[1:-1], quote(text), quote_plus(text))
    }
    forms = {text.encode() for text in texts} | {subject.value.encode("utf-16-le")}
    if max(subject.value) <= "\xff":
        forms.add(subject.value.encode("latin-1"))
    return re.compile(_WORD_BEGINS + rb"(?:%b)(?![0-9A-Za-z])" % b"|".join(map(re.escape, sorted(forms))))
