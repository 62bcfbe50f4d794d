"""Plans the requests of a RemoteStep, which are all sent at once, and caches their replies."""

from collections.abc import Callable, Collection, Mapping, Sequence
from hashlib import sha256

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.planner import Planner
from esb.engine.routing.purpose import call_as_repeat
from esb.engine.routing.requests import (
    plan_route_request,
)
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.staged.present_reads import find_lifetime_s, give_up, limit_request
from esb.engine.staged.repeated_requests import decide_repeat, request_label
from esb.engine.staged.request_protocol import ReplySource, UnknownReplies, request_fingerprint
from esb.engine.staged.resume import Resumed
from esb.engine.store.outbox.facts import request_numbers
from esb.engine.store.records import NewDelivery, NewMessage
from esb.engine.store.staged.resumed_calls import ResumedCall
from esb.engine.store.staged.stages import StageProgress
from esb.engine.store.staged.step_requests import RequestState, RequestTurn
from esb.message.caches import SizedCache
from esb.plugin.remote_steps import Answer, Question, requested_route

MAX_CACHED_REPLIES = 10_000
"""The number of replies that are cached for other messages."""
MAX_CACHED_REPLY_BYTES = 65_536
MAX_REPLY_CACHE_BYTES = 64_000_000
"""Room for the full number of replies of 5 kB each."""


class _CachedReply(Struct, frozen=True):
    """A reply in the cache, with its target and the time at which it was added."""

    since: float
    answer: Answer
    target: str


class ReplyCache:
    """A cache of replies, which are reused when other messages make the same request. It is in memory, so it is empty
    after a restart.
    """

    def __init__(self) -> None:
        self._replies: SizedCache[str, _CachedReply] = SizedCache(
            max_entries=MAX_CACHED_REPLIES, max_bytes=MAX_REPLY_CACHE_BYTES
        )
        self._longest_reuse_s = 0.0

    def get(self, key: str, reuse_seconds: Callable[[Answer], float], now: float) -> Answer | None:
        """The cached reply to a request; None when there is none, or it is too old for the step that asks."""
        cached = self._replies.get(key)
        if cached is None:
            return None
        reuse_s = reuse_seconds(cached.answer)
        self._longest_reuse_s = max(self._longest_reuse_s, reuse_s)
        return cached.answer if cached.since <= now < cached.since + reuse_s else None

    def put(self, key: str, target: str, answer: Answer, now: float, reuse_s: float) -> None:
        """Caches a reply, unless it is too large. Steps share replies, so only those that are too old for every step
        are removed."""
        self._longest_reuse_s = max(self._longest_reuse_s, reuse_s)
        self._replies.discard_oldest_while(lambda cached: cached.since + self._longest_reuse_s <= now)
        if len(answer.body) <= MAX_CACHED_REPLY_BYTES:
            self._replies.put(key, _CachedReply(now, answer, target))

    def forget(self, targets: Collection[str]) -> None:
        """Removes the replies of these targets and of all routes, which may reply differently under a new
        configuration."""
        self._replies.discard_where(lambda item: item.target in targets or requested_route(item.target) is not None)


class NewRequest(Struct, frozen=True):
    """A planned request that is not sent yet, with its fingerprint.

    `made` are messages for the same commit: the one that enters a called route, and copies. `call` is an earlier call
    of that route, which is resumed instead of the entering message.
    """

    delivery: NewDelivery
    fingerprint: bytes
    made: Sequence[NewMessage] = ()
    call: ResumedCall | None = None


