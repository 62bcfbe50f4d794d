"""Plans a sample with the text of the editor, and describes its fields, its results and its errors."""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Any, Final

from msgspec import UNSET, Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.specs.components import Place
from esb.config.ways import OUTSIDE_TO, steps_of, targets_of
from esb.dry_run.explain import example_message, outcome_text
from esb.dry_run.replan import Replanner, ReplanResult
from esb.dry_run.result_format import find_result_format
from esb.engine.routing.compiled_route import CompiledStep
from esb.engine.routing.guesses.guess_places import list_lines, locate_guess
from esb.engine.routing.plan_context import PlanListener
from esb.engine.routing.plan_registry import compile_planners
from esb.engine.routing.purpose import previewing
from esb.engine.routing.route_compiler import RouteCompiler
from esb.engine.routing.watches.route_reads import RouteReads
from esb.engine.store.records import NewDelivery
from esb.errors import ConfigError, Invalid, MessageError, Problem, with_hint
from esb.features.workbench.excerpt import choose_route
from esb.features.workbench.requests import Fault, InputTree, Output, Tried
from esb.features.workbench.trial.choices import Choices
from esb.features.workbench.trial.faults import describe_error, describe_field_errors, describe_marks
from esb.features.workbench.trial.job import Document, Focus, Job, WorkbenchSample
from esb.features.workbench.trial.likely_fields import rank_fields
from esb.features.workbench.trial.loading import UNMET, LoadedWork, load_steps, load_work
from esb.features.workbench.trial.result_view import MAX_ROWS, RowWriter, format_text
from esb.features.workbench.trial.sample_tree import describe_tree
from esb.features.workbench.trial.services import TrialServices
from esb.features.workbench.trial.suggesting import is_new, write_starter
from esb.features.workbench.trial.target_tree import describe_target
from esb.features.workbench.trial.xml_names import add_prefixes, find_prefixes
from esb.groups import group_pairs
from esb.message.bodies.comparison import ContentDifference, DocumentFormat, compare_trees, read_document
from esb.message.message import Message
from esb.message.trees.tree_rules import TreeRules
from esb.plugin.registry import Registry
from esb.plugin.watchdog import Watchdog

MAX_FAULTS: Final = 100
_STAND_IN_NOTE: Final = "The workbench has no secrets: tokens and signatures differ from the real ones."
_HIDDEN_NOTE: Final = "The text uses a hidden value. The workbench has *** in its place, and the bus the real one."


class Delivered(Struct, frozen=True):
    """The output of a sample for one target: the first of its `count` bodies, with its format."""

    body: bytes
    format: DocumentFormat
    count: int


@dataclass(eq=False)
class StepRecorder(PlanListener):
    """Listens while a sample is planned, and records the intermediate results that the workbench shows.

    These are the input of each map, the last parsed body, the last map before each target, and the errors of steps.
    `results` has the last parsed body after each map, and `rejected` the bodies that a check has refused, by the
    check's place.
    """

    inputs: dict[int, tuple[CompiledStep, Message]] = field(default_factory=dict)
    first: Message | None = None
    last: tuple[str, Any] | None = None
    maps: dict[str, str] = field(default_factory=dict)
    results: dict[str, Any] = field(default_factory=dict)
    rejected: dict[Place, tuple[str, Message]] = field(default_factory=dict)
    errors: dict[int, tuple[CompiledStep, BaseException]] = field(default_factory=dict)

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if step.effect.map is not None:
            self.inputs.setdefault(id(step), (step, before))
        if isinstance(after, BaseException):
            self.errors.setdefault(id(step), (step, after))
            if step.effect.is_check and self.last and self.last[0] and isinstance(before.body, bytes):
                self.rejected.setdefault(step.spec.place, (self.last[0], getattr(after, "after", None) or before))
        elif after and not isinstance(after[0].body, bytes):
            self.first = self.first or after[0]
            self.last = (step.effect.map or (self.last[0] if self.last else ""), after[0].body)
            self.results[self.last[0]] = after[0].body

    def on_delivery(self, message: Message, delivery: NewDelivery) -> None:
        self.maps.setdefault(delivery.target, self.last[0] if self.last else "")


