"""Checks the database of each SQL lookup by the rules of the adapter that reads it."""

from importlib.util import find_spec
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.tables.lookups import list_lookup_databases
from esb.config.specs.components import ComponentSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.errors import OptionError, Problem
from esb.plugin.extras import install_hint

_KEY_OF_OPTION: Final = frozendict({"sql": "url", "query": "sql"})
"""The options of the adapter that have another name in a lookup."""


def check_lookup_databases(config: Config, diagnostics: Diagnostics) -> None:
    """Reports wrong addresses, logins and queries, and missing drivers.

    An address in a secret is checked when the lookup is read.
    """
    for spec in list_lookup_databases(config):
        component = spec.component
        assert component.check and component.warnings and component.needs_with
        if spec.main_value.startswith("secret:"):
            continue
        try:
            component.check(spec.options)
        except OptionError as error:
            diagnostics.problems.append(replace(_locate(error, spec, config), code="E691"))
            continue
        for warning in component.warnings(spec.options):
            diagnostics.problems.append(replace(_locate(warning, spec, config), severity="warning"))
        for module, extra in component.needs_with(spec.options).items():
            if find_spec(module) is None:
                message = f"{message_prefix(spec.place)}its database needs a package that is not installed"
                diagnostics.add_machine_problem((*spec.place, "url"), "E204", message, install_hint(extra, module))


def _locate(error: OptionError, spec: ComponentSpec, config: Config) -> Problem:
    problem = error.problems[0]
    place = (*spec.place, _KEY_OF_OPTION.get(error.option, error.option))
    return config.locate(place, replace(problem, message=message_prefix(spec.place) + problem.message))
