"""Decides which schema gives its types and lists to the XML that a step reads: a WSDL, or the XSD of a `check`."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import takewhile
from pathlib import Path

from msgspec.structs import replace

from esb.config.contracts.folder import ContractFolder
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.single_fields import find_single_fields, find_text_fields
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import responders_of, steps_of, with_changed_steps, with_linked_targets
from esb.message.trees.tree_rules import TreeRules

Peers = tuple[Place, ...]
"""The places of sources and targets whose files describe the XML that they receive."""


def with_schema_types(config: Config, contracts: Path) -> Config:
    """Returns the configuration in which the steps of each route know the schemas of the XML that they read.

    A read gets the `shape` and the `arrays` that the user has left out. A route with code of the user stays as it is,
    because that code would find other values without any sign.
    """
    folder = ContractFolder(contracts, compiled=config.compiled_schemas)
    graph = RouteGraph(config.routes)
    responders = responders_of(config)
    routes = dict(config.routes)
    for name, route in config.routes.items():
        steps = steps_of(route, config.targets)
        if any(step.callees or _reads_xml(step) for step in steps) and not any(map(_is_code, steps)):
            peers = _described(route.sources) + _peers_of(config, responders.get(name, ()))
            routes[name] = _RouteSchemas(config, route, peers, folder, graph).apply()
    return replace(config, routes=routes)


class _RouteSchemas:
    """Gives the steps of one route their schemas. `peers` describe the messages that the route gets."""

    def __init__(
        self, config: Config, route: RouteSpec, peers: Peers, contracts: ContractFolder, graph: RouteGraph
    ) -> None:
        self._config = config
        self._route = route
        self._peers = peers
        self._contracts = contracts
        self._graph = graph
        self._makes_only_xml = _makes_only_xml(steps_of(route, config.targets))

    def apply(self) -> RouteSpec:
        return with_changed_steps(self._route, self._in_steps)

    def _in_steps(self, steps: Sequence[StepSpec], before: Sequence[StepSpec]) -> tuple[StepSpec, ...]:
        return tuple(self._in_step(step, (*before, *steps[:at]), steps[at + 1 :]) for at, step in enumerate(steps))

    def _in_step(self, step: StepSpec, before: Sequence[StepSpec], after: Sequence[StepSpec]) -> StepSpec:
        if step.inner:
            return replace(step, inner=tuple(self._in_steps(inner, before) for inner in step.inner))
        if described := {name: peers for name in step.callees if (peers := _peers_of(self._config, [name]))}:
            return replace(step, described_by=described, single_fields=self._single_fields, text_fields=self._texts)
        if self._makes_only_xml or not _reads_xml(step):
            return step
        checks = filter(_checks, (*takewhile(_keeps_body, before[::-1]), *takewhile(_keeps_body, after)))
        names = [step.effect.shape] if step.effect.shape else [str(check.effect.contract) for check in checks]
        schema = next(filter(self._is_xml_schema, names), None)
        if schema is not None:
            texts = None if step.effect.shape else self._texts
            return self._with_lists(replace(step, options=replace(step.options, shape=schema), text_fields=texts))
        if self._peers and not step.effect.shape and all(map(_keeps_body, before)):
            return self._with_lists(replace(step, described_by={"": self._peers}, text_fields=self._texts))
        return step

    def _is_xml_schema(self, name: str) -> bool:
        shape = self._contracts.shape(name)
        return shape.is_xml_body and shape.known

    def _with_lists(self, read: StepSpec) -> StepSpec:
        """Lets the schema decide which fields are lists, unless the read has its own `arrays`."""
        if read.options.arrays is not None or "arrays" in read.options.codec_options:
            return read
        return replace(read, options=replace(read.options, arrays="shape"), single_fields=self._single_fields)

    @cached_property
    def _single_fields(self) -> frozenset[str]:
        return find_single_fields(self._config, self._graph.reached([self._route.name]))

    @cached_property
    def _texts(self) -> frozenset[str]:
        return find_text_fields(self._config, self._graph.reached([self._route.name]))


def _makes_only_xml(steps: Sequence[StepSpec]) -> bool:
    """Whether the steps write XML and nothing else. XML has no types, so they could only change its letters."""
    writes = [step for step in steps if step.effect.body == "written"]
    makes_json = any(step.callees or step.effect.replies_to for step in steps)
    return bool(writes) and not makes_json and all("elements" in step.codec_traits for step in writes)


def _is_code(step: StepSpec) -> bool:
    """Whether a step declares nothing about its use of the body, as a function in Python."""
    return step.component.effect is None and not (step.inner or step.callees)


def _peers_of(config: Config, names: Iterable[str]) -> Peers:
    """The described ones among these targets, and among the members of those that are groups."""
    return _described(config.find_targets(with_linked_targets(names, config.targets, without=("question",))))


def _described(specs: Iterable[ComponentSpec]) -> Peers:
    return tuple(spec.place for spec in specs if spec.component.check_files and "arranges xml" in spec.traits)


def _reads_xml(step: StepSpec) -> bool:
    """Whether a step is the shipped read, and makes a tree with the names of XML elements."""
    is_read = step.effect.body == "read" and step.component.trusted and TreeRules.of(str(step.main_value)).xml
    return is_read and "elements" in step.codec_traits and step.options.codec_options.get("mode") != "jsonml"


def _keeps_body(step: StepSpec) -> bool:
    return step.effect.body == "same"


def _checks(step: StepSpec) -> bool:
    """Whether a step checks each message against one version of a contract."""
    return step.effect.is_check and step.condition is None and not {"@", "#"}.isdisjoint(str(step.effect.contract))