class RouteTrial(Struct, eq=False):
    """A route whose steps are opened, so that samples can be planned with it. Nothing is stored or sent."""

    route: str
    replanner: Replanner
    services: TrialServices

    def plan(self, sample: WorkbenchSample, listener: PlanListener | None = None, *, ago_s: float = 0) -> ReplanResult:
        headers = {name.lower(): value for name, value in sample.headers.items()}
        row = example_message(self.route, sample.content, headers, self.services.clock.now() - ago_s, sample.name)
        with previewing():
            return self.replanner.plan(row, listener)

    def list_delivered(self, result: ReplanResult) -> dict[str, Delivered]:
        """Returns the first body that each target would get for a sample, and the number of its bodies."""
        sent = group_pairs(
            (item.target, (plan, item))
            for plan in result.with_inner()
            for item in plan.deliveries
            if item.state != "parked"
        )
        found: dict[str, Delivered] = {}
        for target, deliveries in sent.items():
            plan, first = deliveries[0]
            body = plan.content(first)
            config = self.services.config
            format = find_result_format(config, self.services.codec, self.route, target, body, first.media)
            found[target] = Delivered(body, format, len(deliveries))
        return found


@asynccontextmanager
async def open_trial(config: Config, route: str, registry: Registry) -> AsyncIterator[RouteTrial]:
    """Compiles a route for trying samples, without real secrets. Raises ConfigError if the route cannot run."""
    if route not in config.routes or route in config.stopped_routes:
        reason = config.stopped_routes.get(route, f"the text has no [route.{route}]")
        raise ConfigError(Problem("E212", f"the route cannot run: {reason}"))
    watchdog = Watchdog(float(config.bus.step_timeout))
    async with AsyncExitStack() as stack:
        stack.enter_context(watchdog.watching())
        services = TrialServices(config, registry)
        await stack.enter_async_context(services)
        compiler = RouteCompiler(config, services.environment, services.open, stack, services.numberings)
        planners = await compile_planners(config, compiler, services.zone)
        yield RouteTrial(route, Replanner(config, planners, services.codec, watchdog, services=services), services)


def find_wanted(sample: WorkbenchSample, targets: Sequence[str]) -> dict[str, Document]:
    """Returns the expected output documents of a sample, by target. One without a target belongs to the first."""
    unnamed = {targets[0]: sample.wanted[""]} if targets and "" in sample.wanted else {}
    return {**unnamed, **{target: sample.wanted[target] for target in targets if target in sample.wanted}}


async def try_work(job: Job, registry: Registry) -> Tried:
    """Tries the editor's text on the first sample, and returns the inputs, results and errors.

    Without a sample only the text is checked. A new route without a text gets a starter text.
    """
    tried: Tried = {"faults": [], "inputs": [], "outputs": [], "notes": []}
    if is_new(job):
        tried["starter"] = write_starter(job, registry)
        job = replace(job, work=replace(job.work, text=tried["starter"]))
    loaded = load_work(job, registry)
    unopened: list[Fault] = []
    for one in chain([loaded], load_steps(job, registry, loaded)):
        try:
            if one.config is not None:
                async with open_trial(one.config, choose_route(job.work.route, job.work.text), registry) as trial:
                    tried |= _describe_trial(trial, one, job.work.samples, job.work.focus)
                break
        except ConfigError as error:
            unopened += map(loaded.describe, error.problems if one is loaded else ())
    faults = [*loaded.faults, *unopened, *tried["faults"], *describe_marks(job.work.text)]
    faults.sort(key=lambda item: (item["severity"] != "error", item["line"]))
    return {**tried, "faults": faults[:MAX_FAULTS]}


def _describe_trial(trial: RouteTrial, loaded: LoadedWork, samples: Sequence[WorkbenchSample], focus: Focus) -> Tried:
    if not samples:
        return {"target": describe_target(trial.services, trial.route, focus, {})}
    view = _TrialView(trial, loaded, trial.services.config, samples[0])
    tried = view.describe()
    tried["target"] = describe_target(trial.services, trial.route, focus, view.results)
    choice = focus.choice
    if choice is not None and tried["inputs"]:
        source = next((item for item in tried["inputs"] if choice.map in item["maps"]), tried["inputs"][0])
        tried["likely"] = rank_fields(source["root"], choice)
    if loaded.runs == "read":
        tried["outputs"] = []
        tried["notes"] = []
    elif loaded.runs == "steps":
        tried["notes"].append("Until the error is corrected, only the steps in the route's do are tried.")
    return tried


