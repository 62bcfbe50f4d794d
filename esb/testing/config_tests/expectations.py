"""Compares the outcome of a test with its `expect`, and describes every difference in words."""

from __future__ import annotations

import difflib
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, time
from decimal import Decimal
from typing import Any, Final

import msgspec

from esb.config.model import Config, ScenarioSpec
from esb.config.pseudonyms import build_mask
from esb.engine.routing.component_services import BusServices
from esb.errors import MessageError
from esb.message.content_type import ContentType
from esb.message.message import Headers, Message
from esb.plugin.option_types import Duration
from esb.testing.config_tests.run_one import MessageOutcome
from esb.testing.harness import Received

_MISSING = object()
ACCEPTED_ONLY_KEYS: Final = frozenset({"case", "state", "dropped", "parts", "ends"})
"""Keys of `expect` that only an accepted message can fulfil."""


def check_expectations(spec: ScenarioSpec, outcome: MessageOutcome, services: BusServices) -> list[str]:
    """Every expectation that was not met; empty when the test has passed."""
    expect = spec.expect
    failures = list(_check_reply(expect, outcome))
    if outcome.journey is not None:
        failures += _check_outcome(expect, outcome)
    elif not failures and ("reply" not in expect or ACCEPTED_ONLY_KEYS & set(expect)):
        failures.append(f"refused with {outcome.status}: {outcome.reply_body.decode()}; it was expected to be accepted")
    counts = {"delivered": count_delivered(outcome), "tries": _count_attempts(outcome)}
    for key, got in counts.items():
        if key in expect and got != {name: n for name, n in expect[key].items() if n}:
            failures.append(
                f"{key}: expected {_format_counts(expect[key])}, it was {_format_counts(got)}{_format_reason(outcome)}"
            )
    reader = DeliveryReader(services)
    for name, wanted in expect.get("bodies", {}).items():
        failures += _check_deliveries("bodies", name, wanted, outcome, lambda item, got: _check_body(item, got, reader))
    for name, wanted in expect.get("holds", {}).items():
        failures += _check_deliveries("holds", name, wanted, outcome, reader.check_expression)
    return failures


def redact_failures(config: Config, body: bytes, failures: Iterable[str]) -> list[str]:
    """The failures without the hidden values of the message: tests are often made of real messages."""
    mask = build_mask(config).with_values_of(body)
    return [mask.values(line) for line in failures]


def _check_reply(expect: Mapping[str, Any], outcome: MessageOutcome) -> Iterator[str]:
    """Compares the sender's reply, and whether everything ended in time."""
    wanted = expect.get("reply")
    reply = wanted if isinstance(wanted, Mapping) else {} if wanted is None else {"status": wanted}
    if not outcome.status:
        yield "reply: the sender still waits for its reply"
    elif reply.get("status", outcome.status) != outcome.status:
        text = f": {outcome.reply_body.decode(errors='replace')}" if outcome.reply_body else ""
        yield f"reply: expected {reply['status']}, it was {outcome.status}{text}"
    if "body" in reply:
        for line in compare_body(reply["body"], outcome.reply_body, _parse_json(outcome.reply_body)):
            yield f"reply: {line}"
    if not outcome.is_finished:
        duration = Duration(outcome.seconds)
        open_ones = [f"{row.target} (tried {row.attempts} times)" for row in outcome.deliveries if row.state == "due"]
        yield f"within: not finished after {duration}: {', '.join(open_ones) or 'the sender'} still waits"


def _check_outcome(expect: Mapping[str, Any], outcome: MessageOutcome) -> Iterator[str]:
    """Compares the case, the state and the parts of the message, and how its deliveries ended."""
    assert outcome.journey is not None
    message = outcome.journey.message
    if "case" in expect and [expect["case"]] != outcome.cases:
        yield f"case: expected {expect['case']}, it was {', '.join(outcome.cases) or 'none'}"
    if "dropped" in expect and (message.state, message.reason) != ("dropped", expect["dropped"]):
        yield f"dropped: expected {expect['dropped']!r}, it is {message.state} {message.reason!r}"
    if "state" in expect and message.state != expect["state"]:
        yield f"state: expected {expect['state']}, it is {message.state} {message.reason!r}"
    parts = sum(outcome.journey.parts.values())
    if "parts" in expect and parts != expect["parts"]:
        yield f"parts: expected {expect['parts']}, there were {parts}"
    for name, wanted in expect.get("ends", {}).items():
        states = {row.state: row.reason for row in outcome.deliveries if row.target == name}
        if set(states) != {wanted}:
            text = ", ".join(f"{state} {reason}".strip() for state, reason in states.items())
            yield f"ends: expected {name} to be {wanted}, it is {text or 'not delivered to'}"


def count_delivered(outcome: MessageOutcome) -> dict[str, int]:
    """How many deliveries each target has accepted. A delivery that came twice with one id counts once."""
    ids_of_target = {name: {item.id for item in got if item.answer == "ok"} for name, got in outcome.received.items()}
    return {name: len(ids) for name, ids in ids_of_target.items() if ids}


def _count_attempts(outcome: MessageOutcome) -> dict[str, int]:
    return {name: len(got) for name, got in outcome.received.items() if got}


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name} {n}" for name, n in sorted(counts.items())) or "nothing"


