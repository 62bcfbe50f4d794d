"""Lists and optional values in the query of a URL.

A delivery stores one text for each placeholder, without the name of its parameter. The text of a list is `[ a b ]`, and
`[ ]` stands for no value. An escaped value has no blank, so it cannot look like that, and no URL with one is sent.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.escaping import placeholder_text
from esb.expressions.values import Optional

AS_PARAMETER: Final = "parameter"
"""The quoting of a placeholder that is the whole value of a query parameter."""

_PLACEHOLDER: Final = "\0"
_ENDS_WITH_NAME: Final = re.compile(r"[^?#]*\?(?:[^#]*&)?[^&=#]+=")
_FIELD_WITH_LIST: Final = re.compile(r"([^=]+=)\[ ((?:\S* )*)\]")


def is_parameter(segments: Sequence[object], index: int) -> bool:
    """Whether a placeholder of a URL's template is the whole value of a query parameter."""
    texts = [segment if isinstance(segment, str) else _PLACEHOLDER for segment in segments]
    before = "".join(texts[:index])
    after = "".join(texts[index + 1 :])
    return _ENDS_WITH_NAME.fullmatch(before) is not None and after[:1] in ("", "&", "#")


def parameter_text(value: Any, text: str, offset: int) -> str:
    """The escaped text of a parameter. Raises ExpressionError, also for an empty list that is not optional: a request
    without its filter is about all records."""
    if type(value) is Optional:
        value = value.value if value.has_value and value.value is not None else []
    elif isinstance(value, list) and not value:
        reason = f"{{{text:.60}}} is an empty list. Write optional({text:.200}) to leave its parameter out"
        raise ExpressionError(reason, code="M261", text=text, offset=offset, place=text[:80])
    if not isinstance(value, list):
        return placeholder_text(value, "url", text, offset)
    items = [placeholder_text(item, "url", f"{text}[{index}]", offset) for index, item in enumerate(value)]
    return items[0] if len(items) == 1 else " ".join(["[", *items, "]"])


def join_filled(texts: Iterable[str], quote: str | None) -> str:
    """Joins the texts of a filled template. A URL gets a parameter once for each item of its list."""
    joined = "".join(texts)
    if quote != "url" or "=[ " not in joined:
        return joined
    address, mark, fragment = joined.partition("#")
    path, _, query = address.partition("?")
    query = "&".join(repeated for field in query.split("&") for repeated in _repeat_field(field))
    return (f"{path}?{query}" if query else path) + mark + fragment


def _repeat_field(field: str) -> list[str]:
    found = _FIELD_WITH_LIST.fullmatch(field)
    return [field] if found is None else [found[1] + item for item in found[2].split(" ")[:-1]]
