"""Computes the idempotency key and the business keys of a message or of a part."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from esb.config.model import RouteSpec
from esb.engine.store.records import BusinessKeys, PartKey, Turn
from esb.errors import MessageError
from esb.expressions.key_template import FilledKey, KeyTemplate
from esb.message.message import Message, MessageScope
from esb.message.value_rules import with_keys

SPLIT_HINT = "; this is the whole message: for a field of each part write the option beside split"

_encode_sorted = msgspec.json.Encoder(enc_hook=str, order="sorted").encode


def _named(option: str, error: MessageError, hint: str) -> MessageError:
    return MessageError(f"{option}: {error}{hint}", code=error.code, place=error.place)


def fill_once(text: KeyTemplate, scope: MessageScope, hint: str = "") -> FilledKey:
    """The idempotency key. Raises MessageError, which names the option."""
    try:
        return text.fill_once(scope)
    except MessageError as error:
        raise _named("once", error, hint) from error


def fill_turn(line: str, text: KeyTemplate, scope: MessageScope, route: RouteSpec, hint: str = "") -> Turn:
    """The turn of a message. Its key is that of format 2 in both formats, so that a line outlasts a change of the
    format. Raises MessageError, which names the option."""
    try:
        key = text.fill_order(scope)
    except MessageError as error:
        raise _named("order_by", error, hint) from error
    return Turn(line, key.text if key.is_by_value or key.other is None else key.other, route.when_stuck)


def fill_business_keys(keys: Mapping[str, KeyTemplate], scope: MessageScope, hint: str = "") -> BusinessKeys:
    """The values of business keys. A list stays a list, so that each item finds the message. Raises MessageError."""
    found: dict[str, str | list[str]] = {}
    for name, text in keys.items():
        try:
            value = text.fill_items(scope)
        except MessageError as error:
            raise _named(f"keys.{name}", error, hint) from error
        if value is not None:
            found[name] = value
    return found


def fill_present_keys(keys: Mapping[str, KeyTemplate], scope: MessageScope) -> BusinessKeys:
    """The business keys that a message with bad data has, so that a search and an erasure find it."""
    found: dict[str, str | list[str]] = {}
    for name, text in keys.items():
        with suppress(MessageError):
            found |= fill_business_keys({name: text}, scope)
    return found


def fill_part_key(text: KeyTemplate, part: Message, scope: MessageScope, route: RouteSpec) -> PartKey:
    """The idempotency key of a part. Raises MessageError, also for an empty cell: such rows would count as one."""
    key = fill_once(text, scope)
    if not key.text.strip():
        raise MessageError(f"once: {text.text} is empty", code="M251", place="once")
    as_written = partial(content_digest, part.body, part.raw)
    untyped = partial(_digest_by_value, part.body, part.raw, part.key_mark)
    by_value = partial(untyped, is_typed=True)

    def with_key() -> bytes:  # the rows 1.1 and 1.10 may have all other values in common
        return content_digest([key.text, by_value().hex()], part.raw)

    own = with_key if key.is_declared else by_value if key.is_by_value else as_written
    others = [digest for digest in (by_value, untyped, as_written, with_key) if digest is not own]
    return PartKey(key.text, own(), float(route.once_for), route.duplicate, key.other, others, key.is_by_value)


def _digest_by_value(tree: Any, raw: bytes, decimal_mark: str, *, is_typed: bool = False) -> bytes:
    """The digest in which 100 and 100.0 are the same. It never equals that of format 1."""
    return content_digest({"by value": with_keys(tree, decimal_mark, is_typed)}, raw)


def content_digest(tree: Any, raw: bytes) -> bytes:
    """The SHA-256 of a part's values. A spreadsheet may change quotes, line ends and the order of the columns."""
    try:
        return hashlib.sha256(_encode_sorted(tree)).digest()
    except (TypeError, ValueError):
        return hashlib.sha256(raw).digest()
