"""Finds out how a split file was written, so that its source can return the rejected rows in the same way."""

import asyncio
from contextlib import suppress
from typing import Final

from esb.engine.store.store import Store
from esb.errors import BodyDamaged
from esb.plugin.sources import FileSpelling

_MARK_BYTES: Final = 4


async def read_spelling(store: Store, uid: str, codec: object) -> FileSpelling:
    """Returns the spelling of a stored message that this codec has read."""
    find_joining = getattr(codec, "find_joining", None)
    return FileSpelling(
        encoding=getattr(codec, "encoding", "") or "utf-8",
        delimiter="," if find_joining is None else find_joining(None, is_part=True)[1].delimiter,
        beginning=await _read_beginning(store, uid),
    )


async def _read_beginning(store: Store, uid: str) -> bytes:
    """Returns the first bytes of a body. The rows are also returned if the body is gone, so it is then b""."""
    with suppress(OSError, BodyDamaged):
        message = await store.staged.find(uid)
        if message is not None and message.body_file is not None:
            return await asyncio.to_thread(message.body_file.read_beginning, _MARK_BYTES)
        if message is not None and message.body is not None:
            return message.body[:_MARK_BYTES]
    return b""
