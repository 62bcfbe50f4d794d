"""Replaces personal data by invented values of the same form. The same word always gets the same replacement, so that a
message, its deliveries and their responses still match."""

import hashlib
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import date
from decimal import Decimal
from fnmatch import fnmatchcase
from typing import Any, Final

_PERSONAL_NAME: Final = re.compile(
    r"name|mail|phone|mobile|fax|street|address|city|zip|postal|postcode|birth|iban|passport|insur|contact"
    r"|strasse|straße|adresse|telefon|geburt|^(dob|ssn|bic|tel|plz|ort|nm|pstladr|card_?number|tax_?id)$"
)
_WORD: Final = re.compile(r"[^\W_]+")
_EMAIL_OR_IBAN: Final = re.compile(
    r"(?<![\w.+-])[\w.+-]{1,64}@[\w-]{1,63}(?:\.[\w-]{1,63}){1,8}|\b[A-Z]{2}\d\d(?: ?[A-Z0-9]{4}){3,7}(?: ?\d{1,3})?\b"
)
_DATES: Final = (
    re.compile(r"(?P<year>(?:19|20)\d\d)(-?)(?P<month>0[1-9]|1[0-2])\2(?P<day>[0-3]\d)(?:[T ]?[\d:.+Z-]{4,})?"),
    re.compile(r"(?P<day>[0-3]\d)([./])(?P<month>[0-3]\d)\2(?P<year>(?:19|20)\d\d)"),
)
MAX_CODE_CHARS: Final = 2
"""Values up to this length are codes, such as a country or a qualifier, and stay."""
MIN_SEARCHED_CHARS: Final = 4
"""Words of personal values from this length on are also replaced where they are in other fields."""

Path = tuple[str, ...]