class _TrialView:
    """Plans one sample, and describes its inputs, results, errors and notes for the page."""

    def __init__(self, trial: RouteTrial, loaded: LoadedWork, config: Config, sample: WorkbenchSample) -> None:
        self._trial = trial
        self._loaded = loaded
        self._config = config
        self._recorder = StepRecorder()
        self._result = trial.plan(sample, self._recorder)
        self._delivered = trial.list_delivered(self._result)
        self._add_rejected()
        self.results = self._recorder.results
        self._place: Place = ("route", trial.route)
        self._faults: list[Fault] = []
        self._given = sample.wanted
        self._wanted = dict(self._read_wanted(sample))

    def describe(self) -> Tried:
        outputs = [self._describe_output(target, item) for target, item in self._delivered.items()]
        named = (self._name_as_map(tree, to, self._delivered[to].format) for to, tree in self._wanted.items())
        errors = self._trial.services.errors
        wanted = next(named, None)
        choices = Choices(self._config, self._trial.route, self._trial.services.environment)
        self._faults += describe_field_errors(self._loaded, self._config, errors, wanted, self._place, choices)
        is_empty = not outputs and self._recorder.last is not None and self._recorder.last[1] == {}
        is_known = is_empty or (self._recorder.rejected and any(item["code"] == UNMET for item in self._loaded.faults))
        self._faults += () if is_known else self._describe_step_errors()
        notes = [*self._result.decision.notes, *self._describe_guesses()]
        if self._result.state == "unknown":
            notes.append(f"The route would now wait for {self._result.reason}. The workbench sends no request.")
        elif is_empty:
            notes.append("The map has no field yet, so nothing can be written.")
        elif not outputs and not self._faults:
            notes.append(f"No target gets this sample: {outcome_text(self._result)}")
        if self._trial.services.secrets.known_values():
            notes.append(_STAND_IN_NOTE)
        if self._loaded.lacks_values:
            notes.append(_HIDDEN_NOTE)
        if not outputs and self._recorder.last is not None and self._recorder.inputs:
            outputs = [self._describe_unwritten(*self._recorder.last)]
        return {"faults": self._faults, "inputs": self._describe_inputs(), "outputs": outputs, "notes": notes}

    def _describe_guesses(self) -> Iterator[str]:
        lines = list_lines(self._config) if self._result.guesses else ()
        for made in self._result.guesses:
            problem = locate_guess(made, self._config, lines).problems[0]
            line = self._loaded.describe(problem)["line"]
            yield f"{f'Line {line}' if line else 'Guess'}: {with_hint(problem.message, problem.hint)}."

    def _add_rejected(self) -> None:
        """Adds the outputs that break their contract to the delivered ones, so that they are shown too."""
        route = self._config.routes[self._trial.route]
        codecs = self._trial.services.codec
        first = self._first_target()
        for place, (map, message) in self._recorder.rejected.items():
            target = str(place[1]) if place[0] == "target" else first
            format = find_result_format(self._config, codecs, route.name, target, message.body, message.media_type)
            self._delivered.setdefault(target, Delivered(message.body, format, 1))
            self._recorder.maps.setdefault(target, map)

    def _first_target(self) -> str:
        """Returns the route's first target in a `to`, or "". Only such targets get the result of the route."""
        route = self._config.routes[self._trial.route]
        targets = targets_of(self._config, [route], without=OUTSIDE_TO)
        return targets[0].name if targets else ""

    def _read_wanted(self, sample: WorkbenchSample) -> Iterator[tuple[str, Any]]:
        """Parses the expected output documents of a sample, and yields each target with its tree."""
        for target, wanted in find_wanted(sample, list(self._delivered)).items():
            format = self._delivered[target].format
            try:
                yield target, read_document(wanted.content, format)
            except MessageError as error:
                text = f"the route writes {format.name}, and {wanted.name} cannot be read as that: {error}"
                self._faults.append(self._loaded.describe(Problem(error.code, text, severity="warning")))

    def _describe_output(self, target: str, item: Delivered) -> Output:
        tree = read_document(item.body, item.format)
        wanted = self._wanted.get(target)
        differences = None if target not in self._wanted else compare_trees(wanted, tree, item.format.name or "text")
        named, named_wanted = (self._name_as_map(one, target, item.format) for one in (tree, wanted))
        if not differences or named is tree:
            tree = named
            wanted = named_wanted
        elif renamed := compare_trees(named_wanted, named, item.format.name):  # prefixes must not hide a difference
            tree = named
            wanted = named_wanted
            differences = renamed
        output = _make_output(target, self._recorder.maps.get(target, ""), tree, wanted, differences)
        return {**output, "format": item.format.name, "count": item.count, "text": format_text(item.body, item.format)}

    def _name_as_map(self, tree: Any, target: str, format: DocumentFormat) -> Any:
        """Gives an XML tree the prefixes that a map uses, so that a click on a field gives its key."""
        if not TreeRules.of(format.name).xml:
            return tree
        return add_prefixes(tree, find_prefixes(self._config, self._trial.route, target))

    def _describe_unwritten(self, map: str, tree: Any) -> Output:
        """Builds the workbench's view of a map's result that is not sent to any target.

        Its values are not in the wanted format yet, so only missing fields are marked as differences.
        """
        first = self._first_target()
        for target, given in self._given.items():
            codecs = self._trial.services.codec
            body = given.content
            format = find_result_format(self._config, codecs, self._trial.route, target or first, body)
            wanted = self._name_as_map(read_document(body, format), target or first, format)
            missing = [item for item in compare_trees(wanted, tree, format.name) if item.got is UNSET]
            return _make_output("", map, tree, wanted, missing or None)
        return _make_output("", map, tree, None, None)

    def _describe_step_errors(self) -> Iterator[Fault]:
        specs = steps_of(self._config.routes[self._trial.route], self._config.targets)
        errors = [(step, error) for step, error in self._recorder.errors.values() if hasattr(error, "code")]
        for step, error in errors:
            same = (spec.place for spec in specs if spec.component.name == step.name and spec.effect == step.effect)
            fault = describe_error(self._loaded, self._config, error, next(same, self._place))
            is_unmet = step.effect.is_check and fault["code"] == Invalid.code
            contract = str(step.effect.contract)
            if is_unmet and self._trial.services.contract(contract).checks_xml:
                fault["xml_contract"] = contract
            yield fault
        if errors:
            return
        for plan in self._result.with_inner():
            reasons = [item.reason for item in plan.deliveries if item.state == "parked"]
            if plan.code or reasons or plan.state in ("quarantined", "refused"):
                problem = Problem(plan.code, "; ".join(reasons) or plan.reason)
                yield self._loaded.describe(self._config.locate(self._place, problem))
                return

    def _describe_inputs(self) -> list[InputTree]:
        points = RouteReads(self._trial.replanner.planners[self._trial.route].route).points
        trees: dict[int, InputTree] = {}
        for key, (step, message) in self._recorder.inputs.items():
            body = message.body if message.tree is None else message.tree
            if id(body) not in trees and not isinstance(body, bytes):
                trees[id(body)] = describe_tree(body, message.format, points[key].body if key in points else None)
            if id(body) in trees:
                trees[id(body)]["maps"].append(step.effect.map or "")
        first = self._recorder.first
        return list(trees.values()) or ([] if first is None else [describe_tree(first.body, first.format, None)])


def _make_output(
    target: str, map: str, tree: Any, wanted: Any, differences: Sequence[ContentDifference] | None
) -> Output:
    rows = list(islice(RowWriter(differences or ()).list_rows(tree, wanted), MAX_ROWS + 1))
    return {
        "target": target,
        "map": map,
        "format": "",
        "count": 1,
        "rows": rows[:MAX_ROWS],
        "text": "",
        "is_cut": len(rows) > MAX_ROWS,
        "differences": None if differences is None else len(differences),
    }
