"""The `accept` of a source that has limits, versions or logins: it comes before the `Acceptor`, so that a message
is counted once, by the worker that has received it. Other sources have no gate."""

import hashlib
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time, tzinfo
from email.utils import format_datetime
from functools import lru_cache, partial
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.engine.bus import Bus
from esb.engine.ingress.committer import refuse_rest
from esb.engine.ingress.ingress_context import ClosableAccept, IngressContext
from esb.engine.ingress.source_runner import SourceState
from esb.errors import Busy, Closing, Conflict, EsbError, Invalid, MessageError, OverLimit, Problem, Refusal
from esb.features.caller_limits.counts import CallerCounts, CountCall
from esb.features.caller_limits.limits import CallerLimits, allowance_of, caller_key
from esb.features.caller_limits.slots import CallerSlots, SlotGrant
from esb.plugin.sources import Accepted, Incoming, Version

MAX_WAIT_S: Final = 2.0
"""Time for which a batch waits for tokens. Then its source gets the results, so that it can acknowledge."""
MIN_SLEEP_S = 0.01
"""A waiting source commits the messages of this time together."""
MAX_SLEEP_S = 1.0
"""A waiting source notices a stop within this time."""
MAX_RETRY_AFTER_S: Final = 30.0
"""The longest pause that a batch is asked for: its source must see to its connection."""

Results = Sequence[Accepted | Exception]


def guard(
    bus: Bus, zone: tzinfo, accept: ClosableAccept, state: SourceState, context: IngressContext
) -> ClosableAccept:
    """Wraps a source's `accept` in a `Gate` if the source has limits, versions or logins.

    Raises OSError when the counts of its limits cannot be kept.
    """
    route = bus.config.routes.get(state.route.name, state.route)
    spec = state.spec
    name = state.name
    workers = bus.cluster.workers
    limits = None
    if spec.limit is not None or spec.quota is not None:
        path = workers.folder / "limits" / hashlib.sha256(name.encode()).hexdigest()[:32]
        slots = CallerSlots(path, allowance_of(spec), workers.own_folder is not None)
        limits = CallerLimits(name, spec, slots, bus.clock, zone)
    has_logins = spec.auth is not None and spec.option("listener") is not None
    if not (limits or has_logins or spec.version or spec.successor or route.checks_versions):
        return accept
    return Gate(route, spec, accept, limits, partial(bus.parts[CallerCounts].count, name), context)


@lru_cache(256)
def ending_headers(*versions: Version | None) -> Mapping[str, str]:
    """`Deprecation` (RFC 9745) and `Sunset` (RFC 8594) with the earliest days of these versions."""
    headers = {}
    if deprecated := [item.deprecated for item in versions if item and item.deprecated]:
        headers["Deprecation"] = f"@{int(datetime.combine(min(deprecated), time.min, UTC).timestamp())}"
    if sunsets := [item.sunset for item in versions if item and item.sunset]:
        headers["Sunset"] = format_datetime(datetime.combine(min(sunsets), time(23, 59, 59), UTC), usegmt=True)
    return headers


def _end_of(day: date | None) -> float:
    return math.inf if day is None else datetime.combine(day, time.min, UTC).timestamp() + 86_400


