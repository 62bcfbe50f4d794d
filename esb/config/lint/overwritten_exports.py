"""Finds the targets at which the new rows of an export would replace those of its earlier runs."""

import re
from typing import Final

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.overwrites import find_overwritten, key_values
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import OUTSIDE_TO, targets_of

_OF_MESSAGE: Final = re.compile(r"(?<![\w.])(?:body|header|local|parent|part|uuid|message\.id)\b")


def check_overwritten_exports(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W995 if a source sends each row only once, and a target replaces what it has got before."""
    graph = RouteGraph(config.routes, edges=("handover", "topic"))
    for route in config.routes.values():
        for source in (source for source in route.sources if "awaits delivery" in source.traits):
            for target in targets_of(config, graph.reached([route.name]), without=OUTSIDE_TO):
                if hint := _find_cure(config, target):
                    message = f'route "{route.name}": each export has only new rows, and can replace the earlier ones'
                    message += f' at target "{target.name}"'
                    waive_if = "the receiver always takes the rows before the next export"
                    diagnostics.block(source.place, "W995", message, hint, waive_if=waive_if)


def _find_cure(config: Config, target: TargetSpec) -> str:
    """Returns the hint for a target at which a run replaces the one before, or ""."""
    if "whole lists" in target.traits:
        return "remove replace from the target"
    key = find_overwritten(config, target)
    if key is None or callable(key) or any(map(_OF_MESSAGE.search, key_values(key))):
        return ""
    if getattr(target.options, "exists", "") == "replace":
        return 'write exists = "wait" in the target, or put {message.id} into its name'
    return "put {message.id} into the address of the target"
