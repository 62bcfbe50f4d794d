"""Compares the results of a target's rewritten templates, such as the name of its files.

Deliveries have only the values of the placeholders, and not the text around them, so the templates are filled here.
"""

from collections.abc import Mapping, Sequence

from esb.config.specs.targets import TargetSpec
from esb.dry_run.replan import Replanner
from esb.engine.routing.compiled_route import fill_template
from esb.plugin.option_types import QUOTING, Template, iter_templates

Values = Mapping[str, str]


class TemplateComparison:
    """Finds the options of targets that give other texts in the new configuration."""

    def __init__(self, before: Replanner, after: Replanner) -> None:
        self._before = before
        self._after = after
        old = before.config.targets
        self._rewritten = {
            name for name, new in after.config.targets.items() if name in old and _is_rewritten(old[name], new)
        }

    def is_rewritten(self, target: str) -> bool:
        """Whether a template of the target has another text, apart from its address."""
        return target in self._rewritten

    def gives_order(self, target: str) -> bool:
        """Whether the order key of a rewritten target is made of its placeholders, and only stands for their result."""
        if target not in self._rewritten:
            return False
        keys = (side.config.targets[target].overwrites for side in (self._before, self._after))
        return all(key is not None and not callable(key) for key in keys)

    def list_changed(self, target: str, values: Sequence[tuple[Values, Values]]) -> list[str]:
        """Names the options of a rewritten target that differ for any of these old and new planned values."""
        if target not in self._rewritten:
            return []
        old = self._before.config.targets[target]
        new = self._after.config.targets[target]
        changed = []
        for option in new.options.__struct_fields__:
            was = getattr(old.options, option)
            now = getattr(new.options, option)
            if _has_templates(was, now) and any(self._differ(was, now, *pair) for pair in values):
                changed.append("address" if option == new.component.main else option)
        return changed

    def _differ(self, was: object, now: object, old: Values, new: Values) -> bool:
        try:
            return _fill(self._before, was, old) != _fill(self._after, now, new)
        except KeyError:  # a value was not planned
            return was != now


def _has_templates(*options: object) -> bool:
    return any(True for option in options for _ in iter_templates(option))


def _is_rewritten(old: TargetSpec, new: TargetSpec) -> bool:
    if type(old.options) is not type(new.options):
        return False
    options = (option for option in getattr(new.options, "__struct_fields__", ()) if option != new.component.main)
    pairs = ((getattr(old.options, option), getattr(new.options, option)) for option in options)
    return any(was != now and (isinstance(was, Template) or isinstance(now, Template)) for was, now in pairs)


def _fill(side: Replanner, option: object, values: Values) -> object:
    """Returns the texts of an option's templates by their paths, or else the option itself. Raises KeyError."""
    services = side.requests.services
    if services is None or not _has_templates(option):
        return option
    return {
        path: fill_template(services.environment.compile_template(template), QUOTING[type(template)], values)
        for path, template in iter_templates(option)
    }
