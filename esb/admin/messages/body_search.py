"""Looks for words in the bodies of messages. Each body is masked first, so that a hidden value finds nothing."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Sequence
from time import monotonic
from typing import Final

from msgspec import Struct

from esb.admin.access.redactor import Received, Redactor
from esb.admin.store.message_search import MessageTexts
from esb.engine.store.journeys import MessageRow
from esb.engine.store.outbox.file_names import fold_text
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.errors import BodyDamaged, StoreError

MAX_BODY_BYTES = 1_000_000
_CONTEXT_CHARS: Final = 60
_WORDS: Final = re.compile(r'"([^"]+)"|([^\s"]+)')
_ESCAPES: Final = re.compile(r"(?:\\u[0-9a-fA-F]{4}|\\[/\\])+|&#?\w{2,8};")


class Scanned(Struct, frozen=True):
    """`excerpt` is empty for a body without the words, and None for one that cannot be searched."""

    row: MessageRow
    excerpt: str | None


class BodyScanner:
    """Finds the bodies that have all words of a text. Words in double quotes must stand together."""

    def __init__(self, query: str, redactor: Redactor, files: BodyFiles, deadline: float) -> None:
        self.words = [fold_text(phrase or word) for phrase, word in _WORDS.findall(query)]
        self._redactor = redactor
        self._files = files
        self._deadline = deadline

    def scan(self, messages: Sequence[tuple[MessageRow, MessageTexts | None]]) -> list[Scanned]:
        """The first message, and the following ones until the deadline. Blocks."""
        results = []
        for row, texts in messages:
            text = None if texts is None else self._read(row, texts)
            results.append(Scanned(row, text and self._find(_ESCAPES.sub(_unescape, text))))
            if monotonic() >= self._deadline:
                break
        return results

    def _read(self, row: MessageRow, texts: MessageTexts) -> str | None:
        if row.size > MAX_BODY_BYTES:
            return None
        try:
            body = self._files.read_beginning(texts.body_file, MAX_BODY_BYTES) if texts.body_file else texts.body
        except (StoreError, BodyDamaged):
            return None
        return self._redactor.redact_received(
            Received(
                route=row.route, body=body, size=row.size, media=texts.media, headers=texts.headers, source=texts.source
            )
        )

    def _find(self, text: str) -> str:
        folded = fold_text(text)
        if not all(word in folded for word in self.words):
            return ""
        return " ".join(cut_excerpt(text, folded.find(self.words[0]), len(self.words[0])).split())


def _unescape(found: re.Match[str]) -> str:
    """JSON and XML have other spellings for letters. Half of a surrogate pair becomes "?"."""
    text: str = html.unescape(found[0]) if found[0][0] == "&" else json.loads(f'"{found[0]}"')
    return text.encode("utf-8", "replace").decode()


def cut_excerpt(text: str, at: int, length: int) -> str:
    """A part of a text with some characters on each side."""
    start, end = max(at - _CONTEXT_CHARS, 0), at + length + _CONTEXT_CHARS
    return f"{'...' if start else ''}{text[start:end]}{'...' if end < len(text) else ''}"
