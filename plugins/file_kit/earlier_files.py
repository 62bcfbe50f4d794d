"""Recognises the file that an earlier delivery of a message has written. A repeat with new content replaces it."""

import hashlib
import zlib
from typing import Final

from esb_plugins.file_kit.target_rules import GZIP_WINDOW, WritingOptions

from esb import Delivery

_MAX_UNPACKED_BYTES: Final = 1 << 20
"""The bytes that are unpacked at once."""


def may_replace_earlier(delivery: Delivery, options: WritingOptions, writer: str = "") -> bool:
    """Whether a delivery replaces the file under its name, provided that `EarlierContent` recognises it.

    `writer` is the id of the message or the delivery that has written the file, where that is known. The other values
    of `exists` have their own rule for a name that is in use.
    """
    is_own = not writer or writer.startswith(delivery.message_id)
    return options.exists == "error" and bool(delivery.earlier_digests) and is_own


class EarlierContent:
    """Takes the chunks of an existing file, and compares it with the earlier contents of a delivery."""

    def __init__(self, delivery: Delivery, options: WritingOptions) -> None:
        self._earlier = delivery.earlier_digests
        self._digest = hashlib.sha256()
        self._unpacker = zlib.decompressobj(wbits=GZIP_WINDOW) if options.compression == "gzip" else None
        self._is_foreign = False

    @property
    def matches(self) -> bool:
        """Whether the chunks so far are exactly one of these contents."""
        is_whole = self._unpacker is None or self._unpacker.eof
        return is_whole and not self._is_foreign and self._digest.hexdigest() in self._earlier

    def add(self, chunk: bytes) -> None:
        if self._unpacker is None:
            self._digest.update(chunk)
            return
        while chunk and not self._is_foreign:
            try:
                self._digest.update(self._unpacker.decompress(chunk, _MAX_UNPACKED_BYTES))
                self._is_foreign = bool(self._unpacker.unused_data)
            except zlib.error:
                self._is_foreign = True
            chunk = self._unpacker.unconsumed_tail

    async def receive(self, chunk: bytes) -> None:
        """Adds a chunk of a download."""
        self.add(chunk)
