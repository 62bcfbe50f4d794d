"""`[[test]]` and `[[probe]]`. Scenarios that cannot run, or cannot fail, are reported before they run."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from esb.config.sections.parse_context import ParseContext
from esb.config.specs.checks import ProbeSpec, ScenarioSpec, TestSpec
from esb.config.specs.components import Place
from esb.config.specs.routes import RouteSpec
from esb.config.toml import keys
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import Diagnostics, suggest_name, suggest_word
from esb.errors import Problem
from esb.plugin.option_types import Duration

TARGET_ANSWER: Final = re.compile(
    r"(ok|timeout|down|garbage|[2-5]\d\d( retry-after=\d+(\.\d+)?)?)( for (\d+(\.\d+)?(ms|s|m|h|d|w))+)?", re.IGNORECASE
)
TARGET_ANSWER_HINT: Final = '"200", "ok", "timeout", "garbage", "down for 2h", "422" or "503 Retry-After=60"'
_STATES: Final = (
    "done",
    "open",
    "quarantined",
    "parked",
    "unmatched",
    "dropped",
    "dead",
    "expired",
    "split",
    "gathered",
)
_ENDS: Final = ("delivered", "dead", "parked", "expired", "dropped", "superseded", "due")
KEYS_BY_TARGET: Final = ("delivered", "tries", "ends", "bodies", "holds")


def read_tests(
    tests: Any, routes: Mapping[str, RouteSpec], targets: Mapping[str, Any], context: ParseContext
) -> tuple[TestSpec, ...]:
    """Reads and checks each `[[test]]`. Their names must be unique."""
    return _read_scenarios(tests, TestSpec, "test", routes, targets, context)


def read_probes(
    probes: Any, routes: Mapping[str, RouteSpec], targets: Mapping[str, Any], context: ParseContext
) -> tuple[ProbeSpec, ...]:
    """Reads and checks each `[[probe]]`. Their names must be unique."""
    found = _read_scenarios(probes, ProbeSpec, "probe", routes, targets, context)
    for probe in found:
        values.check_name(probe.name, (*probe.place, "name"), context.diagnostics)
        _check_stand_ins(probe, targets, context.diagnostics)
    return found


def _read_scenarios[T: ScenarioSpec](
    items: Any,
    kind: type[T],
    key: str,
    routes: Mapping[str, RouteSpec],
    targets: Mapping[str, Any],
    context: ParseContext,
) -> tuple[T, ...]:
    """Reads the sections `[[key]]`, and leaves out the invalid ones."""
    found = values.read_list(
        items, key, lambda item, place: _read_scenario(item, kind, place, routes, targets, context), context.diagnostics
    )
    _check_unique_names(found, context.diagnostics)
    return found


def _check_stand_ins(probe: ProbeSpec, targets: Mapping[str, Any], diagnostics: Diagnostics) -> None:
    """Checks the substitute targets to which a probe's `to` redirects deliveries: they exist, are of the same kind as
    the real ones, and each replaces only one.
    """
    place = (*probe.place, "to")
    for name, to in probe.to.items():
        for known in (name, to):
            if known not in targets:
                message = f'probe "{probe.name}": no target named "{known}"'
                diagnostics.add((*place, name), "E206", message, suggest_name(known, targets), key=known == name)
        if targets.get(name) is not None and targets.get(to) is not None:
            for message, hint in stand_in_conflicts(name, to, probe.to, targets):
                diagnostics.add((*place, name), "E193", f'probe "{probe.name}": {message}', hint)


def stand_in_conflicts(
    name: str, to: str, stand_ins: Mapping[str, str], targets: Mapping[str, Any]
) -> Iterator[tuple[str, str]]:
    """The reasons why the target `to` cannot get the deliveries of the target `name`, each with a hint."""
    kinds = targets[name].component.name, targets[to].component.name
    if kinds[0] != kinds[1]:
        yield f"{name} is a target of kind {kinds[0]}, {to} one of kind {kinds[1]}", f"name one of kind {kinds[0]}"
    if list(stand_ins.values()).count(to) > 1:
        yield f"{to} replaces several targets, so their deliveries cannot be told apart", "name one for each"


def _check_unique_names(tests: Sequence[ScenarioSpec], diagnostics: Diagnostics) -> None:
    known: dict[str, ScenarioSpec] = {}
    for test in tests:
        first = known.setdefault(test.name, test)
        if first is not test:
            at = diagnostics.source_map.locate((*first.place, "name"), Problem("", ""))
            hint = f"the first definition is in {at.file}:{at.line}:{at.column}"
            diagnostics.add((*test.place, "name"), "E105", f'{section_of(test)} "{test.name}" is defined twice', hint)


def section_of(scenario: ScenarioSpec) -> str:
    """The section of the scenario: test or probe."""
    return str(scenario.place[0])


def _read_scenario[T: ScenarioSpec](
    value: Any,
    kind: type[T],
    place: Place,
    routes: Mapping[str, RouteSpec],
    targets: Mapping[str, Any],
    context: ParseContext,
) -> T | None:
    """Reads one `[[test]]` or `[[probe]]`, and checks the names in it."""
    diagnostics = context.diagnostics
    if not isinstance(value, Mapping):
        diagnostics.add(place, "E112", f"a {place[0]} must be a section", f"write [[{place[0]}]]")
        return None
    scenario = values.convert({**value, "place": place}, kind, place, diagnostics)
    if scenario is None:
        return None
    for name, known in (("given", keys.GIVEN), ("expect", keys.EXPECT)):
        prefix = f'{place[0]} "{scenario.name}": {name} has an '
        keys.check_keys(diagnostics, (*place, name), getattr(scenario, name), sorted(known), suggest_word, prefix)
    for path, message, hint in (
        *_check_given(scenario, diagnostics),
        *_check_answers(scenario),
        *_check_expect(scenario),
    ):
        diagnostics.add((*place, *path), "E189", f'{place[0]} "{scenario.name}": {message}', hint)
    for path, text in _body_conditions(scenario):
        context.add_expression(text, (*place, *path))
    route = routes.get(scenario.route)
    if route is None:
        message = f'{place[0]} "{scenario.name}": no route named "{scenario.route}"'
        diagnostics.add((*place, "route"), "E212", message, suggest_name(scenario.route, routes), offset=0)
    else:
        _check_names(scenario, route, targets, diagnostics)
    return scenario


Fault = tuple[Place, str, str]
"""The path in the test, the problem, and a hint."""


def _check_given(scenario: ScenarioSpec, diagnostics: Diagnostics) -> Iterator[Fault]:
    if "file" in scenario.given and "text" in scenario.given:
        yield ("given", "text"), "given has both file and text", "keep one"
    if (
        "file" in scenario.given
        and not (diagnostics.source_map.folder(scenario.place) / str(scenario.given["file"])).is_file()
    ):
        yield (
            ("given", "file"),
            f"file not found: {scenario.given['file']}",
            "name a file beside this one, or write text = '...'",
        )

    before = scenario.given.get("before", [])
    if not isinstance(before, list) or not all(isinstance(text, str) for text in before):
        yield ("given", "before"), "before must be a list of strings", "write before = ['{ ... }', '{ ... }']"
    elif before and not isinstance(scenario, TestSpec):
        yield ("given", "before"), "a probe sends one message", "remove before"


def _check_answers(scenario: ScenarioSpec) -> Iterator[Fault]:
    for name, script in _scripted_answers(scenario).items():
        if not isinstance(script, list) or not all(isinstance(item, (str, Mapping)) for item in script):
            yield ("answers", name), "answers must be a list of strings", f'write {name} = ["503", "200"]'
            continue
        for index, item in enumerate(script):
            if isinstance(item, str) and not TARGET_ANSWER.fullmatch(item):
                yield ("answers", name, index), f'"{item}" is not a response', f"write one of {TARGET_ANSWER_HINT}"
            elif isinstance(item, Mapping) and not _is_reply(item):
                hint = "write { status = 200, text = '...' }"
                yield ("answers", name, index), "this is not a response", hint


def _scripted_answers(scenario: ScenarioSpec) -> Mapping[str, Any]:
    """The scripted answers of the targets. A probe has none: its answers are real."""
    return scenario.answers if isinstance(scenario, TestSpec) else {}


def _is_reply(item: Mapping[str, Any]) -> bool:
    status = item.get("status", 200)
    is_response = type(status) is int and (200 <= status < 300 or status in (404, 410))  # these say "not found"
    is_error = type(status) is int and 400 <= status < 600 and "text" in item
    return set(item) <= {"status", "text"} and (is_response or is_error)


def _check_expect(scenario: ScenarioSpec) -> Iterator[Fault]:
    expect = scenario.expect
    if not set(expect) - {"within"}:
        yield ("expect",), "expect is empty, so it cannot fail", "write expect = { delivered = { NAME = 1 } }"
    state = expect.get("state")
    if state is not None and state not in _STATES:
        yield ("expect", "state"), f'"{state}" is not a state of a message', suggest_word(str(state), _STATES)
    for key in KEYS_BY_TARGET:
        if not isinstance(expect.get(key, {}), Mapping):
            yield ("expect", key), f"{key} needs a value for each target", f"write {key} = {{ NAME = ... }}"
    ends = expect.get("ends")
    if isinstance(ends, Mapping):
        for name, end in ends.items():
            if end not in _ENDS:
                yield ("expect", "ends", name), f'"{end}" is not a state of a delivery', suggest_word(str(end), _ENDS)
    try:
        Duration.parse(expect.get("within", "1s"))
    except ValueError as error:
        yield ("expect", "within"), str(error), ""


def _body_conditions(scenario: ScenarioSpec) -> Iterator[tuple[Place, str]]:
    """Every expression that is checked against the delivered bodies."""
    holds = scenario.expect.get("holds")
    if not isinstance(holds, Mapping):
        return
    for name, conditions in holds.items():
        if isinstance(conditions, str):
            yield ("expect", "holds", name), conditions
        elif isinstance(conditions, list):
            yield from ((("expect", "holds", name, index), str(text)) for index, text in enumerate(conditions))


def _check_names(
    scenario: ScenarioSpec, route: RouteSpec, targets: Mapping[str, Any], diagnostics: Diagnostics
) -> None:
    """Reports the targets and cases that a test or probe names and that do not exist, and a `crash` that its route
    cannot have.
    """
    named: list[tuple[str, ...]] = [("answers", name) for name in _scripted_answers(scenario)]
    for key in KEYS_BY_TARGET:
        found = scenario.expect.get(key)
        named += [("expect", key, name) for name in found] if isinstance(found, Mapping) else []
    for path in named:
        if path[-1] not in targets:
            message = f'{section_of(scenario)} "{scenario.name}": no target named "{path[-1]}"'
            diagnostics.add((*scenario.place, *path), "E206", message, suggest_name(path[-1], targets), key=True)
    waits = any(source.reply.kind != "stored" for source in route.sources)
    if isinstance(scenario, TestSpec) and scenario.crash == "after answer" and waits:
        message = (
            f'test "{scenario.name}": this crash cannot happen, '
            "because the sender of this route gets the reply after the delivery"
        )
        diagnostics.add((*scenario.place, "crash"), "E189", message, 'write crash = "after send", or "after commit"')
    case = scenario.expect.get("case")
    cases = route.row_names
    if isinstance(case, str) and case not in cases:
        message = f'{section_of(scenario)} "{scenario.name}": route "{route.name}" has no case "{case}"'
        diagnostics.add((*scenario.place, "expect", "case"), "E215", message, suggest_name(case, cases), offset=0)
