"""Reduces routes to the steps and fields that compute the keys which their targets overwrite. Pure functions.

A message with a wrong price passes such a reduced route, and its plan shows which article it would have overwritten.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.map_fields import Computed, Fixed, MapEntry, MapSpec
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.sections.overwrites import find_overwritten
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.routing.held_row_keys import with_fewer_types
from esb.plugin.option_types import Expression, Template

_OPTIONAL: Final = re.compile(r"[.\[]\?|\boptional\.")


def reduce_to_keys(config: Config, routes: Sequence[RouteSpec], *, to_all: bool) -> Config:
    """Returns a configuration with only these routes, reduced to the steps and fields that the keys at their targets
    need.

    With `to_all` it has no cases and filters, because they may read the wrong value. Each message then goes to all
    recipients.
    """
    reduction = _Reduction(config, to_all)
    while True:
        known = len(reduction.words)
        reduced = reduction.reduce(routes)
        if len(reduction.words) == known:
            return reduced


class _Reduction:
    """Removes the steps and map fields that are not needed to compute the keys of the records that targets overwrite.

    A field stays if its name is among the `words` of the expressions that have stayed. That may be more than the keys
    need.
    """

    def __init__(self, config: Config, to_all: bool) -> None:
        self._config = config
        self._to_all = to_all
        self._maps: set[str] = set()
        self._has_columns = False
        self.words = {"rows", "body"}

    def reduce(self, routes: Sequence[RouteSpec]) -> Config:
        """Runs one round of removing the steps and map fields that the targets' record keys do not need.

        A round may add `words`, so the caller repeats it until they stay the same.
        """
        config = self._config
        names = {to.name for route in routes for to in route.recipients} & config.targets.keys()
        targets = {name: self._reduce_target(config.targets[name]) for name in names}
        reduced = {route.name: self._reduce_route(route) for route in routes}
        maps = {name: self._reduce_map(config.maps[name]) for name in list(self._maps)}
        return replace(config, routes=reduced, targets={**config.targets, **targets}, maps={**config.maps, **maps})

    def _reduce_target(self, target: TargetSpec) -> TargetSpec:
        key = find_overwritten(self._config, target)
        self._has_columns |= callable(key)
        self._add_words([*getattr(key, "fields", ()), *getattr(key, "scope", ()), target.order_by])
        self._add_words(code for text in _list_code(target) for code in re.findall("{.*?}", text))
        return replace(target, do=self._reduce_steps(target.do))

    def _reduce_route(self, route: RouteSpec) -> RouteSpec:
        if self._to_all:
            of_cases = [replace(to, do=(*case.do, *to.do)) for case in route.cases for to in case.to]
            route = replace(route, cases=(), table=None, decision=None, number_keys=None, to=(*route.to, *of_cases))
        self._add_words(route.conditions.values())
        cases = tuple(replace(it, do=self._reduce_steps(it.do), to=self._reduce_to(it.to)) for it in route.cases)
        return replace(route, do=self._reduce_steps(route.do), cases=cases, to=self._reduce_to(route.to))

    def _reduce_to(self, recipients: Sequence[RecipientSpec]) -> tuple[RecipientSpec, ...]:
        self._add_words(to.choice.selector for to in recipients if to.choice)
        return tuple(replace(to, do=self._reduce_steps(to.do)) for to in recipients)

    def _reduce_steps(self, steps: Sequence[StepSpec]) -> tuple[StepSpec, ...]:
        needed = [step for step in steps if self._is_needed(step)]
        for step in needed:
            path = step.main_value if step.effect.body == "parts" else None
            self._add_words([step.condition, path, *_list_code(step)])
            self._maps.update(filter(None, [step.effect.map]))
        return tuple(with_fewer_types(step, self._is_named) if step.effect.body == "read" else step for step in needed)

    def _is_needed(self, step: StepSpec) -> bool:
        effect = step.effect
        if effect.is_check or effect.only_logs:
            return False
        if effect.body != "same" or step.component.stateful or (effect.removes and self._has_columns):
            return True
        paths = (*effect.sets, *effect.removes, *effect.protects, *effect.reveals)
        return any(map(self._is_named, paths)) if paths else not self._to_all

    def _reduce_map(self, spec: MapSpec) -> MapSpec:
        reduced = replace(spec, entries=tuple(self._reduce_entries(spec.entries)))
        self._add_words(it.text for it in reduced.expressions)
        self._maps.update(reduced.inner_maps)
        self.words.update(f"map {name}" for name in reduced.inner_maps)  # asks for another round
        return reduced

    def _reduce_entries(self, entries: Sequence[MapEntry]) -> Iterator[MapEntry]:
        """Yields the entries of a map that are needed to compute the keys of the records that targets overwrite.

        If a key depends on the columns of a row, the other fields stay with a constant value. Only its own value shows
        whether an optional field is present. With `to_all` it counts as present.
        """
        for entry in entries:
            if entry.role == "copy" or self._is_named(entry.path[-1]):
                yield entry
            elif entry.role == "field" and self._has_columns:
                is_optional = isinstance(entry.value, Computed) and _OPTIONAL.search(entry.value.text)
                yield entry if is_optional and not self._to_all else replace(entry, value=Fixed(0, entry.value.place))

    def _add_words(self, texts: Iterable[str | None]) -> None:
        self.words.update(_split_words(" ".join(filter(None, texts))))

    def _is_named(self, path: str) -> bool:
        """Whether a field may be needed to compute a record's key: the last name of its path is among the collected
        `words`.
        """
        return self.words.issuperset(_split_words(path.rpartition(".")[2]))


def _list_code(spec: StepSpec | TargetSpec) -> list[str]:
    """Lists the expressions and templates in the options of a step or target."""
    return [value for _, value in leaves(spec.options) if isinstance(value, (Expression, Template))]


def _split_words(text: str) -> Collection[str]:
    return re.findall(r"\w+", text.lower())
