"""Hides the constants that a condition compares with a hidden field, as in `body.token != "abc"`."""

import re
from collections.abc import Callable
from typing import Final

from esb.redaction import HIDDEN

_SCALAR: Final = r"""(?:"(?>[^"\\\n]|\\.)++"|'(?>[^'\\\n]|\\.)++'|-?\d[\d.]*+)"""
_CONSTANT: Final = rf"""(?P<constant>{_SCALAR}|\[\s*+{_SCALAR}(?>[\s,]++(?:{_SCALAR}|""|''))*+[\s,]*+\])"""
_FIELD: Final = r"(?P<field>[a-z]\w{0,63}(?=[.\[])(?:[\w.]|\[[^][\n]{1,64}\]){1,200})"
_OPERATOR: Final = r"(?:\s*+[=!]=\s*+|\.(?:startsWith|endsWith|contains)\()"
_IN_VARIABLE: Final = r"\s++in\s++(?=(?:body|header|source|local|parent|var|item|outer|reply)\b)"
"""Prose has `in` too, as in `no row "abc" in cards.csv`."""
_ANY_OPERATOR: Final = re.compile(r"[=!]=|With\(|contains\(|in\s")
"""Each comparison contains one of these. Most bodies have none, and are spared the two slower searches."""
_COMPARISONS: Final = (
    re.compile(rf"(?<![\w.]){_FIELD}(?:{_OPERATOR}|\s++in\s++){_CONSTANT}"),
    re.compile(rf"(?<![\w.\\\])]){_CONSTANT}(?=(?:{_OPERATOR}|{_IN_VARIABLE}){_FIELD})"),
)


def mask_constants(text: str, hides: Callable[[str], bool]) -> str:
    """Returns a text with `***` in place of each constant that a condition compares with a hidden field.

    `hides` tells whether the name of a field is hidden. The rest of the text stays as it is.
    """

    def replace(found: re.Match[str]) -> str:
        if not any(map(hides, re.findall(r"[\w.-]+", found["field"]))):
            return found[0]
        quote = found["constant"][0] if found["constant"][0] in "\"'" else ""
        return f"{found[0].removesuffix(found['constant'])}{quote}{HIDDEN}{quote}"

    if not _ANY_OPERATOR.search(text):
        return text
    for pattern in _COMPARISONS:
        text = pattern.sub(replace, text)
    return text
