"""Finds the sections that a route needs, and so its tables."""

import re
from collections.abc import Mapping
from typing import Final

from esb.config.model import Config
from esb.config.specs.components import Place
from esb.config.specs.routes import RouteSpec
from esb.config.tools.affected_routes import used_places
from esb.config.ways import steps_of, with_inner_steps

_LOOKUP_CALL: Final = re.compile(r"""lookup\((?:\s|\\[nt]?)*(?:["']([\w-]+))?""")


def used_sections(config: Config, route: RouteSpec, files: Mapping[str, bytes]) -> set[Place]:
    """Returns the configuration's sections that a route needs, including its decision tables and lookups.

    A lookup whose name is computed may be any lookup.
    """
    places = set(used_places(config, route))
    targets = config.find_targets(config.names.stored("target", str(at[1])) for at in places if at[0] == "target")
    of_targets = [step for target in targets for step in target.do]
    steps = *steps_of(route, config.targets), *with_inner_steps(of_targets)
    decisions = {step.effect.decision for step in steps}
    places |= {("decision", name) for name in decisions if name}
    text = str([config.raw_values.get(str(place[0]), {}).get(place[1]) for place in places])
    templates = [name for name in files if name.startswith("maps/") and name.removeprefix("maps/") in text]
    names = set(_LOOKUP_CALL.findall(text + "".join(files[name].decode("utf-8", "replace") for name in templates)))
    parts = {str(place[1]) for place in places if place[0] in ("route", "target")}
    names |= {config.rows[name].lookup for name in parts if name in config.rows}
    return places | {("lookup", name) for name in (config.lookups if "" in names else names)}
