"""Writes HTML forms: `application/x-www-form-urlencoded` and `multipart/form-data` (RFC 7578). Pure functions that
raise EncodeError."""

import re
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote_plus

from esb_plugins.formats.scalars import encode_value, spell_scalar
from msgspec import Struct

from esb import EncodeError, flat_value

URLENCODED: Final = "application/x-www-form-urlencoded"
MULTIPART: Final = "multipart/form-data"
MAX_DEPTH: Final = 20
_ESCAPES: Final = str.maketrans({'"': "%22", "\r": "%0D", "\n": "%0A", "\\": "%5C", "\0": "%00"})
"""Browsers escape the first three characters like this in a name. Some servers would take a backslash for an escape."""


class FormField(Struct, frozen=True):
    """A field of a form. `file` is the name of an uploaded file, or None for a text."""

    name: str
    content: bytes
    file: str | None = None
    media_type: str = ""


def fields_of(tree: Any, encoding: str, *, brackets: bool) -> list[FormField]:
    """Flattens a tree to the fields of a form. Raises EncodeError.

    A list repeats its name; with `brackets` each item has its index. Null is an empty value.
    """

    def flatten(name: str, value: Any, place: str, depth: int) -> Iterator[FormField]:
        value = flat_value(value, place)
        is_list = isinstance(value, (list, tuple))
        if isinstance(value, Mapping) and value.keys() == {"name", "type", "content"}:
            yield _file(name, value, place)
        elif not is_list and not isinstance(value, Mapping):
            yield FormField(
                name, value if isinstance(value, bytes) else encode_value(_text(value, place), encoding, place)
            )
        elif depth > MAX_DEPTH:
            raise EncodeError(f"nested deeper than {MAX_DEPTH} levels", code="M214", place=place[:80])
        elif brackets or (is_list and not depth):
            members = enumerate(value) if is_list else value.items()
            for key, item in members:
                inner = f"{place}[{key}]" if is_list else f"{place}.{key}"
                if brackets and re.search(r"[\[\]]", str(key)):
                    raise EncodeError("a bracket in a name would be read as another level", code="M224", place=inner)
                yield from flatten(f"{name}[{key}]" if brackets else name, item, inner, depth + 1)
        else:
            raise EncodeError('a form has no levels. Use a map, or nested = "brackets"', code="M227", place=place)

    if not isinstance(tree, Mapping):
        raise EncodeError("a form is written from an object, but the body is no object", place="body")
    return [field for name, value in tree.items() for field in flatten(str(name), value, f"body.{name}", 0)]


def _from_base64(text: Any) -> bytes:
    """Reads Base64, also in lines as MIME and XML have it."""
    return b64decode("".join(map(str.strip, text.splitlines())) if isinstance(text, str) else text, validate=True)


def _file(name: str, value: Mapping[str, Any], place: str) -> FormField:
    try:
        content = value["content"] if isinstance(value["content"], bytes) else _from_base64(value["content"])
    except ValueError, TypeError:
        raise EncodeError("the content of a file must be in Base64", place=f"{place}.content") from None
    return FormField(name, content, _text(value["name"], place), _text(value["type"], place))


def _text(value: Any, place: str) -> str:
    if value is None or isinstance(value, str):
        return value or ""
    try:
        return spell_scalar(value)
    except ValueError, AttributeError:
        raise EncodeError(f"this {type(value).__name__} cannot be a value of a form", place=place) from None


def write_pairs(fields: Sequence[FormField], encoding: str) -> bytes:
    if file := next((field for field in fields if field.file is not None), None):
        raise EncodeError("a form with a file needs multipart = true", code="M227", place=f"body.{file.name}")
    pairs = (
        f"{quote_plus(encode_value(field.name, encoding, 'body'))}={quote_plus(field.content)}" for field in fields
    )
    return "&".join(pairs).encode()


def write_multipart(fields: Sequence[FormField], boundary: str, encoding: str = "utf-8") -> bytes:
    before, after = around_last(fields, boundary, encoding)
    return before + (fields[-1].content + after if fields else after.removeprefix(b"\r\n"))


def around_last(fields: Sequence[FormField], boundary: str, encoding: str = "utf-8") -> tuple[bytes, bytes]:
    """The bytes of a multipart form before and after the content of its last field, which can then be streamed."""
    line = f"--{boundary}".encode()
    pieces = []
    for field in fields:
        if line in field.content:
            raise EncodeError("the value has the boundary of the form in it", code="M225", place=f"body.{field.name}")
        pieces += [line + b"\r\n" + encode_value(_head(field), encoding, "body"), field.content + b"\r\n"]
    return b"".join(pieces[:-1]), b"\r\n" + line + b"--\r\n"


def _head(field: FormField) -> str:
    head = f'Content-Disposition: form-data; name="{field.name.translate(_ESCAPES)}"'
    if field.file is not None:
        media = field.media_type if re.fullmatch(r"[ -~]+", field.media_type) else "application/octet-stream"
        head += f'; filename="{field.file.translate(_ESCAPES)}"\r\nContent-Type: {media}'
    return head + "\r\n\r\n"
