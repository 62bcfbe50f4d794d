"""Remembers the mails that only some of their recipients have got, so that a retry leaves those out."""

import asyncio
import hashlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from esb import Context, Delivery, StoreError

MAX_MAILS: Final = 1000
"""The number of such mails that a target remembers."""


class _Reached(Struct, frozen=True, array_like=True):
    """The first `count` recipients of a mail. Their `digest` shows whether the list has changed since."""

    count: int
    digest: str

    @classmethod
    def of(cls, recipients: Sequence[str]) -> _Reached:
        return cls(len(recipients), hashlib.sha256("\n".join(recipients).encode()).hexdigest()[:32])


class PartlySent:
    """Counts the recipients that have a mail, by the id of its delivery, in the checkpoint of the target.

    A failure of the store is not raised, because the mail is on its way. The count then lasts only until a restart.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._mails: dict[str, _Reached] = {}
        self._saving = asyncio.Lock()

    async def load(self, delivery: Delivery) -> None:
        """Reads what an earlier run has saved about a delivery."""
        if delivery.maybe_sent and delivery.id not in self._mails:
            with suppress(StoreError):
                saved = await self._read_saved()
                _put(self._mails, delivery.id, saved.get(delivery.id))

    def count_reached(self, delivery: Delivery, recipients: Sequence[str]) -> int:
        """Returns how many of the first recipients are known to have the mail. At least one recipient is left."""
        reached = self._mails.get(delivery.id)
        if reached is None or reached.count >= len(recipients):
            return 0
        return reached.count if reached == _Reached.of(recipients[: reached.count]) else 0

    async def record(self, delivery: Delivery, recipients: Sequence[str]) -> None:
        """Saves that these first recipients have the mail."""
        await self._save(delivery.id, _Reached.of(recipients))

    async def forget(self, delivery: Delivery) -> None:
        """Deletes the count of a mail that all its recipients have."""
        if delivery.id in self._mails:
            await self._save(delivery.id, None)

    async def _save(self, delivery_id: str, reached: _Reached | None) -> None:
        _put(self._mails, delivery_id, reached)
        with suppress(StoreError):
            async with self._saving:
                saved = await self._read_saved()  # the workers of a bus share the checkpoint
                _put(saved, delivery_id, reached)
                await self._context.save_checkpoint(msgspec.json.encode(saved))

    async def _read_saved(self) -> dict[str, _Reached]:
        return msgspec.json.decode(await self._context.checkpoint() or b"{}", type=dict[str, _Reached])


def _put(mails: dict[str, _Reached], delivery_id: str, reached: _Reached | None) -> None:
    """Sets the entry of a delivery, or deletes it for None. The oldest entry gives way when there are too many."""
    mails.pop(delivery_id, None)
    if reached is not None:
        mails[delivery_id] = reached
    if len(mails) > MAX_MAILS:
        del mails[next(iter(mails))]
