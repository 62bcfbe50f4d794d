"""Starts the polls of the source `poll`, and chooses their time windows."""

from typing import Final
from zoneinfo import ZoneInfo

from esb_plugins.adapters.http.polling.poll_documents import PollDocuments
from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from esb_plugins.adapters.http.polling.poll_position import read_progress
from esb_plugins.adapters.http.polling.poll_window import (
    WindowOptions,
    after_clock_change,
    as_time,
    first_window,
    opened,
)
from esb_plugins.adapters.http.polling.poller import HttpPoller
from esb_plugins.adapters.http.source_client import SourceClient
from msgspec.structs import replace

from esb import Accept, Context, DeliveryError, MessageError, Rejected, StoreError, Throttled

MAX_CLOCK_DIFFERENCE_S: Final = 60
"""A clock that is further behind the last window is reported."""


class PollRounds:
    """Runs one poll at each interval."""

    def __init__(self, options: HttpPoll, context: Context, client: SourceClient) -> None:
        self._options = options
        self._context = context
        self._documents = PollDocuments(options, context)
        self._poller = HttpPoller(options, context, client, self._documents)
        self._every = context.every or 60.0
        self._is_first_window = True

    async def run(self, accept: Accept) -> None:
        """Polls from the saved position until it is cancelled, and reports the health of the source after each
        round."""
        checkpoint = await self._context.checkpoint()
        reset = await self._context.checkpoint("reset")
        self._poller.progress = read_progress(self._options, checkpoint, reset)
        while True:
            pause_s = self._every
            try:
                await self._apply_confirmations()
                await self._documents.report_unread(self._poller.progress.doubts)
                if self._options.period is None:
                    await self._poller.poll(accept)
                else:
                    has_next_window = await self._poll_window(accept, self._options.period)
                    if has_next_window:
                        pause_s = 0.0
                await self._documents.end_problems(self._poller.progress.doubts)
                self._context.health("up")
            except (DeliveryError, MessageError, StoreError) as error:
                self._context.health("down", f"{error.code} {error}", code=error.code)
                if isinstance(error, Throttled) and error.after is not None:
                    pause_s = max(pause_s, error.after)
            await self._context.clock.sleep(pause_s)

    async def _apply_confirmations(self) -> None:
        """Saves which unexpected pages an operator has confirmed to mean "no items"."""
        forms = await self._documents.read_confirmed()
        doubts = self._poller.progress.doubts.with_confirmed(forms)
        if doubts != self._poller.progress.doubts:
            await self._poller.save(replace(self._poller.progress, doubts=doubts))

    async def _poll_window(self, accept: Accept, options: WindowOptions) -> bool:
        """Polls the unfinished time window of `period`, or a new one. Returns whether another window is waiting."""
        now = self._context.clock.now()
        await self._open_window(options, now)
        window = self._poller.progress.window
        assert window is not None
        if window.end is None:
            if window.start > max(now + MAX_CLOCK_DIFFERENCE_S, window.earliest):
                reason = f"the clock is behind the end of the last window, {as_time(window.start):%FT%TZ}"
                raise Rejected(f"{reason}. The next poll waits for that time", code="D542")
            return False
        await self._poller.poll(accept)
        if self._poller.progress.url:
            return False
        await self._poller.save(self._poller.with_closed_window(self._poller.progress))
        next_window = self._poller.progress.window
        return next_window is not None and next_window.start == window.end and window.end < int(now - options.delay)

    async def _open_window(self, options: WindowOptions, now: float) -> None:
        """Chooses the time window of the next poll, and saves it before its first request.

        So the window is the same after a failure or a crash.
        """
        progress = self._poller.progress
        zone = ZoneInfo(self._context.time_zone)
        saved = progress.window or first_window(progress.window_start or options.start, options, zone, now)
        if saved.end is not None:
            return
        window = after_clock_change(saved, options, now)
        if window != saved:
            self._context.logger("http").warning(
                "%s: the clock was set back; polling again from %s", self._context.name, as_time(window.start)
            )
        if self._is_first_window:
            window = replace(window, before_run=window.start)
        await self._poller.save(replace(progress, url="", window=opened(window, options, now)))
        self._is_first_window = False
        self._poller.is_window_unread = True