def _format_reason(outcome: MessageOutcome) -> str:
    if outcome.journey is None:
        return ""
    message = outcome.journey.message
    return f" (it is {message.state}: {message.reason})" if message.reason else ""


Compare = Callable[[Any, Received], list[str]]


def _check_deliveries(key: str, name: str, wanted: Any, outcome: MessageOutcome, compare: Compare) -> Iterator[str]:
    """Compares each accepted delivery of a target with its expected value. For `holds` one text applies to all
    deliveries."""
    accepted = list({item.id: item for item in outcome.received.get(name, ()) if item.answer == "ok"}.values())
    if key == "holds" and isinstance(wanted, str) and accepted:
        wanted = [wanted] * len(accepted)
    items = wanted if isinstance(wanted, list) else [wanted]
    if len(items) != len(accepted):
        yield f"{key} of {name}: expected {len(items)}, there were {len(accepted)}"
        return
    for number, (item, received) in enumerate(zip(items, accepted, strict=True), 1):
        lines = compare(item, received)
        if lines:
            place = f"{name}" if len(items) == 1 else f"{name}, delivery {number}"
            yield "\n".join([f"{key} of {place}:", *(f"  {line}" for line in lines)])


def _check_body(wanted: Any, received: Received, reader: DeliveryReader) -> list[str]:
    return list(compare_body(wanted, received.body, None if isinstance(wanted, str) else reader.decode(received)))


def compare_body(wanted: Any, body: bytes, tree: Any) -> Iterator[str]:
    """Differences between a body and the expected one. A text must be equal; a map must be a part of the body."""
    if not isinstance(wanted, str):
        yield from _compare_part(wanted, tree, "")
    elif wanted.encode() != body:
        text = body.decode(errors="replace")
        yield from _diff_texts(wanted, text)


def _diff_texts(wanted: str, actual: str) -> Iterator[str]:
    """The lines that differ. JSON is formatted first, so that each value has a line of its own."""
    expected_lines, actual_lines = _split_lines(wanted), _split_lines(actual)
    if expected_lines == actual_lines:
        yield "the same values in another spelling"
        expected_lines, actual_lines = wanted.splitlines(), actual.splitlines()
    yield from ("- what is expected", "+ what came")
    lines = difflib.unified_diff(expected_lines, actual_lines, n=1, lineterm="")
    yield from (line for line in lines if not line.startswith(("---", "+++", "@@")))


def _split_lines(text: str) -> list[str]:
    tree = _parse_json(text.encode())
    if not isinstance(tree, (dict, list)):
        return text.splitlines()
    return msgspec.json.format(text, indent=2).splitlines()


def _compare_part(part: Any, whole: Any, path: str) -> Iterator[str]:
    """Every place at which `part` differs from `whole`."""
    if isinstance(part, Mapping) and isinstance(whole, Mapping):
        for key, value in part.items():
            yield from _compare_part(value, whole.get(key, _MISSING), f"{path}.{key}" if path else str(key))
    elif isinstance(part, list) and isinstance(whole, list) and len(part) == len(whole):
        for index, value in enumerate(part):
            yield from _compare_part(value, whole[index], f"{path}[{index}]")
    elif type(part) is bool or type(whole) is bool:
        if part is not whole:
            yield _format_mismatch(part, whole, path)
    elif (part.isoformat() if isinstance(part, (date, time)) else part) != whole:
        yield _format_mismatch(part, whole, path)


def _format_mismatch(part: Any, whole: Any, path: str) -> str:
    came = "it is missing" if whole is _MISSING else f"it was {_format_value(whole)}"
    return f"{path or 'the whole'}: expected {_format_value(part)}, {came}"


def _format_value(value: Any) -> str:
    return str(value) if isinstance(value, Decimal) else json.dumps(value, ensure_ascii=False, default=str)


def _parse_json(body: bytes) -> Any:
    try:
        return json.loads(body, parse_float=Decimal)
    except ValueError:
        return None


def decode_body(services: BusServices, body: bytes, media: str = "") -> Any:
    """A body as a tree, by its media type or its first character; the bytes where no codec can read it."""
    name = next((word for word in ("json", "xml", "csv") if word in ContentType.parse(media).name), "")
    name = name or ("xml" if body.lstrip().startswith(b"<") else "json")
    try:
        return services.codec(name, {}).decode(ContentType.parse(media).to_utf_8(body)).tree
    except MessageError:
        return body


class DeliveryReader:
    """Decodes the deliveries that a target received."""

    def __init__(self, services: BusServices) -> None:
        self._services = services

    def decode(self, received: Received) -> Any:
        """The body as a tree."""
        return decode_body(self._services, received.body, received.media)

    def check_expression(self, text: str, received: Received) -> list[str]:
        """Evaluates an expression on the delivery. Gives the values in it when it is not true, and nothing when it
        is."""
        message = Message(
            uid=received.id,
            route="",
            accepted_at=0.0,
            body=self.decode(received),
            raw=received.body,
            headers=Headers(received.headers),
        )
        trace = self._services.environment.compile(text).trace(self._services.scope(message))
        if trace.value is True:
            return []
        sides = [(source, _format_value(value)) for leaf in trace.leaves for source, value in leaf.sides]
        values = dict.fromkeys(f"{source} is {value}" for source, value in sides if source != value)
        return [f"{text} is not true{': ' + trace.error if trace.error else ''}", *values]
