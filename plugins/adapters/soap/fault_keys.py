"""The keys of the option `faults`. A single word is a name of a fault, and any other key is a part of its text."""

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from esb import OptionError

_NAME: Final = re.compile(r"[\w.+`-]+")
"""The name of an element, a code, or an exception of .NET."""
_QUALIFIED_NAME: Final = re.compile(r"(?:\{[^{}\s]*\}|[A-Za-z_][\w.-]*:)([A-Za-z_][\w.-]*)")
_CODES: Final = ("Client", "Sender", "Server", "Receiver")


def find_key(keys: Collection[str], texts: Sequence[str], names: Iterable[str]) -> str | None:
    """Returns the key for a fault: the longest key that one of its texts matches, or else the first of its names."""
    lines = [" ".join(text.split()) for text in texts]
    by_text = [key for key in keys if any(map(_text_pattern(key).match, lines))]
    if by_text:
        return max(by_text, key=len)
    return next((name for name in names if name in keys), None)


def _text_pattern(key: str) -> re.Pattern[str]:
    """Returns the pattern for the texts that a key matches.

    A name must be the whole text or its label, because `Duplicate` does not mean "Duplicate check has crashed".
    """
    if _NAME.fullmatch(key):
        return re.compile(rf"{re.escape(key)}(?:\Z|: | \()")
    pieces = [re.escape(piece) for piece in " ".join(key.split()).split("*")]
    word_edge = r"(?:(?<!\w)|(?!\w))"
    pieces[0] = word_edge + pieces[0]
    pieces[-1] += word_edge
    return re.compile("".join(f"(?>.*?{piece})" for piece in pieces), re.IGNORECASE)


def check_keys(keys: Iterable[str], declared: Iterable[str]) -> None:
    """Raises OptionError for a key that cannot name a fault. `declared` are the names of the details in the WSDL."""
    known = (*_CODES, *declared)
    spellings = {name.lower(): name for name in known}
    for key in keys:
        if not re.search(r"\w", key):
            raise OptionError("faults", f'"{key}" names no fault', 'write a name, or a text: "Customer not found"')
        if qualified := _QUALIFIED_NAME.fullmatch(key):
            hint = f'write "{qualified[1]}", or "*{key}*" for a part of the text'
            raise OptionError("faults", f'"{key}" never matches, because a name has no prefix or namespace', hint)
        if key not in known and key.lower() in spellings:
            hint = f'write "{spellings[key.lower()]}", or "*{key}*" for a part of the text'
            raise OptionError("faults", f'"{key}" never matches, because the letter case of a name counts', hint)
