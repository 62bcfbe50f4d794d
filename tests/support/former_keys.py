"""Lets a bus store its keys as the releases did that had not normalised them: `100.0` and `100` were two keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from esb.engine.routing import message_keys
from esb.expressions.key_template import KeyTemplate
from esb.message.values.filled_key import FilledKey


@contextmanager
def storing_former_keys() -> Iterator[None]:
    """During the block each key is stored in its former spelling, and each part with its former digest."""
    fill = KeyTemplate._fill_with

    def fill_as_written(self: KeyTemplate, *arguments: Any, **options: Any) -> FilledKey:
        key = fill(self, *arguments, **options)
        return key if key.former is None else FilledKey(key.former)

    def digest_as_written(tree: Any, raw: bytes, decimal_mark: str, *, is_typed: bool = False) -> bytes:
        return message_keys.content_digest(tree, raw)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(KeyTemplate, "_fill_with", fill_as_written)
        patch.setattr(message_keys, "_digest_by_value", digest_as_written)
        yield
