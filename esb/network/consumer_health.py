"""The health of a connected consumer: items that it cannot read, and a session that gets none although some wait."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from esb.errors import Unavailable, describe
from esb.network.repeated_returns import REPORTED_RETURNS, RepeatedReturns, describe_returns
from esb.plugin.context import Context
from esb.plugin.sources import Lag

QUIET_S: Final = 10.0
"""Seconds without an item before each question for the lag."""
LAG_TIMEOUT_S: Final = 20.0
MAX_DOUBTS: Final = 3
"""Questions in a row that fail, or find waiting messages, before a session counts as stalled."""


class Stalled(Unavailable):
    """Ends a broker session that receives nothing although messages may wait. The health has the reason already."""


class ConsumerHealth:
    """Reports the health of a broker's source: stalls, unreadable items, and items that go back to the broker.

    A stall outlasts its session: a new connection does not prove that items come. `unacknowledged` counts the items
    that this session has left at the broker, which may be part of the lag.
    """

    def __init__(self, context: Context, name: str) -> None:
        self._context = context
        self._name = name
        self._stall = self._odd_item = ""
        self._has_progress = False
        self._shows_notice = False
        self.unacknowledged = 0
        self.returns = RepeatedReturns(context.clock)

    def begin_session(self) -> None:
        self._odd_item = ""
        self.unacknowledged = 0
        self._report()

    def note_progress(self) -> None:
        """Records that the broker has sent items or taken their acknowledgement, which ends a stall."""
        self._has_progress = True
        self._end_stall()

    def note_lost_connection(self, reason: str) -> None:
        """Counts a connection that was lost with unstored items. A few such losses are only logged."""
        self.returns.note_lost_connection(reason)
        if self.returns.count >= REPORTED_RETURNS:
            self._context.logger("sources").warning("%s: %s", self._name, describe_returns(self.returns.count, reason))

    def note_stored(self, *, has_returned: bool) -> None:
        """Updates the warning that items keep going back to the broker, because some items are now stored.

        With `has_returned` they are the items that had gone back.
        """
        before = self.returns.notice
        self.returns.note_stored(has_returned=has_returned)
        if self.returns.notice != before:
            self._report()

    def repeat_notice(self) -> None:
        """Shows again the warning that items keep going back to the broker, after a session's own problem is over."""
        if self.returns.notice:
            self._report()

    async def expire_notice(self) -> None:
        """Waits until the warning that items keep going back to the broker has expired, and removes it from the health.

        If it has ended earlier, the session's own report stays.
        """
        await self._context.clock.sleep(self.returns.notice_left_s)
        self.returns.reset_count()
        if self._shows_notice:
            self._report()

    def note_odd_item(self, reason: str) -> None:
        """Reports an item that cannot be converted to a message.

        Only the first one of a session is reported, because a broker may send such an item again and again.
        """
        if not self._odd_item:
            self._odd_item = reason
            self._report()

    async def watch(self, ask: Callable[[], Awaitable[Lag]], waits_for_broker: Callable[[], bool]) -> None:
        """Asks the broker for the lag while no items come, and raises Stalled if messages keep waiting or the lag stays
        unknown.
        """
        doubts = 0
        reason = ""
        before = None
        while doubts < MAX_DOUBTS:
            task = asyncio.current_task()
            if task and task.cancelling():  # a library may swallow the cancellation
                raise asyncio.CancelledError
            self._has_progress = False
            await self._context.clock.sleep(QUIET_S)
            if self._has_progress or not waits_for_broker():
                doubts = 0
                before = None
                self._end_stall()
                continue
            try:
                async with asyncio.timeout(LAG_TIMEOUT_S) as limit:
                    lag = await ask()
                self.unacknowledged = min(self.unacknowledged, lag.messages)
            except (Exception, SystemExit) as error:  # the function of a plugin
                doubts += MAX_DOUBTS if limit.expired() else 1
                reason = f"its lag is unknown ({describe(error)})"
            else:
                is_stuck = lag.messages > self.unacknowledged and not _has_moved(before, lag)
                doubts, reason, before = doubts + 1 if is_stuck else 0, f"its lag is {lag.messages}", lag
            if self._has_progress or not doubts:
                doubts = 0
                self._end_stall()
        standby = "If other consumers read these messages, the plugin must set expects_items = False"
        self._stall = f"stalled: nothing is read, and {reason}. esb connects again. {standby}"
        self._report()
        raise Stalled(self._stall)

    def _end_stall(self) -> None:
        if self._stall:
            self._stall = ""
            self._report()

    def _report(self) -> None:
        self._shows_notice = bool(self.returns.notice)
        reason = "; ".join(filter(None, (self._odd_item, self._stall, self.returns.notice)))
        self._context.health("degraded" if reason else "up", reason and f"{self._name}: {reason}")


def _has_moved(before: Lag | None, now: Lag) -> bool:
    """Whether the broker's lag shows that another consumer has taken messages since the check `before`."""
    return before is not None and (now.messages < before.messages or now.offsets != before.offsets)
