"""Checks `was` of routes and targets."""

from collections.abc import Mapping

from esb.config.model import Config
from esb.config.toml.diagnostics import Diagnostics
from esb.config.toml.structs import check_name


def check_former_names(config: Config, diagnostics: Diagnostics) -> None:
    """Reports E277 for each invalid `was`: one in a template, one that is the part's own name, one that two parts
    share, or one that leads in a circle.
    """
    for name, template in config.templates.items():
        if "was" in template.route:
            message = f'template "{name}": was cannot be in a template, because it belongs to one route'
            diagnostics.add(("template", name, "route", "was"), "E277", message, "write it in the renamed route")
    made = {f"{name}-dead-letters": f"{target.was}-dead-letters" for name, target in config.targets.items()}
    routes = {name: route.was for name, route in config.routes.items() if route.was != made.get(name)}
    _check_kind("route", routes, diagnostics)
    _check_kind("target", {name: target.was for name, target in config.targets.items()}, diagnostics)


def _check_kind(kind: str, former: Mapping[str, str | None], diagnostics: Diagnostics) -> None:
    stated = {name: was for name, was in former.items() if was is not None}
    for name, was in stated.items():
        place = (kind, name, "was")
        check_name(was, place, diagnostics)
        fault = _find_fault(name, stated)
        if fault is not None:
            message, hint = fault
            diagnostics.add(place, "E277", f'{kind} "{name}": {message}', hint)


def _find_fault(name: str, former: Mapping[str, str]) -> tuple[str, str] | None:
    """Checks the former name (`was`) of a route or target. Returns the error message and the hint, or None if it is
    valid.
    """
    was = former[name]
    if was == name:
        return "was has the present name, not a former one", "write the name before the rename, or leave it out"
    first = next(other for other in former if former[other] == was)
    if first != name:
        return (
            f'"{first}" also has was = "{was}"',
            "keep was only in the one that takes over the stored state of the old name",
        )
    chain = [name]
    while was in former and was not in chain:
        chain.append(was)
        was = former[was]
    if was == name:
        return (
            f"was leads in a circle: {' -> '.join([*chain, name])}",
            "swap the names in two changes, with a temporary third name",
        )
    return None
