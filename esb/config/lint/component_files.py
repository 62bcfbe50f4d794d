"""Lets sources and targets read the files that describe their peer, such as a WSDL, to find the problems in them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from msgspec.structs import replace

from esb.config.lint.linter import locate_option_error
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, SourceSpec
from esb.errors import OptionError, Problem
from esb.plugin.context import Context
from esb.plugin.sources import AcceptedFormat


def check_component_files(config: Config, context_of: Callable[[ComponentSpec, str], Context]) -> list[Problem]:
    """Calls each `check_files`. Nothing is opened or started."""
    problems: list[Problem] = []
    for name, spec in _sources_and_targets(config):
        if spec.component.check_files is not None:
            answered = isinstance(spec, SourceSpec) and spec.reply.kind == "from"
            context = replace(context_of(spec, name), accepted_format=partial(AcceptedFormat, answered=answered))
            try:
                spec.component.check_files(spec.options, context)
            except OptionError as error:
                problems += locate_option_error(spec, error, config)
    return problems


def _sources_and_targets(config: Config) -> Iterator[tuple[str, ComponentSpec]]:
    yield from ((f"route.{name}", source) for name, route in config.routes.items() for source in route.sources)
    yield from ((f"target.{name}", target) for name, target in config.targets.items())
