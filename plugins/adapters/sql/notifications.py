"""Makes a message of each notification of PostgreSQL, for a source that has `listen` and no table."""

from __future__ import annotations

from typing import Final
from uuid import uuid4

from esb_plugins.adapters.sql.database import Database
from esb_plugins.adapters.sql.handover import hand_over
from esb_plugins.adapters.sql.pages import in_time

from esb import Accept, Context, Incoming

MAX_WAITING: Final = 10_000
"""Notifications that wait for the bus. Each has less than 8 kB."""


class Notifications:
    """PostgreSQL does not keep a notification, and cannot be asked to wait. So each possible loss is reported."""

    def __init__(self, context: Context, channel: str) -> None:
        self._context = context
        self._about = {"channel": channel}
        self._waiting: list[Incoming] = []
        self._lost = 0
        self._is_listening = False

    def add(self, payload: str) -> None:
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append(
                Incoming(body=payload.encode(), about=self._about, source_id=uuid4().hex, can_reject=False)
            )
        else:
            self._lost += 1

    def disconnected(self) -> None:
        if self._is_listening:
            self._is_listening = False
            self._context.logger("sql").warning(
                "%s: the connection has ended; notifications are lost until there is a new one",
                self._context.name,
            )

    async def read(self, database: Database, accept: Accept, *, is_poll: bool) -> str:
        """Hands over the notifications that wait. Without any it tries the connection."""
        self._is_listening = True
        if waiting := list(self._waiting):
            await hand_over(accept, waiting)
            del self._waiting[: len(waiting)]
        if is_poll or not waiting:
            await in_time(database.execute("SELECT 1", ()))
        return f"{self._lost} notifications were lost while {MAX_WAITING} others waited" if self._lost else ""
