"""Generates tests for the faults that a route can meet, from one good message: `esb test --generate`."""

import copy
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import VirtualClock
from esb.config.model import Config
from esb.config.specs.checks import TestSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.writer import format_value
from esb.dry_run.field_findings import leaf_paths
from esb.dry_run.replan import open_watched_replanner
from esb.engine.routing.component_services import BusServices
from esb.errors import ConfigError, MessageError, Problem
from esb.message.shapes.walks import declared_fields
from esb.plugin.registry import Registry
from esb.testing.config_tests import dry_run_message, dry_run_messages
from esb.testing.config_tests.expectations import count_delivered
from esb.testing.config_tests.refused_variants import Given, Variants, find_refused_variants
from esb.testing.config_tests.run_one import MessageOutcome, given_body, given_headers

MAX_FIELDS: Final = 50
"""The most fields of a contract that get their own tests. Variants reach all fields that a route reads."""
TARGET_FAULTS: Final = {"is down for an hour": "down for 1h", "is slow": "timeout", "answers garbage": "garbage"}
"""Faults of a target, each with the scripted answer that causes it."""
_Sample = tuple[TestSpec, bytes]


class GeneratedFault(Struct, frozen=True):
    """One test to write: the name of the fault, the message, and the scripted answers of the targets. `given` is
    that of the test which a variant was made of."""

    name: str
    body: bytes
    answers: Mapping[str, list[str]] = {}
    given: Mapping[str, Any] | None = None


