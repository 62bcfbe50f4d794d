"""Decides whether a released message sends a request again, or reuses the reply from its earlier run."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.compiled_route import CompiledStep, CompiledTarget
from esb.engine.staged.resume import Resumed
from esb.engine.store.records import NewDelivery
from esb.engine.store.staged.final_answers import READ_LABEL, EarlierRequest
from esb.engine.store.staged.resumed_calls import ResumedCall
from esb.errors import MessageError, Problem
from esb.message.delivery_marks import REQUEST_ID_KEY
from esb.plugin.remote_steps import Answer, requested_route

_NAME_MARK = "\t"


class WriteChanged(MessageError):
    """The error of a released message that would send a write again with other content. The `earlier` write has gone
    out, and `delivery` is the one that would take its place.
    """

    code = "M356"

    def __init__(self, earlier: EarlierRequest, delivery: NewDelivery) -> None:
        self.fact = _describe_change(earlier)
        problem = Problem(self.code, self.fact, describe_choices(is_sure=not earlier.unsure), place=delivery.target)
        reason = f"{self.fact}. To send it anyway, choose what happens to that request"
        super().__init__(reason, errors=[problem], place=delivery.target)
        self.earlier = earlier
        self.delivery = delivery


class Repeat(Struct, frozen=True):
    """The decision about a request that may have been made before: send `delivery`, or use the earlier `answer`
    instead. `call` is an earlier call of a route, which is resumed.
    """

    delivery: NewDelivery
    answer: EarlierRequest | None = None
    call: ResumedCall | None = None


def request_label(steps: Sequence[CompiledStep], stop: int, target: str, name: str = "") -> str:
    """Returns a label by which a write is recognised in a later run of its message, even if steps have moved.

    The label names the step and the fields that it sets. Steps that are alike in these and in the target are numbered.
    `name` is that of a call in a saga. All requests that only read have READ_LABEL.
    """
    step = steps[stop]
    if not step.request_targets[target].may_change:
        return READ_LABEL
    alike = [
        at
        for at, other in enumerate(steps)
        if (other.name, other.effect.sets) == (step.name, step.effect.sets) and target in other.request_targets
    ]
    place = f" {alike.index(stop) + 1}/{len(alike)}" if len(alike) > 1 else ""
    return f"{step.name}:{' '.join(step.effect.sets)}{place}{_NAME_MARK + name if name else ''}"


def has_succeeded(earlier: Answer, *, once: bool) -> bool:
    """Whether the target has carried out an earlier request.

    A "not found" is a refusal, except from a target that responds `once`: it may write and return no rows.
    """
    return earlier.done and (earlier.status not in (404, 410) or once)


def decide_repeat(
    waiting: Resumed, delivery: NewDelivery, fingerprint: bytes, label: str, unmatched: Sequence[EarlierRequest]
) -> Repeat:
    """Compares a request with those of the message's earlier runs, and decides whether it is sent, with which id, or
    answered by the earlier reply.

    Raises WriteChanged when a write has gone out with other content, and no choice of the operator covers it.
    """
    if not unmatched or label == READ_LABEL:
        return Repeat(delivery)
    target = waiting.step.request_targets[delivery.target]
    found = _find_earlier(waiting, target, fingerprint, label, unmatched)
    earlier = next((item for item in found if _may_have_written(item, target)), None)
    same = any(item.about == fingerprint for item in ([earlier] if earlier else found[:1]))
    renamed = replace(delivery, values={key: text for key, text in delivery.values.items() if key != REQUEST_ID_KEY})
    if earlier is None and found:
        keeps_id = same and found[0].id in ("", delivery.values.get(REQUEST_ID_KEY))
        return Repeat(delivery if keeps_id else renamed, call=_resumed(found[0], target, is_changed=not same))
    if earlier is None:  # a step that was added may get the id which a later step has used
        is_taken = any(item.id == delivery.values.get(REQUEST_ID_KEY) for item in unmatched)
        return Repeat(renamed if is_taken else delivery)
    choice = earlier.choice.name if earlier.choice and earlier.choice.covers(earlier.id) else None
    if choice == "from-start" or (choice == "send-changed" and not same):
        return Repeat(renamed)
    if not same and (choice != "keep-answers" or earlier.unsure):
        raise WriteChanged(earlier, delivery)
    if not earlier.unsure:
        return Repeat(delivery, answer=replace(earlier, label=label))
    if requested_route(target.name) is not None:
        return Repeat(delivery, call=_resumed(earlier, target, is_changed=False))
    return Repeat(replace(delivery, values={**delivery.values, REQUEST_ID_KEY: earlier.id}, maybe_sent=True))


def _may_have_written(earlier: EarlierRequest, target: CompiledTarget) -> bool:
    return has_succeeded(earlier, once=target.responds_once) or earlier.unsure or earlier.is_from_group


def _find_earlier(
    waiting: Resumed, target: CompiledTarget, fingerprint: bytes, label: str, unmatched: Sequence[EarlierRequest]
) -> list[EarlierRequest]:
    """Returns the requests of earlier runs that the new request may repeat, the latest run first."""
    for at, item in enumerate(unmatched):
        if item.about == fingerprint:
            corrections = [other for other in unmatched[:at] if (other.label, other.target) == (label, target.name)]
            return [item] if _may_have_written(item, target) else [*corrections, item]
    found = [item for item in unmatched if _may_be_of_step(waiting, item, target.name)]
    return [item for item in found if _NAME_MARK in label and item.label == label] or found


def _may_be_of_step(waiting: Resumed, earlier: EarlierRequest, target: str) -> bool:
    """Whether an earlier request may have come from the current step. It either went to this target and belongs to no
    other step, or it went to a target that this step had before.
    """
    steps = waiting.planner.route.steps
    label = earlier.label.partition(_NAME_MARK)[0]
    if label == request_label(steps, waiting.stop, target):
        return earlier.target == target or not any(earlier.target in step.request_targets for step in steps)
    labels = (request_label(steps, at, target) for at, step in enumerate(steps) if target in step.request_targets)
    return earlier.target == target and label not in labels


def _resumed(earlier: EarlierRequest, target: CompiledTarget, *, is_changed: bool) -> ResumedCall | None:
    """Returns how to resume an earlier call of a route, or None if the request was no call of this target."""
    if earlier.called is None or earlier.target != target.name:
        return None
    not_found_at = target.reply_from if earlier.done else None
    return ResumedCall(earlier.called, earlier.nr, is_changed, earlier.choice, not_found_at)


def _describe_change(earlier: EarlierRequest) -> str:
    if earlier.unsure:
        return f"{earlier.target} may have a request that would now be different"
    fact = "has taken a request that would now be different" if earlier.about else "has a request whose undo failed"
    return f"{earlier.target} {fact}"


def describe_choices(*, is_sure: bool) -> str:
    """Returns the advice on which flags release a message that would repeat a write with other content.

    A write with an unknown outcome has no answer to keep.
    """
    return f"release it with {'--keep-answers or ' if is_sure else ''}--send-changed"
