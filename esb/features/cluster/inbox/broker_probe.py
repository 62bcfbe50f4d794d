"""Tests whether the broker is reachable, so that the node which owns a route knows whether its callers should wait for
older messages queued there.

The node's own connection cannot tell. After a freeze or a cut it is lost for seconds, although the broker answers.
"""

import asyncio
from time import monotonic
from typing import Final

from esb.engine.tasks import Tasks
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker

LOGIN_WAIT_S = 2.0
"""Seconds for which callers wait for a login."""
NEXT_LOGIN_WAIT_S = 0.3
"""The same for the later logins of an outage, so that a silent network delays few callers."""
FAILURE_LIFETIME_S = 0.1
"""Seconds for which callers share a failed login."""
SUCCESS_LIFETIME_S: Final = 1.0
RECOVERY_S = 8.0
"""Seconds after which a broker that takes logins but does not serve the inbox counts as away, as without a quorum."""


class BrokerProbe:
    """Finds out by trial logins whether the broker is reachable. It serves one outage, and tries only while callers
    wait.
    """

    def __init__(self, broker: RabbitMQBroker, tasks: Tasks) -> None:
        self._broker = broker
        self._tasks = tasks
        self._old_connection = broker.permanent_locks.connection_count
        self._login: asyncio.Task[None] | None = None
        self._wait_until = 0.0
        self._valid_until = 0.0
        self._reached_since: float | None = None

    async def is_worth_waiting(self) -> bool:
        """Whether the broker takes logins, and has not yet had the time to serve this node again."""
        is_new = self._broker.permanent_locks.connection_count != self._old_connection
        if self._broker.is_connecting or (self._broker.connected and is_new):
            self._reached_since = self._reached_since or monotonic()
        elif monotonic() >= self._valid_until:
            await self._wait_for_login()
        return self._reached_since is not None and monotonic() < self._reached_since + RECOVERY_S

    async def _wait_for_login(self) -> None:
        if self._login is None or self._login.done():
            self._wait_until = monotonic() + (LOGIN_WAIT_S if self._login is None else NEXT_LOGIN_WAIT_S)
            self._login = self._tasks.start(self._log_in(), "probe of the broker")
        await asyncio.wait([self._login], timeout=max(0.0, self._wait_until - monotonic()))

    async def _log_in(self) -> None:
        if await self._broker.takes_login():
            self._reached_since = self._reached_since or monotonic()
            self._valid_until = monotonic() + SUCCESS_LIFETIME_S
        else:
            self._reached_since = None
            self._valid_until = monotonic() + FAILURE_LIFETIME_S
