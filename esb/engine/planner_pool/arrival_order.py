"""Keeps the messages of a route in the order of their arrival, although processes answer in any order."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable
from typing import TypeVar

from msgspec import Struct

T = TypeVar("T")


class _Ticket(Struct):
    """One task's place in the order. `turn` is resolved when the task may go on."""

    turn: asyncio.Future[None]
    is_ready: bool = False


class ArrivalOrder:
    """Lets tasks work at the same time, and go on in the order in which they have begun."""

    def __init__(self) -> None:
        self.in_flight = 0
        """The tasks that have not gone on yet. A new message must not pass them, wherever it is planned."""
        self._tickets: deque[_Ticket] = deque()

    async def keep(self, work: Awaitable[T]) -> T:
        """Awaits the work, and returns its result only after all earlier calls have ended."""
        ticket = _Ticket(asyncio.get_running_loop().create_future())
        self._tickets.append(ticket)
        self.in_flight += 1
        try:
            result = await work
            if self.in_flight == 1:
                self._release(ticket)
            else:  # an earlier task may have got its turn without having run yet
                asyncio.get_running_loop().call_soon(self._release, ticket)
            await ticket.turn
            return result
        finally:
            self.in_flight -= 1
            if not ticket.is_ready:
                self._release(ticket)

    def _release(self, ticket: _Ticket) -> None:
        """Marks a ticket as ready, and wakes the tasks that now wait for no earlier one."""
        ticket.is_ready = True
        while self._tickets and self._tickets[0].is_ready:
            turn = self._tickets.popleft().turn
            if not turn.cancelled():
                turn.set_result(None)
