"""The output of each step for display: masked, with the difference to the input of the step."""

import asyncio
from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from msgspec import Struct

from esb.admin.access.redactor import WITHHELD, Redactor
from esb.admin.api.merge_rules import Identity
from esb.admin.api.payload_fields import Reason
from esb.admin.serializers import BodyJson, to_plain, with_whole_size
from esb.dry_run.explain import explain
from esb.dry_run.replan import Replanner
from esb.engine.routing.compiled_route import CompiledStep
from esb.engine.routing.plan_context import PlanListener
from esb.engine.routing.request_builders import RequestBuilders
from esb.engine.store.records import NewDelivery
from esb.engine.store.staged.stages import OpenMessage
from esb.message.bodies.comparison import format_json
from esb.message.bodies.diff import mark_lines
from esb.message.bodies.readable import cut_bytes
from esb.message.built_request import BuiltRequest
from esb.message.delivery_marks import planned_values
from esb.message.message import Message
from esb.message.part_names import Names

MAX_OUTPUTS: Final = 40
"""Steps, and deliveries, of one message whose output is kept."""
MAX_OUTPUT_BYTES: Final = 64_000
"""Bytes of a body that are kept."""


MAX_BODY_CHARS: Final = 16_000
"""Characters of one body that are shown."""


class Snapshot(Struct, frozen=True):
    """The beginning of a body, its whole size and the headers. `is_tree`: the body is fields, written as JSON."""

    data: bytes
    size: int
    media: str
    is_tree: bool
    headers: Mapping[str, str]


class StepOutput(Struct, frozen=True):
    """The input and output of one step in an explanation.

    `after` is the first of the `count` messages that it gave; None when it was skipped or has `failed`. With `is_new`
    the step builds another document, which is not compared with its input.
    """

    name: str
    before: Snapshot
    after: Snapshot | None
    count: int = 0
    failed: bool = False
    is_new: bool = False


class TargetOutput(Struct, frozen=True):
    """A delivery with its planned `values`, and the `request` if its target builds one."""

    target: str
    body: Snapshot
    values: Mapping[str, str]
    request: BuiltRequest | None


class OutputCollector(PlanListener):
    """Keeps the output of each step, and the body for each target. `left_out` counts the outputs beyond the limit."""

    def __init__(self, requests: RequestBuilders) -> None:
        self._requests = requests
        self.steps: list[StepOutput] = []
        self.deliveries: list[TargetOutput] = []
        self.left_out = 0

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if len(self.steps) >= MAX_OUTPUTS:
            self.left_out += 1
        elif isinstance(after, BaseException):
            self.steps.append(StepOutput(step.name, _snapshot(before), None, failed=True))
        else:
            first = _snapshot(after[0]) if after else None
            is_new = step.effect.body in ("mapped", "tree")
            self.steps.append(StepOutput(step.name, _snapshot(before), first, len(after or ()), is_new=is_new))

    def on_delivery(self, message: Message, delivery: NewDelivery) -> None:
        if len(self.deliveries) >= MAX_OUTPUTS:
            self.left_out += 1
            return
        data = message.raw if delivery.body is None else delivery.body.data or b""
        media = delivery.media or message.media_type
        body = Snapshot(cut_bytes(data, MAX_OUTPUT_BYTES), len(data), media, is_tree=False, headers={})
        request = self._requests.of_planned(delivery, data, message.headers, message.uid)
        self.deliveries.append(TargetOutput(delivery.target, body, planned_values(delivery.values), request))


def _snapshot(message: Message) -> Snapshot:
    is_tree = not isinstance(message.body, bytes)
    data = format_json(message.body, indent=2).encode() if is_tree else message.body
    media = "application/json" if is_tree else message.media_type
    return Snapshot(cut_bytes(data, MAX_OUTPUT_BYTES), len(data), media, is_tree, dict(message.headers))


class StepFields(TypedDict):
    """The output of one step in a response, with the differences from its input."""

    name: Identity[str]
    count: int
    body: BodyJson | None
    lines: Sequence[Sequence[str]]
    headers: Sequence[Sequence[str]]
    input: NotRequired[BodyJson]


class StepJson(StepFields):
    change: Literal["failed", "skipped", "none", "read", "written", "changed"]


class OutputJson(TypedDict):
    target: Identity[str]
    body: BodyJson | None
    fields: NotRequired[dict[str, str]]


class LineJson(TypedDict):
    """An `ExplainLine` in a response."""

    kind: str
    name: str
    text: str
    taken: bool
    marked: bool
    decided: bool
    sides: list[list[str]]


