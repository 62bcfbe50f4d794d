"""Collects the message before and after each step of a dry run, unmasked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.routing.compiled_route import CompiledStep
from esb.engine.routing.step_runner import PlanListener
from esb.engine.store.records import NewDelivery
from esb.message.encoding import cut_bytes
from esb.message.message import Message

MAX_OUTPUTS: Final = 40
"""Steps, and deliveries, of one message whose output is kept."""
MAX_OUTPUT_BYTES: Final = 64_000
"""Bytes of a body that are kept."""

_encode = msgspec.json.Encoder(enc_hook=str, decimal_format="number").encode


class Snapshot(Struct, frozen=True):
    """The beginning of a body, its whole size and the headers. `is_tree`: the body is fields, written as JSON."""

    data: bytes
    size: int
    media: str
    is_tree: bool
    headers: Mapping[str, str]


class StepOutput(Struct, frozen=True):
    """One step. `after` is the first of the `count` messages that it gave; None when it was skipped or has `failed`."""

    name: str
    before: Snapshot
    after: Snapshot | None
    count: int = 0
    failed: bool = False


class OutputCollector(PlanListener):
    """Keeps the output of each step, and the body for each target. `left_out` counts the outputs beyond the limit."""

    def __init__(self) -> None:
        self.steps: list[StepOutput] = []
        self.deliveries: list[tuple[str, Snapshot]] = []
        self.left_out = 0

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if len(self.steps) >= MAX_OUTPUTS:
            self.left_out += 1
        elif isinstance(after, BaseException):
            self.steps.append(StepOutput(step.name, _snapshot(before), None, failed=True))
        else:
            first = _snapshot(after[0]) if after else None
            self.steps.append(StepOutput(step.name, _snapshot(before), first, len(after or ())))

    def on_delivery(self, message: Message, delivery: NewDelivery) -> None:
        if len(self.deliveries) >= MAX_OUTPUTS:
            self.left_out += 1
            return
        data = message.raw if delivery.body is None else delivery.body.data or b""
        media = delivery.media or message.media_type
        self.deliveries.append(
            (delivery.target, Snapshot(cut_bytes(data, MAX_OUTPUT_BYTES), len(data), media, False, {}))
        )


def _snapshot(message: Message) -> Snapshot:
    is_tree = not isinstance(message.body, bytes)
    data = msgspec.json.format(_encode(message.body), indent=2) if is_tree else message.body
    media = "application/json" if is_tree else message.media_type
    return Snapshot(cut_bytes(data, MAX_OUTPUT_BYTES), len(data), media, is_tree, dict(message.headers))