class ParallelRequests:
    """Plans the requests of a step that sends all of them at once (a RemoteStep), and applies their replies.

    It implements `StepRequests`. `can_expire` is false after a jump of the clock, until an operator agrees.
    """

    def __init__(self, can_expire: Callable[[], bool] = lambda: True) -> None:
        self.cache = ReplyCache()
        self._can_expire = can_expire

    def plan_turn(self, waiting: Resumed, state: RequestState, now: float) -> RequestTurn | None:
        """Plans the requests that are not sent yet, or continues the message when the step has enough replies."""
        planner = waiting.planner
        row = waiting.row
        stop = waiting.stop
        step = waiting.step.step
        has_asked = state.answers or state.waiting or state.failed
        requests = call_as_repeat(waiting.call, step.asks) if has_asked else waiting.call(step.asks)
        if requests is None:
            return RequestTurn(waiting.go_on().progress)
        if state.expired and _lacks_present_value(waiting, requests, state):
            return None if state.waiting else give_up(waiting, state.expired[0])
        new_replies, new_requests = self._plan_requests(waiting, requests, state, now)
        replies = {**state.answers, **new_replies}
        missing = len({request.target for request in requests} - replies.keys())
        if state.outdated:
            return None if missing else _hold_outdated(waiting, state, new_replies)
        plan = waiting.attempt(lambda: waiting.go_on(replies) if step.enough(replies, missing) else None, replies)
        if plan is not None:
            return RequestTurn(plan.progress, new_replies)
        if not new_requests:
            return None
        progress = StageProgress(
            message=row,
            made=[made for new in new_requests.values() for made in new.made],
            deliveries=[new.delivery for new in new_requests.values()],
            stage=row.stage,
        )
        fingerprints = {name: new.fingerprint for name, new in new_requests.items()}
        labels = {name: request_label(planner.route.steps, stop, name) for name in new_requests}
        calls = {new.made[0].uid: new.call for new in new_requests.values() if new.call is not None}
        return RequestTurn(progress, new_replies, fingerprints, labels, calls=calls)

    def _plan_requests(
        self, waiting: Resumed, requests: Sequence[Question], state: RequestState, now: float
    ) -> tuple[dict[str, Answer], dict[str, NewRequest]]:
        """Decides for each request without a stored reply whether it has a result already or must be sent. Returns the
        results (failed, timed out, cached or from an earlier run) and the new requests, both by target.
        """
        planner = waiting.planner
        stop = waiting.stop
        replies: dict[str, Answer] = {}
        new: dict[str, NewRequest] = {}
        can_time_out = self._can_expire() and find_lifetime_s(waiting) is None  # a tick awaits a slow reply
        for request in requests:
            name = request.target
            deadline = state.waiting.get(name)
            reply = state.answers.get(name)
            if reply is not None:
                self._cache_reply(waiting, request, reply, now)
            elif name in state.failed:
                replies[name] = replace(state.failed[name], about=state.marks.get(name, b""))
            elif deadline is not None and deadline <= now and can_time_out:
                replies[name] = Answer(reason="no answer in time", about=state.marks.get(name, b""), unsure=True)
            elif name not in state.waiting:
                number = state.numbers.get(name, request_numbers(stop).start)
                planned = waiting.request(request, number, reply_deadline(planner, stop, name, now))
                fingerprint = request_fingerprint(request, planned.delivery)
                label = request_label(planner.route.steps, stop, name)
                repeat = decide_repeat(waiting, planned.delivery, fingerprint, label, waiting.release.unmatched)
                key = _cache_key(waiting, request, planned.delivery, fingerprint)
                known = repeat.answer or self._find_cached(waiting, key, now)
                if known is not None:
                    replies[name] = known
                elif (route := requested_route(name)) is None:
                    new[name] = NewRequest(limit_request(waiting, repeat.delivery, now), fingerprint, planned.copies)
                else:
                    entering = plan_route_request(planner, route, request.message, planned.delivery.nr)
                    new[name] = NewRequest(repeat.delivery, fingerprint, [entering], repeat.call)
        return replies, new

    def _find_cached(self, waiting: Resumed, key: str, now: float) -> Answer | None:
        """Returns the cached reply to a request, if there is one. A cached rejection is not used, because a doubtful
        "not found" must neither hold another message nor undo a repair.
        """
        cached = self.cache.get(key, waiting.step.step.reuse_seconds, now)
        return None if cached is not None and cached.rejected else cached

    def _cache_reply(self, waiting: Resumed, request: Question, reply: Answer, now: float) -> None:
        """Caches a reply if the step allows its reuse. The request is planned again to compute the key, because the
        steps of its target may have set headers.
        """
        reuse_s = waiting.step.step.reuse_seconds(reply)
        if reuse_s > 0:
            planned = call_as_repeat(waiting.request, request, request_numbers(waiting.stop).start, None)
            key = _cache_key(waiting, request, planned.delivery, reply.about)
            self.cache.put(key, request.target, reply, now, reuse_s)

    def replay(self, waiting: Resumed, reply_to: ReplySource) -> dict[str, Answer] | UnknownReplies | None:
        """Collects the replies to the step's requests from `reply_to`, without sending anything. Returns
        `UnknownReplies` if they are not enough for the step, and None if the message skips the step.
        """
        stop = waiting.stop
        step = waiting.step.step
        requests = waiting.call(step.asks)
        if requests is None:
            return None
        replies: dict[str, Answer] = {}
        for request in requests:
            reply = reply_to(request, waiting.request(request, request_numbers(stop).start, None))
            if reply is not None:
                replies[request.target] = reply
        unknown = tuple(request.target for request in requests if request.target not in replies)
        return UnknownReplies(unknown) if unknown and not step.enough(replies, len(unknown)) else replies


def _lacks_present_value(waiting: Resumed, requests: Sequence[Question], state: RequestState) -> bool:
    """Whether the message is a tick that reads a present value, and its step needs more replies than it has."""
    if find_lifetime_s(waiting) is None:
        return False
    missing = len({request.target for request in requests} - state.answers.keys())
    return not waiting.step.step.enough(state.answers, missing)


def _hold_outdated(waiting: Resumed, state: RequestState, new_replies: Mapping[str, Answer]) -> RequestTurn:
    """Quarantines a message whose write was not sent because it is outdated. The step must not decide, because its
    `miss` would hide that nothing was written.
    """
    target = state.outdated[0]
    error = PlanEnded("quarantined", f"{target}: {state.failed[target].reason}")
    return RequestTurn(waiting.end(error, state.answers).progress, new_replies)


def _cache_key(waiting: Resumed, request: Question, delivery: NewDelivery, fingerprint: bytes) -> str:
    """Returns the key of a request in the reply cache. It covers everything that can choose the response, such as a
    tenant's header.
    """
    headers = request.message.headers if delivery.headers is None else delivery.headers
    inputs = waiting.planner.route.inputs_by_callee.get(request.target)
    values = sorted(headers.items()) if inputs is None else inputs.select(headers, request.message.source)
    return sha256(fingerprint + ascii(values).encode()).hexdigest() if values else fingerprint.hex()


def reply_deadline(planner: Planner, stop: int, name: str, now: float) -> float | None:
    """The deadline of a request that is sent now, from the timeouts of the step and of a called route. None means no
    deadline."""
    step = planner.route.steps[stop]
    limits = [step.step.timeout, None if requested_route(name) is None else step.request_targets[name].expires]
    return min((now + limit for limit in limits if limit is not None), default=None)
