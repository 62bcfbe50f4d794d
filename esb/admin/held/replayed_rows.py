"""The rules of a replay for a part of many rows, and for a row that has left its part. Pure functions."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from esb.admin.store.replay import EncodedOutput
from esb.message.joined_rows import with_rows


def without_rows(outputs: Sequence[EncodedOutput], unchanged: tuple[int, ...]) -> tuple[EncodedOutput, ...]:
    """The outputs for a replay of changes."""
    return tuple(
        replace(item, params=replace(item.params, values=with_rows(item.params.values, unchanged=unchanged)))
        for item in outputs
    )
