"""The stems of English words. The rules are data, so that the site's script applies the same ones."""

import re
from functools import lru_cache
from typing import Final

_ONLY_WORDS: Final = bytes(byte if bytes([byte]).isalnum() else ord(" ") for byte in range(256))
"""A table for `bytes.translate`, which splits the manual five times as fast as a pattern."""
_CAMEL_CASE: Final = re.compile(r"[a-z]+[A-Z]")

_STOP_WORDS: Final = """about already an and any anything are as at be been by can could did do does esb for from get
has have how in into is it its me my need of on or our see should so some something than that the their them there
these they this to us use used using want was we were what when which why will with would you your"""
STOP_WORDS: Final = frozenset(_STOP_WORDS.split())

IRREGULAR: Final = {
    "apis": "api", "broken": "break", "built": "build", "cannot": "no", "chosen": "choose", "doesn": "no", "don": "no",
    "email": "mail", "emails": "mail", "found": "find", "held": "hold", "hidden": "hide", "ids": "id", "kept": "keep",
    "lost": "lose", "not": "no", "ran": "run", "resent": "resend", "sent": "send", "written": "write",
    "ack": "acknowledge", "acks": "acknowledge", "async": "asynchronous", "auth": "authentication", "big": "large",
    "config": "configuration", "db": "database", "env": "environment", "expiry": "expire", "huge": "large",
    "max": "maximum", "multiple": "several", "nak": "nack", "param": "parameter", "params": "parameter", "won": "no",
}  # fmt: skip
"""Irregular forms, abbreviations, and words that can always replace each other."""

SUFFIX_RULES: Final = (
    (r"(?<=..)ie[sd]$", "y"),
    (r"(?<=..[^isu])(?<!^http)s$", ""),
    (r"(?<=....)(?:ly|ment|ure|able)$", ""),
    (r"(?<=...)(?:at(?:ion|ing|ed|e|or)|(?<=[st])ion|(?<!str)ing|(?<!e)ed)$", ""),
    (r"(?<=....)ur$|(?<=...)e$|(?<=.....)y$|(?<=.....)ity$", ""),
    (r"(?<=...)(?<=([a-z]))\1$", ""),
)
"""Each pattern is replaced in turn. They must mean the same in JavaScript."""
_RULES: Final = [(re.compile(pattern), replacement) for pattern, replacement in SUFFIX_RULES]


def join_stems(text: str) -> str:
    """The stems of a text between spaces, so that counting " dead letter " finds a phrase. Stop words and single
    letters are left out."""
    words = text.encode("ascii", "replace").translate(_ONLY_WORDS).decode().split()
    return f" {' '.join(filter(None, map(_stem, words)))} "


@lru_cache(50_000)
def _stem(word: str) -> str:
    if _CAMEL_CASE.match(word):  # `padLeft` is also found by "pad" and "left"
        return join_stems(f"{word} {re.sub('(?=[A-Z])', ' ', word)}".lower()).strip()
    word = word.lower()
    if len(word) == 1 or word in STOP_WORDS:
        return ""
    word = IRREGULAR.get(word, word)
    for pattern, replacement in _RULES:
        word = pattern.sub(replacement, word)
    return word
