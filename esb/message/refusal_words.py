"""The words of a target in the reason of a refusal. They are quoted, so that a user who may not see payloads does not
get them. Pure functions."""

import hashlib
import re
from typing import Final

from esb.errors import CAUSE_MARK, EXCERPT_MARK
from esb.message.masking.encodings import unescape
from esb.redaction import quoted

MAX_WORDS_CHARS: Final = 200

_WORDS: Final = re.compile(rf'(?:{EXCERPT_MARK}|{CAUSE_MARK})(?P<words>"[^"]*"?|\*\*\*)')
_CONSTRAINT: Final = re.compile(r" by its constraint .*", re.DOTALL)
_MARKUP: Final = re.compile(r"<(style|script)\b.*?(?:</\1>|\Z)|<!\[CDATA\[|\]\]>|<[^<>]*>", re.DOTALL | re.IGNORECASE)
_JSON_SYNTAX: Final = re.compile(r'"((?:[^"\\]|\\.)*)"?|([:,])|[{}\[\]]')
_OPENING_QUOTE: Final = re.compile(r"(?<!\w)'")
_VARIES: Final = re.compile(r"""`[^`]*`|\S*[\d@]\S*|\*\*\*|\b(?:pii|phi|pci|secret|hidden):\w+""")
"""Quoted texts, words with a digit, mail addresses and hidden values."""


def plain_text(answer: str) -> str:
    """An answer without the syntax of JSON, XML or HTML; "" for one that is no text."""
    start = answer.lstrip("\ufeff \t\r\n")[:1]
    if start == "<":
        answer = unescape(_MARKUP.sub(" ", answer))
    elif start in ("{", "[", '"'):
        answer = _JSON_SYNTAX.sub(lambda found: f"{found[2]} " if found[2] else unescape(found[1] or ""), answer)
    return "" if "\0" in answer else " ".join(answer.split()).strip("\ufeff, ")


def format_words(words: str, *, is_named: bool) -> str:
    """Returns the suffix of a reason that quotes a target's response, or "" if there are no words.

    With `is_named` they come from the field that the target's configuration names. Other words are the beginning of
    the response.
    """
    words = _OPENING_QUOTE.sub("`", words)  # `quoted` does that with the closing one
    return words and f"{CAUSE_MARK if is_named else EXCERPT_MARK}{quoted(words, MAX_WORDS_CHARS)}"


def has_words(reason: str) -> bool:
    """Whether a reason quotes the response of a target."""
    return _WORDS.search(reason) is not None


def without_words(reason: str) -> str:
    """Returns a reason without the quoted response of its target."""
    return _WORDS.sub("", reason)


def for_sender(reason: str) -> str:
    """Returns a reason as the sender of the message may read it: without the response of its target, and without the
    constraint that a database has named.
    """
    return _CONSTRAINT.sub("", without_words(reason))


def common_words(reason: str) -> str:
    """Returns the words of the target in a reason, with `#` for each part that varies from message to message."""
    return " ".join(_VARIES.sub("#", found["words"].strip('"')) for found in _WORDS.finditer(reason))


def cause_mark(reason: str) -> str:
    """Returns a short hash of the target's words in a reason, or "" if the reason has none.

    It ends the name of a group of held items. It is a hash, since every user sees the names of groups.
    """
    words = common_words(reason)
    return words and f" ({hashlib.sha256(words.encode(errors='replace')).hexdigest()[:6]})"
