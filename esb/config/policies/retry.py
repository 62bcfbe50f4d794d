"""Decides what happens after a failed attempt, from the policy, the failure and the delivery's history. Pure."""

import hashlib
from typing import Literal

from msgspec import Struct

from esb.errors import (
    BodyDamaged,
    DeliveryError,
    MaybeSent,
    Rejected,
    SharedOutage,
    StoreError,
    Throttled,
    Unauthorized,
    Unavailable,
)
from esb.plugin.option_types import Duration, Percent
from esb.plugin.renames import describe_fault

ErrorClass = Literal["transient", "throttled", "auth", "permanent", "unknown", "fault"]

DEFAULT_MAX_AGE = Duration(7 * 86400)


class TransientPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """The policy for temporary errors. The first limit that is reached makes the delivery a dead letter. Times in
    seconds."""

    attempts: int | Literal["forever"] = "forever"
    first: Duration = Duration(2)
    factor: float = 2.0
    cap: Duration = Duration(300)
    jitter: Percent = Percent(0.2)
    max_age: Duration = DEFAULT_MAX_AGE


MIN_WAIT_S = 1.0
"""The shortest wait, in seconds, after a target asked for a retry "at once"; a shorter `first` of the policy wins."""


class ThrottledPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """The target asks for a pause. `obey` names the header with the time to wait, `cap` limits that time."""

    obey: Literal["Retry-After"] = "Retry-After"
    cap: Duration = Duration(600)
    max_age: Duration = DEFAULT_MAX_AGE


class AuthPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """A refused login pauses the target. One message is tried every `probe`; a success resumes the target."""

    pause: Literal["target", "never"] = "target"
    probe: Duration = Duration(300)


class PermanentPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """A rejected message becomes a dead letter. After `pause_after` rejections the fault is probably in the route: the
    target pauses, and the other messages wait."""

    attempts: int = 1
    pause_after: str = "20 in a row"

    @property
    def in_a_row(self) -> int | None:
        """The count in `pause_after`; None for "never"."""
        return None if self.pause_after == "never" else int(self.pause_after.split()[0])


class UnknownPolicy(Struct, frozen=True, rename={"as_": "as"}, forbid_unknown_fields=True):
    """The message was sent, but no response came: the target may have it."""

    as_: Literal["transient", "park"] = "transient"


class FaultPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """The retry policy for an unexpected exception in a plugin."""

    attempts: int = 3
    then: Literal["park", "dead"] = "park"


class RetryPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """`[retry.NAME]`: one line for each error class. The defaults are the built-in policy "patient"."""

    transient: TransientPolicy = TransientPolicy()
    throttled: ThrottledPolicy = ThrottledPolicy()
    auth: AuthPolicy = AuthPolicy()
    permanent: PermanentPolicy = PermanentPolicy()
    unknown: UnknownPolicy = UnknownPolicy()
    fault: FaultPolicy = FaultPolicy()


class Failure(Struct, frozen=True):
    """The error of an attempt and its class. `after` is the wait that the target asked for, in seconds.
    `is_answered`: the outcome is unknown, although the target has reported a success.
    `outage_s`: the seconds for which something that all deliveries need stays unavailable."""

    kind: ErrorClass
    code: str
    text: str
    after: float | None = None
    is_answered: bool = False
    is_about_caller: bool = False
    is_about_values: bool = False
    is_about_login: bool = False
    summary: str = ""
    """Describes the failure for the log and the status. Unlike `text`, it has no words of the target."""
    outage_s: float | None = None


class DeliveryHistory(Struct, frozen=True):
    """The attempts and the age of a delivery, by which a retry is decided.

    `attempts` includes the failed one. `age` is in seconds since acceptance, without pauses.
    """

    id: str
    attempts: int
    age: float


class RetryAt(Struct, frozen=True):
    """Retry at the time `at`, in seconds since the epoch."""

    at: float


class Dead(Struct, frozen=True):
    """The decision to make a delivery a dead letter: there is no further attempt without an operator."""

    reason: str


class Park(Struct, frozen=True):
    """Park the delivery until an operator decides."""

    reason: str


class PauseTarget(Struct, frozen=True):
    """Pause the whole target and try one delivery every `probe` seconds."""

    at: float
    probe: float


