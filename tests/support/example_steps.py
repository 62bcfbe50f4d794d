"""The example of a step component, as the configuration gives it."""

from msgspec import convert
from msgspec.structs import fields

from esb.config.specs.components import StepSpec
from esb.plugin.option_types import decode_option
from esb.testing.plugin_checks.examples import Example


def example_step(component) -> StepSpec:
    given = Example(component).options
    given = {**given, component.main: given[component.name]}
    own = {field.encode_name for field in fields(component.options)}
    options = convert({key: given[key] for key in own & given.keys()}, component.options, dec_hook=decode_option)
    return StepSpec(component=component, options=options, place=())
