"""Finds a placeholder in two braces, as other products write it. In esb that is a literal text. Pure functions."""

import re
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from esb.plugin.option_types import NameTemplate, UrlTemplate

_DOUBLED: Final = re.compile(r"(?<!\{)\{\{([^{}]+)\}\}")
"""Three braces are a value within braces, and four are meant for a receiver that fills placeholders itself."""
_FIELD: Final = re.compile(r"(?:\w+\()*(\w+)[.\[](?![\w.]*\s*:)")
"""The beginning of `body.id` or `upper(body.id)`, but not the key of a map."""
_ANY_NAME: Final = re.compile(r"[$A-Za-z_][\w.]*")


class DoubledPlaceholder(NamedTuple):
    """A placeholder in two braces at an offset of its template, with the message and the hint of W821."""

    offset: int
    message: str
    hint: str


def find_doubled_placeholders(text: str, variables: Collection[str]) -> Iterator[DoubledPlaceholder]:
    """Yields each place of a template at which two braces enclose one of these variables, or a field of one.

    In a file name or the path of a URL, any name counts.
    """
    for found in _DOUBLED.finditer(text):
        content = found[1].strip()
        before = text[: found.start()]
        if _is_field(content, variables) or (content in variables and not _is_selection(before)):
            hint = f"write {{{content}}} for its value"
        elif _ANY_NAME.fullmatch(content) and _is_in_path(text, before):
            hint = "write one pair of braces, as in {body.id}"
        else:
            continue
        message = f"{found[0]:.60} is not a placeholder, so it gives the same text for every message"
        yield DoubledPlaceholder(found.start(), message, hint)


def _is_field(content: str, variables: Collection[str]) -> bool:
    field = _FIELD.match(content)
    return field is not None and field[1] in variables


def _is_selection(before: str) -> bool:
    """Whether the braces behind this text may select fields of GraphQL, as in `{{ errors {{ message }} }}`."""
    is_nested = before.count("{") > before.count("}")
    follows_name = re.fullmatch(r"[\w)]", before.rstrip()[-1:]) is not None
    return is_nested and follows_name


def _is_in_path(template: str, before: str) -> bool:
    """Whether the place behind the text `before` is in the name of a file, or in the path of a URL."""
    if isinstance(template, UrlTemplate):
        return "?" not in before
    return isinstance(template, NameTemplate)
