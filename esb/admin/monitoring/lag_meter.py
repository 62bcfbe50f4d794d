"""Asks the brokers of sources how many messages wait, and measures how fast that number shrinks."""

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct

from esb.admin.monitoring.backlog_trend import shrinkage_per_s
from esb.auth.auths import with_login_guard
from esb.clock import Clock
from esb.config.specs.components import SourceSpec
from esb.engine.ingress.source_runner import SourceState
from esb.engine.running_config import RunningConfig
from esb.engine.tasks import Tasks
from esb.errors import describe
from esb.plugin.sources import Lag

INTERVAL_S: Final = 10.0
"""Seconds between two questions to one broker, at least."""
TIMEOUT_S: Final = 20.0
STALE_S: Final = 90.0
"""Seconds after which the last answer no longer counts."""
MAX_SAMPLES: Final = 7
"""A minute of answers."""


class LagReading(Struct, frozen=True):
    """The last answer of a broker. Without a `lag`, `error` has the reason, or is empty when this process has not
    asked. `catch_up_s` is None while the lag does not shrink."""

    lag: Lag | None = None
    catch_up_s: float | None = None
    error: str = ""


class _Meter(Struct):
    """The measurements of one source's lag, which is the number of messages waiting at its broker. They start anew when
    the options of the source change.
    """

    spec: SourceSpec
    asked_at: float
    samples: deque[tuple[float, int]]
    reading: LagReading = LagReading()
    task: asyncio.Task[None] | None = None


@dataclass(eq=False, repr=False)
class SourceLags:
    """Asks the brokers of sources for their lag, as a job of the maintenance.

    Of the workers of a machine only the first asks. It asks for paused and closed sources too, but not for those of a
    route that is off or of a paused connection.
    """

    _running: RunningConfig
    _sources: Sequence[SourceState]
    _clock: Clock
    _tasks: Tasks
    _worker: int
    _meters: dict[str, _Meter] = field(default_factory=dict, init=False)

    async def ask_due(self) -> None:
        """Starts a lag query for each source whose interval is over. It does not wait: a silent broker must not hold up
        the maintenance.
        """
        now = self._clock.now()
        meters = {}
        for state in filter(self._is_asked_here, self._sources):
            meter = self._meters.get(state.name)
            if meter is None or meter.spec.options != state.spec.options:
                meter = _Meter(state.spec, now - INTERVAL_S, deque(maxlen=MAX_SAMPLES))
            meters[state.name] = meter
            if now - meter.asked_at >= INTERVAL_S and (meter.task is None or meter.task.done()):
                meter.asked_at = now
                meter.task = self._tasks.start(self._ask(state, meter), name=f"lag of {state.name}")
        self._meters = meters

    def reading(self, source: str) -> LagReading:
        """Returns the last measured lag of a source, or an error if its broker has been silent for too long."""
        if (meter := self._meters.get(source)) is None:
            return LagReading()
        is_stale = self._clock.now() - meter.asked_at > STALE_S
        return LagReading(error=f"no answer for more than {STALE_S:.0f} s") if is_stale else meter.reading

    def _is_asked_here(self, state: SourceState) -> bool:
        is_pinned_to_worker = "/" in (state.spec.node or "")
        route = self._running.config.routes.get(state.route.name)
        is_wanted = state.spec.has_lag and route is not None and route.off is None
        return is_wanted and state.connection_pause is None and (self._worker == 1 or is_pinned_to_worker)

    async def _ask(self, state: SourceState, meter: _Meter) -> None:
        services = self._running.services
        ask = state.spec.component.lag
        assert ask is not None
        if state.login is not None and state.login.is_held:
            meter.reading = LagReading(error="not asked, because its login is refused")
            return
        try:
            context = services.context(state.spec, state.name)
            if state.login is not None:
                context = with_login_guard(context, state.login.guard)
            async with asyncio.timeout(TIMEOUT_S):
                lag = _checked(await ask(state.spec.options, context))
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            reason = f"no answer within {TIMEOUT_S:.0f} s" if isinstance(error, TimeoutError) else describe(error)
            meter.reading = LagReading(error=reason if services.mask is None else services.mask.text(reason))
            return
        now = self._clock.now()
        is_closed = state.pause_reason is not None or bool(state.closed_reason)
        if is_closed:
            meter.samples.clear()
        rate = shrinkage_per_s(meter.samples, now, lag.messages)
        meter.samples.append((now, lag.messages))
        meter.reading = LagReading(lag, lag.messages / rate if rate else None if lag.messages else 0.0)


def _checked(lag: object) -> Lag:
    """Returns the lag that a plugin has reported.

    Raises TypeError for a value that status and metrics could not show.
    """
    if not isinstance(lag, Lag):
        raise TypeError(f"its lag is a {type(lag).__name__}, not a Lag")
    if not all(type(n) is int and n >= 0 for n in (lag.messages, *lag.partitions.values())):
        raise TypeError("its lag is no number of messages")
    return lag