class ExplanationJson(TypedDict):
    """An `Explanation` in a response. The optional fields come with the outputs of the steps."""

    lines: Annotated[list[LineJson], itemgetter(0)]
    state: str
    reason: str
    key: str | None
    retries: list[list[str]]
    code: str
    table: str
    bare: bool
    duplicate: str
    steps: NotRequired[list[StepJson]]
    outputs: NotRequired[list[OutputJson]]
    left_out: NotRequired[int]


class MessageExplanation(ExplanationJson):
    id: str
    route: str
    accepted: str
    by: str
    edited: bool
    reason: Reason
    trouble: str


async def explain_steps(
    replanner: Replanner, row: OpenMessage, redactor: Redactor, names: Names | None = None
) -> ExplanationJson:
    """The explanation of a message with `steps` and `outputs`, the bodies for its targets. `redactor` knows the hidden
    values of the message as it came in. Nothing is stored or sent. Raises the errors of `explain`."""
    collector = OutputCollector(replanner.requests)
    explanation = await explain(
        replanner, row, clear=redactor.unmasked, hide=redactor.hidden_fields, outputs=collector, names=names
    )
    if redactor.hidden_fields:
        redactor = await asyncio.to_thread(_with_values_of_steps, redactor, collector)
    outputs = [await _describe_output(output, redactor) for output in collector.deliveries]
    steps = [await _describe_step(step, redactor) for step in collector.steps]
    for step, view in zip(collector.steps, steps, strict=True):
        is_received = not step.before.is_tree and step.before.data == collector.steps[0].before.data
        if (view["body"] or step.failed) and not is_received:  # the message itself shows the received bytes
            view["input"] = await _show(step.before, redactor)
    plain: ExplanationJson = to_plain(explanation)
    return {**plain, "steps": steps, "outputs": outputs, "left_out": collector.left_out}


def _with_values_of_steps(redactor: Redactor, collector: OutputCollector) -> Redactor:
    """Returns a redactor that also knows the hidden values in the outputs of all steps.

    A step can bring a hidden value from a lookup or a reply, which a later step renames.
    """
    for data in {step.after.data for step in collector.steps if step.after is not None}:
        redactor = redactor.with_body(data)
    return redactor


async def _show(snapshot: Snapshot, redactor: Redactor) -> BodyJson:
    if not redactor.knows_hidden_values:
        return {"text": WITHHELD, "masked": True, "size": snapshot.size}
    view = with_whole_size(await redactor.redact_body(snapshot.data, snapshot.media, MAX_BODY_CHARS), snapshot.size)
    assert view is not None
    return view


async def _describe_output(output: TargetOutput, redactor: Redactor) -> OutputJson:
    view: OutputJson = {"target": output.target, "body": await _show(output.body, redactor)}
    return await with_request(view, output.request, redactor.with_placeholders(output.values), MAX_BODY_CHARS)


async def with_request(view: OutputJson, request: BuiltRequest | None, redactor: Redactor, cut: int) -> OutputJson:
    """An output with the request that its target builds. `redactor` knows the values of the placeholders."""
    if request is None:
        return view
    return {
        "target": view["target"],
        "body": await redactor.redact_request(request, cut) or view["body"],
        "fields": redactor.redact_request_fields(request, cut),
    }


async def _describe_step(step: StepOutput, redactor: Redactor) -> StepJson:
    """Describes for a response how a step has changed the message.

    `change` is failed, skipped, none, read (bytes became fields), written (the reverse) or changed.
    """
    view: StepFields = {"name": step.name, "count": step.count, "body": None, "lines": [], "headers": []}
    if step.after is None:
        return {**view, "change": "failed" if step.failed else "skipped"}
    before = step.before
    after = step.after
    if before.headers != after.headers and redactor.knows_hidden_values:
        lines = mark_lines(*(_header_text(redactor.redact_fields(side.headers)) for side in (before, after)))
        view["headers"] = [line for line in lines if line[0] != " "]
    if (before.data, before.size) == (after.data, after.size) and before.is_tree == after.is_tree:
        return {**view, "change": "none"}
    body = await _show(after, redactor)
    if before.is_tree != after.is_tree:
        return {**view, "change": "read" if after.is_tree else "written", "body": body}
    old = await _show(before, redactor)
    if not step.is_new and "text" in old and "text" in body and old["text"] != body["text"]:
        view["lines"] = await asyncio.to_thread(mark_lines, old["text"], body["text"])
    return {**view, "change": "changed", "body": body}


def _header_text(headers: Mapping[str, str]) -> str:
    return "\n".join(f"{name}: {value}" for name, value in headers.items())