class Anonymizer:
    """Anonymizes trees and texts. `is_hidden` returns whether the configuration hides a field. `replaced` are further
    names or paths of fields (`PID.5`); fields in `exempt` stay unchanged. `fields` collects the names of the replaced
    fields."""

    def __init__(
        self, key: bytes, is_hidden: Callable[[str], bool], replaced: Collection[str] = (), exempt: Collection[str] = ()
    ) -> None:
        self.fields: set[str] = set()
        self._key = key
        self._is_hidden = is_hidden
        self._replaced = list(replaced)
        self._exempt = list(exempt)
        self._words: set[str] = set()

    def learn(self, tree: Any, personal: Collection[str] = ()) -> None:
        """Remembers the words of the personal values of a tree. `personal` are the paths that its format declares."""

        def collect(path: Path, value: Any) -> Any:
            if self._is_personal(path, personal):
                words = _WORD.findall(str(value))
                self._words.update(word.casefold() for word in words if len(word) >= MIN_SEARCHED_CHARS)
            return value

        _map_leaves(tree, collect)

    def tree(self, tree: Any, personal: Collection[str] = ()) -> Any:
        """Returns a copy of a tree in which personal values, and the learnt words in other texts, are replaced by
        invented ones.
        """

        def replace(path: Path, value: Any) -> Any:
            if self._is_personal(path, personal):
                named = (field for field in (*personal, *self._replaced) if field[-1:].isdigit())
                numbered = next((field for field in named if _matches(path, [field])), "")
                self.fields.add(numbered or next((name for name in reversed(path) if not name.isdigit()), ""))
                return self._invent(value)
            return self.text(value) if isinstance(value, str) and not _matches(path, self._exempt) else value

        return _map_leaves(tree, replace)

    def text(self, text: str) -> str:
        """Replaces the learnt words, e-mail addresses and IBANs in a text by invented ones."""
        parts = []
        at = 0
        for found in _EMAIL_OR_IBAN.finditer(text):
            parts += [_WORD.sub(self._replace_known, text[at : found.start()]), self._invent_text(found[0])]
            at = found.end()
        return "".join([*parts, _WORD.sub(self._replace_known, text[at:])])

    def _replace_known(self, word: re.Match[str]) -> str:
        return self._invent_word(word) if word[0].casefold() in self._words else word[0]

    def _is_personal(self, path: Path, personal: Collection[str]) -> bool:
        if not path or _matches(path, self._exempt):
            return False
        if _matches(path, self._replaced) or _matches(path, personal):
            return not personal or path[-1].isdigit()  # the other keys of a segment are its structure
        names = (name.rpartition(":")[2].lower() for name in path if not name.startswith("@xmlns"))
        return any(self._is_hidden(name) or _PERSONAL_NAME.search(name) for name in names)

    def _invent(self, value: Any) -> Any:
        if isinstance(value, bool) or value is None:
            return value
        if isinstance(value, float):
            return float(self._invent(Decimal(repr(value))))
        if isinstance(value, (int, Decimal)):
            return type(value)(re.sub(r"\d+", self._invent_word, format(value, "f" if type(value) is Decimal else "")))
        if isinstance(value, date):
            month, day = self._invent_day(value.isoformat()[:10])
            return value.replace(month=month, day=day)
        if isinstance(value, bytes):
            return bytes(len(value))
        return self._invent_text(value) if isinstance(value, str) else value

    def _invent_text(self, text: str) -> str:
        if len(text) <= MAX_CODE_CHARS:
            return text
        found = next((found for form in _DATES if (found := form.fullmatch(text))), None)
        if found is None:
            return _WORD.sub(self._invent_word, text)
        month, day = self._invent_day(f"{found['year']}-{found['month']}-{found['day']}")
        for name, number in (("month", month), ("day", day)):
            text = f"{text[: found.start(name)]}{number:02}{text[found.end(name) :]}"
        return text

    def _invent_day(self, day: str) -> tuple[int, int]:
        """Returns an invented month and day for a date. Both are at most 12, so that they make a valid date in any
        order.
        """
        first, second = self._digest(day, 2)
        return first % 12 + 1, second % 12 + 1

    def _invent_word(self, word: re.Match[str]) -> str:
        chances = self._digest(word[0].casefold(), len(word[0]))
        return "".join(_invent_character(*pair, at) for at, pair in enumerate(zip(word[0], chances, strict=True)))

    def _digest(self, text: str, size: int) -> bytes:
        return hashlib.shake_256(self._key + text.encode("utf-8", "replace")).digest(size)


def _invent_character(character: str, chance: int, at: int) -> str:
    """Returns the replacement of a character: a digit for a digit, else a letter in the same case. A number keeps or
    lacks its leading zero.
    """
    if character.isdigit():
        return str(chance % 10) if at else "0" if character == "0" else str(chance % 9 + 1)
    letters = "aeiou" if at % 2 else "bdfghklmnprstvw"
    letter = letters[chance % len(letters)]
    return letter.upper() if character.isupper() else letter


def _matches(path: Path, patterns: Collection[str]) -> bool:
    text = f".{'.'.join(path).lower()}."
    return any(
        fnmatchcase(text, f"*.{pattern.lower()}.*") if "?" in pattern else f".{pattern.lower()}." in text
        for pattern in patterns
    )


def _map_leaves(tree: Any, change: Callable[[Path, Any], Any], path: Path = ()) -> Any:
    """Returns a copy of a tree with `change` applied to each value and its path.

    An item of `segments` is a list of its name and its elements, which count from 1 in the path.
    """
    if isinstance(tree, Mapping):
        return {key: _map_leaves(item, change, (*path, str(key))) for key, item in tree.items()}
    if path[-1:] == ("segments",) and isinstance(tree, list) and tree and isinstance(tree[0], str):
        name = tree[0]
        return [name, *(_map_leaves(item, change, (*path, name, str(at))) for at, item in enumerate(tree[1:], 1))]
    if isinstance(tree, Sequence) and not isinstance(tree, (str, bytes)):
        return [_map_leaves(item, change, path) for item in tree]
    return change(path, tree)
