"""The registry of one or several configurations: routes, systems, data classes, service levels, days, tests, and
the handling of errors in words."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from msgspec import Struct

from esb.config.contracts.contract import Contract
from esb.config.contracts.versions import VersionedContract
from esb.config.lint.review_days import review_day
from esb.config.model import Config
from esb.config.policies.alerts import AlertSpec
from esb.config.policies.retry import RetryPolicy
from esb.config.sections.class_retention import find_classes
from esb.config.specs.components import ComponentSpec, OutcomeSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.graph import build_graph
from esb.config.tools.system_names import LOCALHOST, System
from esb.config.tools.systems import SystemMap
from esb.config.ways import targets_of
from esb.features.policy.policy_file import RuleWaiver, has_policy, read_policy
from esb.groups import group_pairs
from esb.message.masking import mask
from esb.redaction import mask_login

Rule = tuple[str, str]
"""An event, and the reaction of esb."""

_OUTCOMES: Final = frozendict(
    quarantine="It is quarantined until an operator corrects or discards it.",
    park="It is parked until an operator decides.",
    dead="It becomes a dead letter.",
    drop="It is dropped, and counted.",
    note="It goes on, with a note.",
)
_DUPLICATES: Final = frozendict(
    answer="It is not sent again; the sender gets the answer of the first.",
    drop="It is dropped, and counted.",
    park=_OUTCOMES["park"],
)
_WHEN_STUCK: Final = {
    "block": "Later messages with its key wait for it.",
    "skip": "Later messages with its key go on.",
    "park-key": "Later messages with its key are parked.",
}

_ROUTE_LEVELS: Final = frozendict({"silent": "no message came for {}", "lag": "{} messages wait at the broker"})
_TARGET_LEVELS: Final = {"age": "a delivery waits for {}", "errors": "more than {} of the attempts fail"}


def describe_outcome(outcome: OutcomeSpec) -> str:
    """Describes the outcome of a message that goes to no target."""
    if outcome.kind == "reply":
        return f"It is refused with status {outcome.status}, or quarantined where no sender waits."
    return _OUTCOMES[outcome.kind]


def list_route_rules(route: RouteSpec) -> Iterator[Rule]:
    """Yields, in words, what a route does with an invalid, unmatched, repeated or expired message."""
    yield "A message is invalid", describe_outcome(route.bad)
    for step in route.do:
        if step.bad is not None:
            yield f"It fails the step {step.component.name}", describe_outcome(step.bad)
    if route.cases and all(case.when is not None for case in route.cases):
        yield "No case is true", describe_outcome(route.unmatched)
    if route.cases and route.missing is not None:
        yield "A case compares a missing field", describe_outcome(route.missing)
    keys = [str(key) for key in (route.once, *(source.once for source in route.sources)) if key is not None]
    if keys:
        yield f"The same {' or '.join(keys)} comes again within {route.once_for}", _DUPLICATES[route.duplicate]
    if route.expires is not None:
        yield f"It is not delivered within {route.expires}", "It expires, and is not sent any more."


def list_target_rules(target: TargetSpec, policy: RetryPolicy) -> Iterator[Rule]:
    """Yields, in words, what esb does after each kind of failure of a delivery to a target."""
    transient = policy.transient
    again = "It is retried as when the target is down"
    limit = f"{transient.max_age}" + ("" if transient.attempts == "forever" else f" or {transient.attempts} attempts")
    yield (
        "The target is down",
        f"The delivery is retried after {transient.first}; each wait is {transient.factor:g} times the last, up to "
        f"{transient.cap}. After {limit} it becomes a dead letter.",
    )
    if target.open_after is not None and target.open_after.failures:
        yield f"It has {target.open_after}", "The target is paused until a test delivery succeeds."
    yield "It asks for a pause", f"The delivery waits as long as asked, at most {policy.throttled.cap} each time."
    parks = target.parks == "all" or policy.unknown.as_ == "park"
    unknown = _OUTCOMES["park"] if parks else f"{again}, with the same id."
    if target.ask_first is not None:
        unknown = f"After {target.question_wait} {target.ask_first.target} is asked whether it has arrived."
    elif target.only_reads:
        unknown = f"{again}, because it only reads."
    elif target.safe_to_repeat:
        unknown = f"{again}, because a repeat does no harm."
    elif target.parks and not parks:
        unknown += " A POST or PATCH is parked instead."
    yield f"It does not answer within {target.timeout}", f"The target may have the delivery. {unknown}"
    paused = f"The target is paused, and one delivery is tried every {policy.auth.probe}."
    yield "It refuses the login", paused if policy.auth.pause == "target" else f"{again}."
    yield "It refuses the message", _describe_refusal(policy)
    if target.keeps_order:
        yield "A delivery is dead or parked", _WHEN_STUCK[target.when_stuck]
    if target.expires is not None:
        yield f"A delivery is older than {target.expires}", "It expires, and is not sent any more."


def _describe_refusal(policy: RetryPolicy) -> str:
    attempts = policy.permanent.attempts
    in_a_row = policy.permanent.in_a_row
    text = f"The delivery becomes a dead letter {'at once' if attempts == 1 else f'after {attempts} attempts'}."
    return text if in_a_row is None else f"{text} After {in_a_row} in a row the target is paused."


class RouteEntry(Struct, frozen=True, kw_only=True):
    """The facts about one route that the catalog lists.

    `classes` are the data classes of its contracts, and of the routes that send to it. `days` are its review and the
    ends of its versions and waivers, each as the day and the event. `systems` has hosts or addresses, for scripts. The
    site shows `system_names`.
    """

    bus: str
    name: str
    about: str
    owner: str
    systems: Sequence[str]
    system_names: Sequence[str]
    classes: Sequence[str]
    service_levels: Sequence[str]
    days: Sequence[tuple[str, str]]
    tests: int
    probes: int


class Inventory(Struct, frozen=True):
    """The routes of all buses. `systems` and `classes` have the routes of each; `days` is sorted."""

    routes: Sequence[RouteEntry]
    systems: Mapping[str, Sequence[RouteEntry]]
    classes: Mapping[str, Sequence[RouteEntry]]
    days: Sequence[tuple[str, str, RouteEntry]]
    untested: Sequence[RouteEntry]


def without_logins(text: str) -> str:
    """An address or the options of a step, without the logins that may be written in them."""
    return mask_login(mask(text))


def build_inventory(routes: Sequence[RouteEntry]) -> Inventory:
    days = sorted(((day, event, route) for route in routes for day, event in route.days), key=lambda item: item[:2])
    systems = _group(routes, lambda route: route.system_names)
    classes = _group(routes, lambda route: route.classes)
    return Inventory(routes, systems, classes, days, [route for route in routes if not route.tests])


def _group(routes: Sequence[RouteEntry], names: Callable[[RouteEntry], Iterable[str]]) -> dict[str, list[RouteEntry]]:
    groups = group_pairs((name, route) for route in routes for name in names(route))
    return dict(sorted(groups.items()))


def list_routes(
    bus: str, config: Config, load_contract: Callable[[str], Contract], system_map: SystemMap, *, among_buses: bool
) -> list[RouteEntry]:
    """Returns a catalog entry for each route of a configuration. Raises ConfigError for a contract or a policy that
    cannot be read.
    """
    graph = build_graph(config)
    contracts = {name: load_contract(name) for name in graph.contracts}
    classes = find_classes(config, config.folder / "contracts")
    waivers = read_policy(config).waivers if has_policy(config) else ()
    systems = {system.name: system for system in system_map.systems}
    used = {route.name: {use.system for use in route.uses} for route in system_map.routes}
    entries = []
    for links in graph.routes:
        route = config.routes[links.name]
        targets = [target.name for target in targets_of(config, [route])]
        own = [systems[name] for name in used[route.name] if systems[name].kind != "timer"]
        sources = [source for source in route.sources if "subscription" not in source.traits]
        ends = [*sources, *config.find_targets(targets)]
        entries.append(
            RouteEntry(
                bus=bus,
                name=route.name,
                about=route.about,
                owner=route.owner,
                systems=sorted({_host_or_address(bus, end) for end in ends if not end.target_names}),
                system_names=sorted({_name_among_buses(bus, item) if among_buses else item.name for item in own}),
                classes=sorted(classes[route.name]),
                service_levels=list(dict.fromkeys(_list_levels(route, targets, config))),
                days=sorted(set(_list_days(route, [contracts[name] for name in links.contracts], config, waivers))),
                tests=sum(test.route == route.name for test in config.tests),
                probes=sum(probe.route == route.name for probe in config.probes),
            )
        )
    return entries


def _host_or_address(bus: str, spec: ComponentSpec) -> str:
    """Returns the name under which the catalog lists the system behind a source or target.

    That is the remote host of its address, which is the same in each bus. Any other address gets the name of its bus.
    """
    text = without_logins(str(spec.main_value))
    with suppress(ValueError):
        address = urlsplit(next((word for word in text.split() if "://" in word), ""))
        if address.hostname and address.hostname not in ("localhost", "127.0.0.1", "::1"):
            return address.hostname
    return f"{spec.component.name} {text} ({bus})"


def _name_among_buses(bus: str, system: System) -> str:
    """Returns the name of a system in a catalog of several buses. That is its server, since each bus may have another
    name for it. A system without a remote server gets the name of its bus appended.
    """
    remote = [server for server in system.servers if server.partition(":")[0] != LOCALHOST]
    return remote[0] if remote else f"{system.name} ({bus})"


def _list_levels(route: RouteSpec, targets: Sequence[str], config: Config) -> Iterator[str]:
    """Yields a route's service levels in words: the time limits and rates that the configuration sets or watches."""
    for source in route.sources:
        if source.reply.kind != "stored":
            yield f"a reply within {source.reply.timeout:g}s"
        yield from (f"{rate} for each caller" for rate in (source.limit, source.quota) if rate is not None)
    if route.expires is not None:
        yield f"a message expires after {route.expires}"
    for spec in map(config.targets.__getitem__, targets):
        if spec.expires is not None:
            yield f"a delivery to {spec.name} expires after {spec.expires}"
        if spec.acknowledged_within is not None:
            yield f"{spec.name} acknowledges within {spec.acknowledged_within}"
    yield from (f"a probe every {probe.every}" for probe in config.probes if probe.route == route.name)
    for alert in (item.spec for item in config.alerts.values()):
        if alert.covers_route(route.name):
            yield from _describe_alert(alert, {**_ROUTE_LEVELS, **(_TARGET_LEVELS if targets else {})}, "")
        else:
            for name in (name for name in targets if name in alert.targets):
                yield from _describe_alert(alert, _TARGET_LEVELS, f" at {name}")


def _describe_alert(alert: AlertSpec, texts: Mapping[str, str], place: str) -> Iterator[str]:
    for key, text in texts.items():
        if (value := getattr(alert, key)) is not None:
            yield f"an alert when {text.format(str(value))}{place}"


def _list_days(
    route: RouteSpec, contracts: Sequence[Contract], config: Config, of_rules: Sequence[RuleWaiver]
) -> Iterator[tuple[str, str]]:
    if day := review_day(route):
        yield str(day), "review"
    for source in route.sources:
        if source.sunset is not None:
            yield str(source.sunset), f"last day of {source.main_value}"
    for contract in contracts:
        if not isinstance(contract, VersionedContract):
            continue
        for version in contract.versions:
            if version.sunset is not None:
                yield str(version.sunset), f"last day of {version.contract.name}"
    for waiver in config.waivers:
        if waiver.until is not None and f"{waiver.at}.".startswith(f"route.{route.name}."):
            yield str(waiver.until), f"last day of the waiver of {waiver.code}"
    for item in of_rules:
        if item.at == f"route.{route.name}":
            yield str(item.until), f"last day of the waiver of {item.rule}"