Disposition = RetryAt | Dead | Park | PauseTarget


def classify(error: BaseException) -> Failure:
    """The error class of a target's exception. Any exception that esb does not know is a fault of the plugin."""
    match error:
        case MaybeSent():
            return Failure("unknown", error.code, str(error), is_answered=error.is_answered)
        case Throttled():
            return Failure("throttled", error.code, str(error), error.after, is_about_caller=error.is_about_caller)
        case Unauthorized():
            return Failure("auth", error.code, str(error), is_about_login=error.is_about_login)
        case Rejected():
            return Failure(
                "permanent",
                error.code,
                str(error),
                is_about_caller=error.is_about_caller,
                is_about_values=error.is_about_values,
            )
        case BodyDamaged():
            return Failure("permanent", error.code, str(error))
        case SharedOutage():
            return Failure("transient", error.code, str(error), outage_s=error.seconds)
        case Unavailable() | DeliveryError():
            return Failure("transient", error.code, str(error))
        case StoreError():  # our own disk, not the plugin
            return Failure("transient", error.code, str(error))
        case _:
            return Failure("fault", "D490", describe_fault(error))


def decide(policy: RetryPolicy, failure: Failure, history: DeliveryHistory, now: float) -> Disposition:
    """Decides what happens to a delivery after a failed attempt. The jitter is derived from its id and attempt."""
    match failure.kind:
        case "transient":
            return _retry_or_give_up(policy.transient, failure, history, now)
        case "unknown":
            if failure.is_answered or policy.unknown.as_ == "park":
                return Park(f"outcome unknown: {failure.text}")
            return _retry_or_give_up(policy.transient, failure, history, now)
        case "throttled":
            if history.age > policy.throttled.max_age:
                return Dead(f"throttled for longer than {policy.throttled.max_age}")
            return RetryAt(now + throttled_wait(policy, failure, history))
        case "auth":
            if policy.auth.pause == "never":
                return _retry_or_give_up(policy.transient, failure, history, now)
            # The delay applies until the target is paused: a refused login is not repeated at full speed.
            return PauseTarget(now + _backoff(policy.transient, history), policy.auth.probe)
        case "permanent":
            if history.attempts < policy.permanent.attempts:
                return RetryAt(now + _backoff(policy.transient, history))
            return Dead(failure.text)
        case "fault":
            if history.attempts < policy.fault.attempts:
                return RetryAt(now + _backoff(policy.transient, history))
            return Park(failure.text) if policy.fault.then == "park" else Dead(failure.text)


def throttled_wait(policy: RetryPolicy, failure: Failure, history: DeliveryHistory) -> float:
    """The seconds of the pause that a target has asked for, within the policy's limits. Without a time it grows."""
    shortest = min(float(policy.transient.first), MIN_WAIT_S)
    wait = _backoff(policy.transient, history) if failure.after is None else max(failure.after, shortest)
    return min(wait, float(policy.throttled.cap))


def _retry_or_give_up(policy: TransientPolicy, failure: Failure, history: DeliveryHistory, now: float) -> Disposition:
    if policy.attempts != "forever" and history.attempts >= policy.attempts:
        return Dead(f"{failure.text} (attempt {history.attempts} of {policy.attempts})")
    if history.age > policy.max_age:
        return Dead(f"{failure.text} (older than {policy.max_age})")
    return RetryAt(now + _backoff(policy, history))


def _backoff(policy: TransientPolicy, history: DeliveryHistory) -> float:
    """The wait in seconds: first * factor^(n-1), limited by `cap`, changed by the jitter. The exponent is bounded, so
    that the float does not overflow."""
    exponent = min(history.attempts - 1, 64)
    delay = min(float(policy.first) * policy.factor**exponent, float(policy.cap))
    return delay * (1.0 + float(policy.jitter) * (2.0 * _jitter_position(history) - 1.0))


def _jitter_position(history: DeliveryHistory) -> float:
    """A number from 0 to 1 that is always the same for this delivery and attempt."""
    digest = hashlib.blake2b(f"{history.id}/{history.attempts}".encode(), digest_size=4).digest()
    return int.from_bytes(digest) / 0xFFFFFFFF
