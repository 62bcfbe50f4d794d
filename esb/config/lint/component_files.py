"""Lets sources and targets read the files that describe their peer, such as a WSDL, to find the problems in them."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol, runtime_checkable

from msgspec.structs import replace

from esb.config.lint.linter import locate_option_error
from esb.config.lint.named_files import locate_at_cell
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, Place, SourceSpec, StepSpec
from esb.errors import OptionError, Problem
from esb.message.shapes.shape import Shape, ShapeField, either
from esb.plugin.context import Context
from esb.plugin.sources import AcceptedFormat
lazy from esb.message.xml.xml_order import ElementOrder


@runtime_checkable
class DescribedPeer(Protocol):
    """A result of `check_files` that describes the XML which a shipped source or target receives."""

    @property
    def outer_elements(self) -> Sequence[str]:
        """The names of the elements around the root of the schema."""
        ...

    def received_schema(self) -> ElementOrder: ...


def received_shape(peer: DescribedPeer) -> Shape:
    """The shape of the bodies that a source or a target receives."""
    shape = peer.received_schema().shape
    for name in reversed(peer.outer_elements):
        shape = _with_root(name, shape)
    return shape


def _with_root(name: str, inner: Shape) -> Shape:
    """The shape of a document with one more element around it."""
    fields = {name: ShapeField(name, lambda: inner, least=1)}
    return Shape(is_xml_body=True, fields=lambda: fields)


class PeerSchema(NamedTuple):
    """An item of `Context.schemas`. It has the members of a contract from which a tree gets its types."""

    shape: Shape
    kind: str = "xsd"


class PeerSchemas:
    """Reads the schemas of the XML that sources and targets receive, each once and only if a step needs it."""

    def __init__(self) -> None:
        self._shapes: dict[Place, Shape | None] = {}

    def of_step(
        self, config: Config, step: StepSpec, context_of: Callable[[ComponentSpec, str], Context]
    ) -> dict[str, PeerSchema]:
        """Returns the `Context.schemas` of a step."""
        found = {
            name: [self._read(config, place, context_of) for place in places]
            for name, places in step.described_by.items()
        }
        return {name: PeerSchema(either(filter(None, shapes))) for name, shapes in found.items()}

    def _read(self, config: Config, place: Place, context_of: Callable[[ComponentSpec, str], Context]) -> Shape | None:
        if place not in self._shapes:
            peer = None
            for name, spec in _sources_and_targets(config):
                if spec.place == place:
                    with suppress(OptionError):  # the source or target reports it, and does not open
                        peer = _check_files(spec, context_of(spec, name))
            self._shapes[place] = received_shape(peer) if isinstance(peer, DescribedPeer) else None
        return self._shapes[place]


class ComponentFiles(NamedTuple):
    """The result of checking the files of sources and targets, such as a WSDL: their problems, and the peers that they
    describe by the place of the source or target.
    """

    problems: list[Problem]
    peers: dict[Place, DescribedPeer]


def check_component_files(config: Config, context_of: Callable[[ComponentSpec, str], Context]) -> list[Problem]:
    """The problems in the files of all sources and targets."""
    return read_component_files(config, context_of).problems


def read_component_files(config: Config, context_of: Callable[[ComponentSpec, str], Context]) -> ComponentFiles:
    """Calls `check_files` of each source and target, and returns the problems and the peers that the files describe. No
    adapter is opened or started.
    """
    problems: list[Problem] = []
    peers: dict[Place, DescribedPeer] = {}
    for name, spec in _sources_and_targets(config):
        if spec.component.check_files is not None:
            try:
                result = _check_files(spec, context_of(spec, name))
            except OptionError as error:
                at_cell = locate_at_cell(config, spec.error_place(error.option), error.problems[0])
                problems += [at_cell] if at_cell else locate_option_error(spec, error, config)
                continue
            if isinstance(result, DescribedPeer):
                peers[spec.place] = result
    return ComponentFiles(problems, peers)


def _check_files(spec: ComponentSpec, context: Context) -> object:
    assert spec.component.check_files is not None
    answered = isinstance(spec, SourceSpec) and spec.reply.kind == "from"
    context = replace(context, accepted_format=partial(AcceptedFormat, answered=answered))
    return spec.component.check_files(spec.options, context)


def _sources_and_targets(config: Config) -> Iterator[tuple[str, ComponentSpec]]:
    yield from ((f"route.{name}", source) for name, route in config.routes.items() for source in route.sources)
    yield from ((f"target.{name}", target) for name, target in config.targets.items())
