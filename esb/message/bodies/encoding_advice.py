"""Finds the encodings in which bytes are plausible words: for error messages, never for reading."""

from __future__ import annotations

import re
from itertools import islice
from typing import Final

from esb.message.caches import sized_cache

_WESTERN: Final = (
    "äöüßÄÖÜ",
    "àâæçèéêëîïôùûüÿœÀÂÆÇÈÉÊËÎÏÔÙÛÜŸŒ",
    "áéíñóúüÁÉÍÑÓÚÜºª",
    "ãáàâçéêíóôõúüÃÁÀÂÇÉÊÍÓÔÕÚÜºª",
    "àèéìíîòóùúÀÈÉÌÍÎÒÓÙÚ",
    "åäöæøéÅÄÖÆØÉ",
    "šžõäöüŠŽÕÄÖÜ",
    "áðéíóúýþæöÁÐÉÍÓÚÝÞÆÖ",
)
_CENTRAL: Final = (
    "ąćęłńóśźżĄĆĘŁŃÓŚŹŻ",
    "áčďéěíňóřšťúůýžÁČĎÉĚÍŇÓŘŠŤÚŮÝŽ",
    "áäčďéíĺľňóôŕšťúýžÁÄČĎÉÍĹĽŇÓÔŔŠŤÚÝŽ",
    "áéíóöőúüűÁÉÍÓÖŐÚÜŰ",
    "ăâîşţĂÂÎŞŢ",
    "čćđšžČĆĐŠŽ",
    "äöüßÄÖÜ",
)
_CANDIDATES: Final = {
    "windows-1252": _WESTERN,
    "windows-1250": _CENTRAL,
    "cp850": _WESTERN,
    "mac-roman": _WESTERN,
    "windows-1251": (),
    "windows-1253": (),
    "windows-1254": ("ğışöüçâîûĞİŞÖÜÇÂÎÛ",),
}
"""The encodings with the letters of each of their languages; () is another script than the Latin one."""
_SAMPLE_BYTES: Final = 65_536
_MAX_WORDS: Final = 200
_SEPARATORS: Final = re.compile(rb"[\x00-\x20,;|\"<>]+")
_SCRIPT_WORD_LETTERS: Final = 4
"""A word of so many letters without an ASCII letter is probably written in another script."""
_QUOTES: Final = "„“”‚†‡‰ˆ¤¦¬¨¯¸"
"""Characters that do not stand between two letters."""


def advise_encoding(data: bytes) -> str:
    """Names the encodings that read these bytes as words, and how they read one: `write encoding = "cp850" ("Jäger")`.

    `data` is in an unknown encoding that has one byte for each letter.
    """
    words = _foreign_words(data)
    scores = {name: _score(words, name) for name in _CANDIDATES}
    best = max(scores.values())
    readings: dict[str, str] = {}
    for name, score in scores.items():
        if score == best or (name == "windows-1252" and score >= 0):
            readings.setdefault(" ".join(word.decode(name, "replace") for word in words), name)
    sample = max(words, key=lambda word: len({word.decode(name, "replace") for name in readings.values()}), default=b"")
    names = [f'"{name}" (then it says "{sample.decode(name, "replace")[:40]}")' for name in readings.values()]
    return f"write encoding = {' or '.join(names[:3])}"


def is_plausible(data: bytes, encoding: str) -> bool:
    """Whether these bytes can be words in a western encoding. False only when they are words in another encoding."""
    words = _foreign_words(data)
    return _score(words, encoding) >= 0 or max(_score(words, name) for name in _CANDIDATES) <= 0


def _foreign_words(data: bytes) -> tuple[bytes, ...]:
    """The first words with a letter that is not ASCII."""
    words = (word for word in _SEPARATORS.split(data[:_SAMPLE_BYTES]) if not word.isascii())
    return tuple(islice(words, _MAX_WORDS))


@sized_cache(32)
def _score(words: tuple[bytes, ...], encoding: str) -> int:
    """Scores the words in an encoding. Below 0 they have more impossible letters than usual ones."""
    languages = _CANDIDATES.get(encoding, _WESTERN)
    return sum(_score_word(word.decode(encoding, "replace"), languages) for word in words)


def _score_word(word: str, languages: tuple[str, ...]) -> int:
    """Scores how plausible a decoded word is in one of these languages. An implausible word scores below 0."""
    letters = "".join(letter for letter in word if letter.isalpha())
    if len(letters) >= _SCRIPT_WORD_LETTERS and not any(map(str.isascii, letters)):
        if languages:
            return len(letters) if any(set(letters) <= set(language) for language in languages) else -5
        has_usual_case = letters.isupper() or letters[1:].islower()
        return 5 if has_usual_case and "\ufffd" not in word else -5
    usual = "".join(languages)
    return sum(
        _score_letter(word[max(at - 1, 0) : at], letter, word[at + 1 : at + 2], usual)
        for at, letter in enumerate(word)
        if not letter.isascii()
    )


def _score_letter(before: str, letter: str, after: str, usual: str) -> int:
    """Scores how plausible a character beyond ASCII is between its two neighbours. Below 0 it is implausible."""
    if letter == "\ufffd" or (not letter.isprintable() and letter != "\u00a0"):
        return -5
    if letter in _QUOTES:
        if before.isalpha() and after.isalpha():
            return -3
        return 3 if letter in "“”" and before and not after.isalnum() else 0
    if letter in "¹²³" and before.isalpha() and before != "m" and after.isalpha():
        return -2
    if not letter.isalpha() or not (before.isalpha() or after.isalpha()):
        return 0
    if letter.isupper() and (before.islower() or (before.isupper() and after.islower())):
        return -3
    return 1 if letter in usual else 0
