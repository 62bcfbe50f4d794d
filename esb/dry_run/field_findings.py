"""The findings of `esb explain` about fields: unused ones, misspelt names, and loops without a list."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from esb.config.contracts.contract import field_path
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep
from esb.engine.routing.watches.absence_watch import suggestion
from esb.engine.routing.watches.route_reads import PointKey, RouteReads
from esb.errors import join_first
from esb.expressions.body_reads import Keys
from esb.message.trees.tree_rules import TreeRules

_MAX_FIELDS: Final = 12
"""Fields that one line names at most."""


class FieldFindings:
    """Finds missing and unused fields in the bodies that reach each point of a route, such as a step or a condition.

    A point gets one body, or one for each part of a split message.
    """

    def __init__(self, route: CompiledRoute) -> None:
        self._points = RouteReads(route).points
        self._trees: dict[PointKey, list[Any]] = defaultdict(list)
        self._formats: dict[PointKey, str] = {}
        self._builders: set[PointKey] = set()
        self._named: set[tuple[int, Keys]] = set()

    def add(self, key: PointKey, tree: Any, format: str, *, builds: bool = False) -> None:
        """Records the body with which a message has reached a step or condition, to check its fields later. With
        `builds`, the step there has built a new body from it, and may have left fields out.
        """
        if key in self._points and isinstance(tree, (Mapping, list)):
            self._trees[key].append(tree)
            self._formats[key] = format
            self._builders.update([key] if builds else ())

    def take(self, key: PointKey) -> Iterator[tuple[str, str]]:
        """Yields the missing and the unused fields of the bodies at one step or condition, each as a label and a text.

        A missing field is reported only at the first place that reads it.
        """
        if key not in self._trees:
            return
        point = self._points[key]
        trees = self._trees[key]
        for absence in point.body.absences(point.reads, trees, TreeRules.of(self._formats[key])):
            if (id(point.body), absence.path) not in self._named:
                self._named.add((id(point.body), absence.path))
                name = "no items" if absence.is_list else "missing"
                result = " is missing, so a loop has no items" if absence.is_list else ""
                yield name, f"{field_path(absence.path)}{result}{suggestion(absence)}"
        if key not in self._builders:
            return
        unused = point.body.unused(leaf_paths(trees))
        if unused:
            yield "never used", join_paths(unused)


def builds_body(step: CompiledStep) -> bool:
    """Whether a step makes something new of the fields that it reads: a map, or a template of the whole body."""
    is_template = step.members.add_reads is not None and step.effect.body != "same"
    return is_template or step.effect.map is not None or step.members.fields_read is not None


def join_paths(paths: Sequence[Keys]) -> str:
    """Lists the first field paths in the syntax of expressions, and counts the others."""
    return join_first([field_path(path) for path in paths], _MAX_FIELDS)


def leaf_paths(tree: Any, above: Keys = ()) -> Iterator[Keys]:
    """Yields the path of each value in a plain tree once. List elements have the path of their list."""
    if isinstance(tree, Mapping) and tree:
        for key, value in tree.items():
            yield from leaf_paths(value, (*above, str(key)))
    elif isinstance(tree, list) and tree:
        yield from dict.fromkeys(path for item in tree for path in leaf_paths(item, above))
    elif above:
        yield above
