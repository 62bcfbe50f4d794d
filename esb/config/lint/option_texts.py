"""Finds the expressions and templates among the options of a component, and their places."""

from collections.abc import Iterator

from esb.config.sections.option_values import leaves
from esb.config.specs.components import ComponentSpec, Place
from esb.config.specs.targets import TargetSpec
from esb.plugin.option_types import Expression, RequestMap, Template


def option_place(spec: ComponentSpec, text: str) -> Place:
    """The place of the option that has this text as its value or key; the place of the component when none has."""
    for path, value in leaves(spec.options, all_fields=True):
        if text == (path[-1] if isinstance(value, Template | Expression) else value):
            return spec.option_place(path)
    return (*spec.place, spec.component.name)


def expressions_in(spec: ComponentSpec) -> Iterator[tuple[Template | Expression, Place]]:
    """The expressions and templates among a component's options, each with its place. Not those of maps."""
    for path, value in leaves(spec.options):
        if isinstance(value, (Template, Expression)) and not isinstance(value, RequestMap):
            yield value, spec.option_place(path)
    if isinstance(spec, TargetSpec) and spec.ask_first is not None and not spec.request_maps:
        yield from () if spec.ask_first.body is None else [(spec.ask_first.body, (*spec.place, "ask_first", "with"))]
