"""Lets sources and targets read the files that describe their peer, such as a WSDL, to find the problems in them."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, Protocol, runtime_checkable

from msgspec.structs import replace

from esb.config.lint.linter import locate_option_error
from esb.config.lint.named_files import locate_at_cell
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, Place, SourceSpec
from esb.errors import OptionError, Problem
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
            answered = isinstance(spec, SourceSpec) and spec.reply.kind == "from"
            context = replace(context_of(spec, name), accepted_format=partial(AcceptedFormat, answered=answered))
            try:
                result = spec.component.check_files(spec.options, context)
            except OptionError as error:
                at_cell = locate_at_cell(config, spec.error_place(error.option), error.problems[0])
                problems += [at_cell] if at_cell else locate_option_error(spec, error, config)
                continue
            if isinstance(result, DescribedPeer):
                peers[spec.place] = result
    return ComponentFiles(problems, peers)


def _sources_and_targets(config: Config) -> Iterator[tuple[str, ComponentSpec]]:
    yield from ((f"route.{name}", source) for name, route in config.routes.items() for source in route.sources)
    yield from ((f"target.{name}", target) for name, target in config.targets.items())
