"""Limits the time for which a transaction waits for a lock, so that one locked row does not hold up the others."""

import math
import time
from typing import Final

from esb_plugins.adapters.sql.pooling import Session

MAX_WAIT_S: Final = 3.0
"""The transactions of other programs usually end within this time. A person who edits a row takes longer."""
SEARCH_WAIT_S: Final = 0.01
"""The search for a locked row meets its lock once for each halving."""


class LockWaits:
    """Sets the limit of each transaction, where the dialect has one. It is very short for a while after a lock."""

    def __init__(self, timeout_s: float) -> None:
        self._usual_s = min(timeout_s / 4, MAX_WAIT_S)
        self._locked_at = -math.inf

    def record_lock(self) -> None:
        if not self.is_searching:  # else the brief locks of a busy table would keep the limit short
            self._locked_at = time.monotonic()

    @property
    def is_searching(self) -> bool:
        return time.monotonic() - self._locked_at < self._usual_s

    async def limit(self, session: Session) -> None:
        """Sets the limit in the open transaction."""
        dialect = session.database.dialect
        if dialect.lock_wait:
            seconds = SEARCH_WAIT_S if self.is_searching else self._usual_s
            statement = dialect.lock_wait.format(seconds=int(seconds), milliseconds=math.ceil(seconds * 1000))
            await session.database.execute(statement, ())
            session.has_short_lock_wait = seconds < 1

    async def restore(self, session: Session) -> None:
        """Ends a short limit that outlasts its transaction, because the next one may set none."""
        if session.has_short_lock_wait and session.database.dialect.lock_wait_end:
            await session.database.execute(session.database.dialect.lock_wait_end, ())
        session.has_short_lock_wait = False
