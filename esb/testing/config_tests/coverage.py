"""Test coverage of a configuration: which cases, steps, errors and fields its tests exercise."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec import Struct

from esb.config.contracts.folder import ContractFolder
from esb.config.model import Config
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import BY_STEPS
from esb.dry_run.field_findings import leaf_paths
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, all_steps
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.plan_context import PlanListener
from esb.message.message import Message, MessageScope
from esb.message.shapes.walks import Keys, declared_fields
from esb.testing.config_tests.expectations import decode_body
from esb.testing.config_tests.run_one import MessageOutcome
from esb.testing.harness import Harness

ERROR_CLASSES: Final = ("transient", "throttled", "auth", "permanent", "unknown")
"""The error classes that every target may answer with."""


class CoverageItem(Struct, frozen=True):
    """A case, step, error class or contract field that a test can exercise. `kind` is case, step, error or field."""

    kind: str
    place: str
    name: str


class Coverage:
    """All items of a configuration that tests can exercise, and the items that were exercised."""

    def __init__(self, config: Config) -> None:
        contracts = ContractFolder(config.contracts_folder, compiled=config.compiled_schemas)
        self._shapes = {name: contracts.shape(name) for name in _checked_contracts(config)}
        self._leaves: dict[str, set[Keys]] = {name: set() for name in self._shapes}
        self._items = list(dict.fromkeys(self._list_items(config)))
        self.covered: set[CoverageItem] = set()

    @property
    def items(self) -> list[CoverageItem]:
        """All items that tests can exercise. The fields within an object of a contract are included only when a test
        has had that object.
        """
        return self._items + [item for name in self._shapes for item in self._fields_of(name)]

    def _fields_of(self, contract: str) -> dict[CoverageItem, bool]:
        fields = declared_fields(self._shapes[contract], self._leaves[contract])
        return {CoverageItem("field", f"contract {contract}", ".".join(path)): seen for path, seen in fields.items()}

    def _list_items(self, config: Config) -> Iterator[CoverageItem]:
        for route in config.routes.values():
            yield from (CoverageItem("case", f"route {route.name}", name) for name in route.row_names)
            yield from (step for step, _ in _reachable_steps(config, route))
        for target in config.targets:
            yield from (CoverageItem("error", f"target {target}", kind) for kind in ERROR_CLASSES)

    def attach(self, harness: Harness) -> None:
        """Starts to record which steps and cases the messages of this test bus exercise."""
        for route in harness.bus.config.routes:
            planner = harness.bus.planners.current(route)
            if planner is not None:
                planner.listener = CoverageListener(self, harness.bus.config, planner.route, harness.bus.services)

    def record_attempts(self, outcome: MessageOutcome) -> None:
        """Records the error classes of a test's failed attempts."""
        tried = [(row.target, attempt.kind) for row in outcome.deliveries for attempt in row.attempt_rows]
        self.covered.update(CoverageItem("error", f"target {target}", kind) for target, kind in tried)

    def record_fields(self, contract: str, tree: Any) -> None:
        """Records which fields of a contract a body has."""
        if contract in self._shapes:
            self._leaves[contract].update(leaf_paths(tree))
            self.covered.update(item for item, is_seen in self._fields_of(contract).items() if is_seen)

    @property
    def missing(self) -> list[CoverageItem]:
        """The items that no test exercised, in the order of the configuration."""
        return [item for item in self.items if item not in self.covered]

    @property
    def percent(self) -> float:
        """The share of covered items; 100 where there are no items."""
        return 100.0 * (1 - len(self.missing) / len(self.items)) if self.items else 100.0


class CoverageListener(PlanListener):
    """Records for the test coverage which steps and cases of one route the messages pass through."""

    def __init__(self, coverage: Coverage, config: Config, route: CompiledRoute, services: BusServices) -> None:
        self._coverage = coverage
        self._services = services
        steps = all_steps(route, without=BY_STEPS)  # copies and requests are planned without a listener
        specs = _reachable_steps(config, route.spec)
        self._steps = {id(step): item for step, item in zip(steps, specs, strict=True)}

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if after is None:
            return
        item, spec = self._steps[id(step)]
        self._coverage.covered.add(item)
        if step.kind == "check":
            tree = before.body
            tree = decode_body(self._services, tree, before.media_type) if isinstance(tree, bytes) else tree
            self._coverage.record_fields(_contract_name(spec), tree)

    def on_cases(self, route: CompiledRoute, scope: MessageScope, taken: Sequence[int]) -> None:
        names = [route.spec.case_of_row(index).name for index in taken]
        self._coverage.covered.update(CoverageItem("case", f"route {route.spec.name}", name) for name in names)


def _reachable_steps(config: Config, route: RouteSpec) -> Iterator[tuple[CoverageItem, StepSpec]]:
    """Every step that a message of the route can reach, in the order of `all_steps`."""
    here = f"route {route.name}"
    yield from _numbered_steps(here, route.do)
    for case in route.cases:
        yield from _numbered_steps(f"{here}, case {case.name}", case.do)
    for to in (*route.to, *(to for case in route.cases for to in case.to)):
        yield from _numbered_steps(f"{here}, to {to.target or to.route or to.name}", to.do)
        target = config.targets.get(to.target or "")
        if target is not None:
            yield from _numbered_steps(f"target {target.name}", target.do)


def _numbered_steps(place: str, steps: Sequence[StepSpec]) -> Iterator[tuple[CoverageItem, StepSpec]]:
    for number, step in enumerate(steps, 1):
        yield CoverageItem("step", place, f"{number} {step.component.name}"), step
        for inner in step.inner:
            yield from _numbered_steps(f"{place}, {number} {step.component.name}", inner)


def _contract_name(step: StepSpec) -> str:
    return str(step.effect.contract)


def _checked_contracts(config: Config) -> list[str]:
    """Every contract that a step of the configuration checks."""
    steps = [step for route in config.routes.values() for _, step in _reachable_steps(config, route)]
    names = (_contract_name(step) for step in steps if step.effect.is_check)
    return list(dict.fromkeys(name for name in names if "@" in name or "#" in name))