class Gate:
    """Applies a source's limit, quota and sunset to each message before it is accepted, and counts the calls.

    A sender that waits on a connection is refused when it is over its limit. A source that fetches its messages is
    slowed down. Only messages that are stored for the first time count against the quota.
    """

    def __init__(
        self,
        route: RouteSpec,
        spec: SourceSpec,
        acceptor: ClosableAccept,
        limits: CallerLimits | None,
        count_call: CountCall,
        context: IngressContext,
    ) -> None:
        self._route = route.name
        self._has_keys = route.once is not None
        self._spec = spec
        self._acceptor = acceptor
        self._limits = limits
        self._count_call = count_call
        self._context = context
        self._version = spec.version
        self._ends_at = _end_of(spec.sunset)
        self._max_wait_s = math.inf if "waits" in spec.traits else MAX_WAIT_S
        self._is_closed = False

    def close(self) -> None:
        """Refuses all further messages, and ends the waits."""
        self._is_closed = True
        self._acceptor.close()

    async def __call__(self, message: Incoming, /) -> Accepted:
        """Like `Acceptor`. Also raises OverLimit, and Invalid after the sunset."""
        limits = self._limits
        caller = ""
        grant = accepted = None
        try:
            if self._context.clock.now() >= self._ends_at:
                self._context.counters.refused(self._route, "M632")
                raise Invalid(self._ended.message, code="M632", status=410)
            if limits is not None and not message.urgent:
                caller = caller_key(message)
                grant = await limits.take(caller, 1)
                if not grant.count and not (self._spec.component.answers or "peer" in message.about):
                    grant = await self._wait(limits, caller, 1, self._context.clock.now() + self._max_wait_s)
                if not grant.count:
                    accepted = await self._answer_repeat(limits, caller, grant, message)
                    return accepted
            accepted = await self._acceptor(message)
        except EsbError:
            grant = await self._release_quota(caller, grant)
            raise
        else:
            if accepted.duplicate:
                grant = await self._release_quota(caller, grant)
            return accepted
        finally:
            self._report(message, accepted, grant)

    async def _answer_repeat(self, limits: CallerLimits, caller: str, grant: SlotGrant, message: Incoming) -> Accepted:
        """The first response to a message that was accepted before the quota was used up: its sender may have lost that
        response. Raises OverLimit for any other message, and Conflict for a known key with another body."""
        has_token = self._spec.limit is None or grant.tokens >= 1
        if grant.quota or not (self._spec.quota and has_token and (message.once is not None or self._has_keys)):
            raise self._refuse(limits, caller, grant)
        await limits.give_back(caller, grant, -1, 0)  # takes a token without the quota
        try:
            return await self._acceptor(replace(message, only_repeat=True))
        except Conflict:
            raise
        except Busy, MessageError:  # the acceptor has counted the refusal
            await limits.give_back(caller, grant, 1, 0)
            raise limits.refusal(caller, grant) from None

    @property
    def _ended(self) -> Problem:
        return Problem("M632", f"this version ended on {self._spec.sunset}")

    async def _release_quota(self, caller: str, grant: SlotGrant | None) -> SlotGrant | None:
        if self._limits is None or grant is None or not grant.count or self._spec.quota is None:
            return grant
        await self._limits.give_back(caller, grant, 0, 1)
        return replace(grant, quota=grant.quota + 1)

    def _report(self, message: Incoming, accepted: Accepted | None, grant: SlotGrant | None) -> None:
        """Counts the call, and gives its source the headers for the sender."""
        version = None if accepted is None else accepted.version
        self._count_call(message.caller, "" if version is None else version.name, accepted is not None)
        if message.on_headers is None:
            return
        if self._limits is not None and grant is not None:
            message.on_headers(self._limits.headers(grant))
        if version is not None or self._version is not None:
            message.on_headers(ending_headers(self._version, version))
        if self._spec.successor:
            message.on_headers({"Link": f'<{self._spec.successor}>; rel="successor-version"'})

    def _refuse(self, limits: CallerLimits, caller: str, grant: SlotGrant) -> OverLimit:
        error = limits.refusal(caller, grant)
        self._context.counters.refused(self._route, error.code)
        return error

    async def _wait(self, limits: CallerLimits, caller: str, count: int, until: float) -> SlotGrant:
        """Waits until some of `count` messages may pass, but not beyond `until`. Raises Closing, and Busy."""
        clock = self._context.clock
        while not (grant := await limits.take(caller, count)).count:
            seconds = max(MIN_SLEEP_S, limits.refusal(caller, grant).retry_after)
            if clock.now() + seconds > until:
                break
            if self._is_closed or self._context.store.is_draining:
                raise Closing("the source is stopping")
            await clock.sleep(min(seconds, MAX_SLEEP_S))
        return grant

    # Batches

    async def many(self, messages: Sequence[Incoming], /) -> Results:
        """Like `Acceptor.many`, in as many commits as the limit needs. No message passes one that must wait."""
        results: list[Accepted | Exception] = []
        if self._context.clock.now() >= self._ends_at:
            messages = [replace(item, problem=self._ended) for item in messages]
        if self._limits is None or any(item.urgent for item in messages):
            return self._report_all(messages, await self._acceptor.many(messages))
        until = self._context.clock.now() + self._max_wait_s
        for caller, run in groupby(messages, caller_key):
            if error := await self._accept_run(self._limits, caller, list(run), until, results):
                return refuse_rest([*results, error], len(messages)) if len(results) < len(messages) else results
        return results

    async def _accept_run(
        self,
        limits: CallerLimits,
        caller: str,
        messages: Sequence[Incoming],
        until: float,
        results: list[Accepted | Exception],
    ) -> Exception | None:
        """Accepts consecutive messages of one caller as fast as its limit allows, and appends to `results`. Returns the
        error for all later messages, if they must wait.
        """
        while messages:
            try:
                grant = await self._wait(limits, caller, len(messages), until)
            except Refusal as error:
                return error
            if not grant.count:
                refusal = self._refuse(limits, caller, grant)
                refusal.retry_after = min(refusal.retry_after, MAX_RETRY_AFTER_S)
                return refusal
            part, messages = messages[: grant.count], messages[grant.count :]
            found = await self._settle(limits, caller, grant, part, self._acceptor.many(part))
            results += found
            for item in found:
                if isinstance(item, Exception) and not isinstance(item, MessageError):
                    return item
        return None

    async def many_after(self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /) -> Results:
        """Accepts a batch within the limits, and commits it only when `earlier` has returned, like
        `Acceptor.many_after`. A batch that the rate limit admits whole is planned while the one before is written.
        """
        limits = self._limits
        callers = set(map(caller_key, messages))
        if limits is None and self._version is None:
            return self._report_all(messages, await self._acceptor.many_after(messages, earlier))
        if limits is not None and self._version is None and len(callers) == 1:
            caller = callers.pop()
            try:
                grant = await limits.take(caller, len(messages))
            except Refusal as error:
                await earlier()
                return [error] * len(messages)
            if grant.count == len(messages):
                return await self._settle(limits, caller, grant, messages, self._acceptor.many_after(messages, earlier))
            await limits.give_back(caller, grant, grant.count, grant.count)
        await earlier()
        return await self.many(messages)

    async def _settle(
        self,
        limits: CallerLimits,
        caller: str,
        grant: SlotGrant,
        messages: Sequence[Incoming],
        pending: Awaitable[Results],
    ) -> Results:
        """Awaits the results of a batch, and refunds the rate tokens and the quota of the messages that were not stored
        now.

        A source that offers its whole page again would otherwise spend each grant on the same duplicates.
        """
        try:
            results = await pending
        except Exception:
            await limits.give_back(caller, grant, grant.count, grant.count)
            raise
        if unused := sum(isinstance(item, Exception) or item.duplicate for item in results):
            rejected = sum(isinstance(item, MessageError) for item in results)
            await limits.give_back(caller, grant, unused - rejected, unused)
        return self._report_all(messages, results)

    def _report_all(self, messages: Sequence[Incoming], results: Results) -> Results:
        for message, result in zip(messages, results, strict=True):
            if isinstance(result, Accepted | MessageError):
                self._report(message, result if isinstance(result, Accepted) else None, None)
        return results