async def generate_fault_tests(
    config: Config, registry: Registry, route: str, body: bytes | None, name: str = ""
) -> tuple[str, int, Variants]:
    """Generates tests for the faults of a route from one valid message. Each test expects the present behaviour.

    Returns the text of the test file, the number of its tests, and the variants among them. `name` is the name of the
    file with the `body`. Raises ConfigError if there is no valid message to begin with.
    """
    start, sample = _select_sample(config, route, body, name)
    first_outcome = await dry_run_message(config, registry, start, sample)
    targets = sorted(name for name, got in first_outcome.received.items() if got)
    if not targets:
        raise _sample_error(f'no target of route "{route}" gets this message')
    faults = [
        GeneratedFault(f"{name} {fault_name}", sample, {name: [answer]})
        for name in targets
        for fault_name, answer in TARGET_FAULTS.items()
    ]
    faults.append(GeneratedFault("the message ends in the middle", sample[: len(sample) // 2]))
    async with BusServices(config, registry, VirtualClock()) as services:
        faults += _field_faults(services, config.routes[route], sample)
    tested = [(start, sample), *_list_samples(config, route)]
    samples = [(spec, body) for spec, body in tested if _is_text(body)]
    variants = await _find_variants(config, registry, samples, tested)
    faults += [GeneratedFault(item.name, item.body, given=samples[item.sample][0].given) for item in variants.refused]
    messages = [
        (
            replace(start, name=f"{route}: {one.name}", answers=one.answers, given=_about(one.given or start.given)),
            one.body,
        )
        for one in faults
    ]
    outcomes = await dry_run_messages(config, registry, messages)
    tests = (_format_test(*message, outcome) for message, outcome in zip(messages, outcomes, strict=True))
    comment = "# The present behaviour when something goes wrong. Check it before you keep it.\n"
    comment += f"# A field is missing or of another kind only for the first {MAX_FIELDS} fields of a contract.\n"
    return "\n".join((comment, *tests)), len(faults), variants


def _list_samples(config: Config, route: str) -> Iterator[_Sample]:
    for spec in (spec for spec in config.tests if spec.route == route):
        with suppress(OSError):
            yield spec, given_body(config, spec)


def _is_text(body: bytes) -> bool:
    return body.decode(errors="ignore").encode() == body


async def _find_variants(
    config: Config, registry: Registry, samples: Sequence[_Sample], tested: Sequence[_Sample]
) -> Variants:
    """Finds valid variants of the sample messages that the route refuses. `samples` are those `tested` messages that
    are UTF-8 text.
    """
    route = samples[0][0].route
    given, tests = (
        [Given(body, given_headers(spec), spec.given.get("source", {}).get("name", "")) for spec, body in some]
        for some in (samples, tested)
    )
    async with open_watched_replanner(config, registry, VirtualClock(time.time()), {route}) as replanner:
        found = find_refused_variants(replanner, route, given, tests, time.time())
    skipped = ", ".join(f'"{spec.name}"' for spec, body in tested if not _is_text(body))
    note = f" Not varied, since it is not UTF-8 text: the message of {skipped}."
    return replace(found, summary=found.summary + note) if skipped else found


def _about(given: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in given.items() if key in ("header", "source")}


def _select_sample(config: Config, route: str, body: bytes | None, name: str) -> tuple[TestSpec, bytes]:
    """A good message of the route: the given one, else the message of a test that expects a delivery."""
    start = TestSpec(name="", place=(), route=route, given={"source": {"name": name}} if name else {}, expect={})
    if body is None:
        good = next((spec for spec in config.tests if spec.route == route and _expects_delivery(spec)), None)
        if good is None:
            raise _sample_error(f'route "{route}" has no test that delivers one')
        start, body = replace(start, given=good.given), given_body(config, good)
    if not _is_text(body):
        raise _sample_error("it is not UTF-8 text, which a test needs")
    return start, body


def _expects_delivery(spec: TestSpec) -> bool:
    """Whether a test expects any delivery.

    A count of 0 and an empty list of bodies expect that nothing is delivered.
    """
    expect = spec.expect
    bodies = (*expect.get("bodies", {}).values(), *expect.get("holds", {}).values())
    is_counted = any(expect.get("delivered", {}).values()) or "delivered" in expect.get("ends", {}).values()
    return is_counted or any(wanted != [] for wanted in bodies)


def _sample_error(reason: str) -> ConfigError:
    return ConfigError(Problem("E192", f"a valid message to start with is missing: {reason}", "use --input FILE"))


def _field_faults(services: BusServices, route: RouteSpec, sample: bytes) -> Iterator[GeneratedFault]:
    """Yields two invalid test messages for each field of the contract: one without the field, and one with another type
    in it.
    """
    read = next((step for step in route.do if step.effect.body == "read"), None)
    check = next((step for step in route.do if step.effect.is_check), None)
    if read is None or check is None:
        return
    codec = services.codec(read.main_value, read.options.codec_options)
    decoded = codec.decode(sample)
    fields = declared_fields(services.contracts.shape(str(check.effect.contract)), leaf_paths(decoded.tree))
    places = [place for path in fields if (place := _locate_field(decoded.tree, path)) is not None]
    for place in places[:MAX_FIELDS]:
        name = ".".join(str(key) for key in place)
        for fault_name, change in (("is missing", _remove_field), ("is of another kind", _change_type)):
            tree = copy.deepcopy(decoded.tree)
            change(tree, place)
            with suppress(MessageError):  # the format cannot encode this fault, so that no sender can cause it
                yield GeneratedFault(f"{name} {fault_name}", codec.encode(tree, decoded.memory))


BodyPath = tuple[str | int, ...]


def _locate_field(tree: Any, path: Sequence[str]) -> BodyPath | None:
    """The place of a contract's field in a body, in the first item of every list; None where the body lacks it."""
    place: BodyPath = ()
    for key in path:
        while isinstance(tree, list) and tree:
            tree, place = tree[0], (*place, 0)
        if not isinstance(tree, Mapping) or key not in tree:
            return None
        tree, place = tree[key], (*place, key)
    return place


def _parent_of(tree: Any, place: BodyPath) -> Any:
    for key in place[:-1]:
        tree = tree[key]
    return tree


def _remove_field(tree: Any, place: BodyPath) -> None:
    del _parent_of(tree, place)[place[-1]]


def _change_type(tree: Any, place: BodyPath) -> None:
    """Gives a field of a test message a wrong type. Replaces a text by a map, and any other value by a text."""
    parent = _parent_of(tree, place)
    parent[place[-1]] = {"unexpected": "x"} if isinstance(parent[place[-1]], str) else "x"


def _format_test(spec: TestSpec, body: bytes, outcome: MessageOutcome) -> str:
    """The test as a `[[test]]` section."""
    given = {"text": body.decode(errors="ignore"), **spec.given}
    expect = current_outcome(outcome)
    values = {"name": spec.name, "route": spec.route, "given": given, "answers": spec.answers, "expect": expect}
    return "[[test]]\n" + "".join(f"{key} = {format_value(value)}\n" for key, value in values.items() if value)


def current_outcome(outcome: MessageOutcome) -> dict[str, Any]:
    """The `expect` of a test that passes with this outcome."""
    if outcome.journey is None:
        return {"reply": outcome.status}
    expect: dict[str, Any] = {"state": outcome.journey.message.state, "delivered": count_delivered(outcome)}
    ends = {row.target: row.state for row in outcome.deliveries if row.state != "delivered"}
    return {**expect, "ends": ends} if ends else expect
