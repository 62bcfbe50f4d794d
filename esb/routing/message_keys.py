"""Computes the idempotency key and the business keys of a message or of a part."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from esb.errors import MessageError
from esb.expressions import TemplateProgram
from esb.message.element_text import element_text, key_text
from esb.message.message import MessageScope
from esb.store.records import BusinessKeys

SPLIT_HINT = "; this is the whole message: for a field of each part write the option beside split"

_encode_sorted = msgspec.json.Encoder(enc_hook=str, order="sorted").encode


def fill_key(option: str, text: TemplateProgram, scope: MessageScope, hint: str = "") -> Any:
    """The value of a key. Raises MessageError, which names the option."""
    try:
        return text.fill(scope)
    except MessageError as error:
        raise MessageError(f"{option}: {error}{hint}", code=error.code, place=error.place) from error


def fill_business_keys(keys: Mapping[str, TemplateProgram], scope: MessageScope, hint: str = "") -> BusinessKeys:
    """The values of business keys. A list stays a list, so that each item finds the message. Raises MessageError."""
    return {name: _as_texts(fill_key(f"keys.{name}", text, scope, hint)) for name, text in keys.items()}


def fill_present_keys(keys: Mapping[str, TemplateProgram], scope: MessageScope) -> BusinessKeys:
    """The business keys that a message with bad data has, so that a search and an erasure find it."""
    found: dict[str, str | list[str]] = {}
    for name, text in keys.items():
        with suppress(MessageError):
            found[name] = _as_texts(text.fill(scope))
    return found


def _as_texts(value: Any) -> str | list[str]:
    return list(_item_texts(value)) if isinstance(value, list) else key_text(value)


def _item_texts(items: list[Any]) -> Iterator[str]:
    for item in items:
        if isinstance(item, list):  # an element that is repeated in some of the parents
            yield from _item_texts(item)
        elif element_text(item) is not None:
            yield key_text(item)


def fill_part_once(text: TemplateProgram, scope: MessageScope) -> str:
    """The idempotency key of a part. Raises MessageError, also for an empty cell: such rows would count as one."""
    key = key_text(fill_key("once", text, scope))
    if not key.strip():
        raise MessageError(f"once: {text.text} is empty", code="M251", place="once")
    return key


def content_digest(tree: Any, raw: bytes) -> bytes:
    """The SHA-256 of a part's values. A spreadsheet may change quotes, line ends and the order of the columns."""
    try:
        return hashlib.sha256(_encode_sorted(tree)).digest()
    except (TypeError, ValueError):
        return hashlib.sha256(raw).digest()
