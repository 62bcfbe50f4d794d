"""Prometheus metrics. Counters are updated as the bus works; gauges are read from the status on each scrape."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from esb.admin.alerts.gauges import Details, alarm_gauges
from esb.admin.monitoring.exposition import Counted, write_metrics
from esb.admin.monitoring.metric_series import Count, Durations, Series
from esb.admin.monitoring.status_gauges import status_gauges
from esb.redaction import printable


class FailedLogins:
    """The counter of the process that serves `[bus] admin`: a bus, or the supervisor of its workers."""

    def __init__(self) -> None:
        series = Series(Count)
        self.add = series[()].add
        self.metric = Counted("counter", "esb_failed_logins", "Refused keys and passwords at the admin address", series)


class Metrics:
    """Implements the counters that the bus updates."""

    def __init__(self) -> None:
        self._duplicates = Series(Count, "route")
        self._refused = Series(Count, "route", "code")
        self._failed = Series(Count, "route", "target", "class")
        self._retries = Series(Count, "route", "target")
        self._ended = Series(Count, "route", "target", "state")
        self._accepting = Series(Durations, "route")
        self._delivering = Series(Durations, "route", "target")
        self._waiting = Series(Durations, "route", "target")
        self._stalls = Series(Durations, "what")
        self.failed_logins = FailedLogins()
        self.counted = (
            Counted("counter", "esb_duplicates", "Duplicates recognised by key or source message id", self._duplicates),
            Counted("counter", "esb_refused", "Messages refused, by code", self._refused),
            Counted("counter", "esb_failed", "Failed attempts, by class", self._failed),
            Counted("counter", "esb_retries", "Attempts after the first", self._retries),
            Counted("counter", "esb_ended", "Deliveries that became dead letters or were parked", self._ended),
            Counted("histogram", "esb_accept_seconds", "From a message to its commit", self._accepting),
            Counted("counter", "esb_accepted", "Messages accepted", self._accepting),
            Counted("histogram", "esb_deliver_seconds", "One attempt that succeeded", self._delivering),
            Counted("counter", "esb_delivered", "Deliveries accepted by their target", self._delivering),
            Counted("histogram", "esb_waited_seconds", "From acceptance to delivery", self._waiting),
            Counted("summary", "esb_loop_stall_seconds", "Code that blocked the event loop", self._stalls),
            self.failed_logins.metric,
        )

    def accepted(self, route: str, seconds: float, /) -> None:
        self._accepting[route,].add(seconds)

    def duplicate(self, route: str, /) -> None:
        self._duplicates[route,].add()

    def refused(self, route: str, code: str, /) -> None:
        self._refused[route, code].add()

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        self._delivering[route, target].add(seconds)
        self._waiting[route, target].add(waited)

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        self._delivering[route, target].add_repeated(seconds, len(waited))
        self._waiting[route, target].add_all(waited)

    def failed(self, route: str, target: str, kind: str, /) -> None:
        self._failed[route, target, kind].add()
        self._retries[route, target].add()

    def ended(self, route: str, target: str, state: str, /) -> None:
        self._ended[route, target, state].add()

    def stalled(self, name: str, seconds: float, /) -> None:
        self._stalls[printable(name),].add(seconds)

    def render(self, status: Mapping[str, Any], details: Details = Details()) -> bytes:
        """The counters and the gauges of a status, in the text format."""
        return write_metrics([*self.counted, *status_gauges(status), *alarm_gauges(status, details)])
