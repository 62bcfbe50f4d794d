"""Checks a configuration against `policy.toml`. A rule that cannot be evaluated counts as broken."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime, timedelta
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from esb.config.head import bus_time_zone
from esb.config.model import Config
from esb.config.rules import Rules, RuleVerdict
from esb.config.sections.class_retention import contracts_of, find_classes
from esb.config.specs.components import ComponentSpec, Place
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import BY_STEPS, steps_of, targets_of, with_inner_steps, with_linked_targets
from esb.errors import ConfigError, ExpressionError, Problem
from esb.expressions import ExpressionProgram
from esb.features.policy.policy_file import POLICY_NAME, HouseRule, Policy, Subject, read_policy

NOTICE: Final = timedelta(days=14)
"""`esb check` warns this long before a waiver ends."""
_NOT_EVALUATED: Final = "E871"


class Checked(NamedTuple):
    """The bus, a route or a target to check against `policy.toml`, with the variables that its rules see."""

    subject: Subject
    place: Place
    scope: Mapping[str, Any]
    senders: Mapping[str, Sequence[str]] = {}
    """Of a target: the classes of each route that sends to it."""

    @property
    def at(self) -> str:
        """The name by which a waiver refers to the checked object: `route.orders`, `target.erp` or `bus`."""
        return ".".join(map(str, self.place))


def list_checked(config: Config) -> Iterator[Checked]:
    """Yields the bus, each route and each target, with the variables that the rules of `policy.toml` see."""
    classes = find_classes(config, config.contracts_folder)
    reached: dict[str, list[str]] = {}
    for route, spec in config.routes.items():
        reached[route] = [target.name for target in targets_of(config, [spec])]
    senders: dict[str, dict[str, list[str]]] = {name: {} for name in config.targets}
    for route, names in reached.items():
        for name in names:
            senders[name][route] = sorted(classes[route])
    arriving = {name: set[str]().union(*found.values()) for name, found in senders.items()}
    targets = {name: _describe_target(spec, arriving[name], config) for name, spec in config.targets.items()}
    bus = _describe_bus(config, set[str]().union(*classes.values()))
    yield Checked("bus", ("bus",), {"bus": bus})
    for item in config.routes.values():
        found = _describe_route(item, config)
        found |= {"classes": sorted(classes[item.name]), "targets": [targets[name] for name in reached[item.name]]}
        yield Checked("route", ("route", item.name), {"bus": bus, "route": found})
    for name, target in targets.items():
        if name in config.raw_values.get("target", ()):  # a cluster adds targets of its own
            yield Checked("target", ("target", name), {"bus": bus, "target": target}, senders[name])


def _describe_bus(config: Config, classes: set[str]) -> dict[str, Any]:
    return {
        "name": config.bus.name,
        "environment": config.environment,
        "encrypt": config.bus.encrypt is not None,
        "approve": config.bus.approve,
        "classes": sorted(classes),
        "options": config.raw_values.get("bus", {}),
    }


def _describe_route(route: RouteSpec, config: Config) -> dict[str, Any]:
    """Builds the variable `route` for the rules of `policy.toml`.

    A step that only a copy or a request passes must not satisfy a rule for the route.
    """
    return {
        **{key: getattr(route, key) for key in ("name", "about", "owner", "contact", "runbook", "why", "review_by")},
        "contracts": contracts_of(config, route),
        "steps": [step.component.name for step in steps_of(route, config.targets, without=BY_STEPS)],
        "sources": [_describe_end(source, source.auth) for source in route.sources],
        "options": config.raw_values["route"].get(route.name, {}),
    }


def _describe_target(target: TargetSpec, classes: set[str], config: Config) -> dict[str, Any]:
    return {
        "name": target.name,
        "about": target.about,
        "owner": target.owner,
        **_describe_end(target, target.auth),
        "steps": [step.component.name for step in with_inner_steps(target.do)],
        "classes": sorted(classes),
        "options": config.raw_values.get("target", {}).get(target.name, {}),
    }


def _describe_end(spec: ComponentSpec, auth: str | None) -> dict[str, Any]:
    return {"kind": spec.component.name, "address": str(spec.main_value), "auth": auth or ""}


def check_policy(config: Config, now: float) -> RuleVerdict:
    """Checks a configuration against `policy.toml`, with the waivers that apply at `now`. Errors of the file itself are
    among the problems.
    """
    try:
        policy = read_policy(config)
    except ConfigError as error:
        return RuleVerdict(error.problems)
    today = datetime.fromtimestamp(now, bus_time_zone(config)).date()
    return _apply_waivers(policy, _find_breaches(config.written, policy), today)


def list_worsened(config: Config, before: Config) -> list[Problem]:
    """Returns the breaches of `policy.toml` that have a new cause since the configuration `before`.

    Errors of the policy file itself are returned too.
    """
    try:
        policy = read_policy(config)
    except ConfigError as error:
        return list(error.problems)
    config = config.written
    before = before.written
    earlier = {item.at: item for item in list_checked(before)}
    found = []
    for item in list_checked(config):
        for rule in policy.rules:
            if rule.spec.subject != item.subject or item.at not in earlier:
                continue
            problem = _check_rule(rule, item)
            if problem:
                old = earlier[item.at]
                is_unknown = problem.code == _NOT_EVALUATED and item.scope != old.scope
                if is_unknown or not _find_causes(rule, item, config) <= _find_causes(rule, old, before):
                    found.append(problem)
    return found


RULES: Final = Rules(POLICY_NAME, check_policy, list_worsened)


def _find_causes(rule: HouseRule, item: Checked, config: Config) -> set[tuple[str, ...]]:
    """The sources, targets and senders that break a rule on their own, with the cases that lead to the target. Without
    them one breach at a place would cover all later ones."""
    name = str(item.place[-1])

    def breaks(field: str, values: Sequence[object]) -> bool:
        """Whether the rule is broken with these values, and met without any."""
        scopes = ({**item.scope, item.subject: {**item.scope[item.subject], field: one}} for one in (values, []))
        with_values, without = (_check_rule(rule, item._replace(scope=scope)) for scope in scopes)
        return with_values is not None and without is None

    ways = [(route, name) for route, classes in item.senders.items() if breaks("classes", classes)]
    sources = []
    if item.subject == "route":
        ways = [(name, target["name"]) for target in item.scope["route"]["targets"] if breaks("targets", [target])]
        sources = [tuple(one.values()) for one in item.scope["route"]["sources"] if breaks("sources", [one])]
    cases = [
        (route, target, str(case.when))
        for route, target in ways
        for case in config.routes[route].cases_of_rows()
        if target in with_linked_targets([to.name for to in case.to], config.targets)
    ]
    return {*sources, *ways, *cases}


def _find_breaches(config: Config, policy: Policy) -> dict[tuple[str, str], Problem]:
    """Each breach by its rule and its place."""
    breaches: dict[tuple[str, str], Problem] = {}
    for item in list_checked(config):
        for rule in policy.rules:
            if rule.spec.subject != item.subject:
                continue
            if problem := _check_rule(rule, item):
                breaches[rule.name, item.at] = config.locate(item.place, problem)
    return breaches


def _check_rule(rule: HouseRule, item: Checked) -> Problem | None:
    subject = "the bus" if item.subject == "bus" else f'{item.subject} "{item.place[1]}"'
    try:
        if not _is_true(rule.when, item.scope) or _is_true(rule.check, item.scope):
            return None
    except ExpressionError as error:
        message = f'the rule "{rule.name}" cannot be evaluated for {subject}: {error}'
        return Problem(_NOT_EVALUATED, message, f"correct it in {POLICY_NAME}")
    message = f'{subject} breaks the rule "{rule.name}": {rule.spec.about or " ".join(rule.spec.check.split())}'
    code = "E870" if rule.spec.severity == "error" else "W870"
    return Problem(code, message, f"correct it, or ask for a [[waive]] in {POLICY_NAME}", severity=rule.spec.severity)


def _is_true(program: ExpressionProgram, scope: Mapping[str, Any]) -> bool:
    value = program.evaluate(scope)
    if not isinstance(value, bool):
        raise ExpressionError(f"{program.text:.60} is neither true nor false")
    return value


def _apply_waivers(policy: Policy, breaches: Mapping[tuple[str, str], Problem], today: date) -> RuleVerdict:
    covered = {(waiver.rule, waiver.at) for waiver in policy.waivers if waiver.until >= today}
    left = [problem for key, problem in breaches.items() if key not in covered]
    waived = [replace(problem, severity="warning") for key, problem in breaches.items() if key in covered]
    return RuleVerdict([*left, *_warn_of_waivers(policy, breaches, today)], waived)


def _warn_of_waivers(policy: Policy, breaches: Mapping[tuple[str, str], Problem], today: date) -> Iterator[Problem]:
    for index, waiver in enumerate(policy.waivers):
        name = f'the waiver of the rule "{waiver.rule}" at {waiver.at}'
        hint = "solve the problem, or set a later date"
        if (waiver.rule, waiver.at) not in breaches:
            found = ("W330", f"{name} covers nothing", 'remove it, or write at = "route.NAME", "target.NAME" or "bus"')
        elif waiver.until < today:
            found = ("W329", f"{name} ended on {waiver.until}", hint)
        elif waiver.until - today <= NOTICE:
            found = ("W871", f"{name} ends on {waiver.until}", hint)
        else:
            continue
        yield policy.source_map.locate(("waive", index), Problem(*found, severity="warning"))
