"""The rules for steps: a message gives messages or is refused, and its body is left as it is."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Sequence
from typing import Any

import msgspec

from esb.errors import MessageError, describe
from esb.message.ids import new_uid
from esb.message.message import Headers, Message
from esb.plugin.interfaces import Block, Dropped, Fold, Folded, Parked
from esb.plugin.old_names import with_new_names
from esb.plugin.remote_steps import RemoteStep, SerialStep
from esb.testing.plugin_checks.findings import Violation
from esb.testing.plugin_checks.trial import Trial


async def check_step(trial: Trial) -> None:
    """Applies the step to a tree and to bytes, taken from its sample if it has one."""
    sample = trial.component.sample
    raw = b"check" if sample is None else sample.body
    try:
        tree = msgspec.json.decode(raw)
    except ValueError:
        tree = {"id": "check"}
    for name, body in (("a tree", tree), ("bytes", raw)):
        with trial.report.rule(f"a message with {name} gives messages, or is refused") as seen:
            async with trial.opened(trial.configure(trial.new_folder())) as step:
                given = copy.deepcopy(body)
                seen.append(await _apply(trial, step, given))
                if given != body:
                    trial.report.record("it leaves the body that it was given", False, f"{body!r} became {given!r:.80}")
            if trial.resources is None:
                await trial.mark_resources()


async def _apply(trial: Trial, step: Any, body: Any) -> str:
    now = 1_750_000_000.0
    raw = body if isinstance(body, bytes) else b""
    message = Message(
        uid=new_uid(now), route="check", accepted_at=now, body=body, raw=raw, headers=Headers({}), source={}
    )
    try:
        result = _run_step(step, message, now)
        result = await result if inspect.isawaitable(result) else result
    except (MessageError, Dropped, Parked) as refusal:
        return f"{type(refusal).__name__}: {describe(refusal)}"
    except Exception as error:
        raise Violation(f"{trial.fault(error)} (raise MessageError for what cannot be used)") from error
    if type(result) not in (list, tuple) or any(type(item) is not Message for item in result):
        raise Violation(f"it returned {type(result).__name__}, not a sequence of Messages")
    return f"{len(result)} message{'' if len(result) == 1 else 's'}"


def _run_step(step: Any, message: Message, now: float) -> Any:
    """Applies a step of any kind to a message. A remote step gets no reply."""
    if isinstance(step, Fold):
        return _run_fold(with_new_names(step, Fold), message, now)
    if isinstance(step, Block):
        return step.around(message, lambda number, given: (given,))
    if isinstance(step, SerialStep):
        question = step.following(message, {})
        return step.answered(message, {}) if question is None else (question.message,)
    if isinstance(step, RemoteStep):
        return [question.message for question in step.asks(message)]
    return step.apply(message)


def _run_fold(step: Fold, message: Message, now: float) -> Sequence[Message]:
    """Aggregates two messages of one group, and ends the group. The state must be reproducible and survive encoding."""
    state, key = None, step.key(message)
    for _ in range(2):
        folded, again = step.fold(state, message, now), step.fold(state, message, now)
        if folded != again:
            raise TypeError(f"fold returned {folded!r:.80}, then {again!r:.80} for the same state and message")
        state = msgspec.msgpack.decode(msgspec.msgpack.encode(folded.state))
    if not isinstance(key, str) or not isinstance(step.explain(message), str):
        raise TypeError("key and explain must return texts")
    if state is not None and not isinstance(step.on_timeout(state, now), Folded):
        raise TypeError("over must return Folded")
    step.body([message.body])
    return (message,)
