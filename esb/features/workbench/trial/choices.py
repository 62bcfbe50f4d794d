"""Finds the fields of a route's maps that the sender's schema has in a choice, and their counterparts in the other
branches: `xs:choice`, derived types, `oneOf` and `anyOf`."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any, Final

from msgspec import Struct

from esb.config.contracts.folder import ContractFolder
from esb.config.lint.fields.known_fields import path_keys
from esb.config.lint.fields.step_reads import StepReads
from esb.config.map_fields import Computed
from esb.config.model import Config
from esb.config.ways import BY_STEPS, steps_of
from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.expressions.body_reads import Keys, Value, Variables
from esb.expressions.syntax.syntax_tree import Index, Select
from esb.features.new_map.expression import field_step
from esb.message.shapes.rivals import list_rivals
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape

_LAST_STEP: Final = re.compile(r"(\.\w+|\[[^\[]*\])$")
_Place = tuple[str | int, ...]


class _Fork(Struct, frozen=True):
    """An alternative branch of a schema's choice, at a field that a rule reads.

    `step` is that field, within the path `whole`. `companions` are the further fields of the field's own branch.
    `counterpart` is the name that can take the field's place, or "". With `is_read`, a rule reads the counterpart
    already. With `is_alike`, the counterpart has each field that `whole` has.
    """

    step: Any
    whole: Any
    companions: Collection[str]
    counterpart: str
    is_read: bool
    is_alike: bool


class _StepPaths(StepReads):
    """Collects the fields that a route's steps read, and notes for each `.name` or `[index]` in an expression the
    body's paths that it can mean.
    """

    def __init__(self, config: Config, environment: Environment) -> None:
        super().__init__(config, environment)
        self.steps: Final = defaultdict[_Place, list[tuple[Any, list[Keys]]]](list)

    def follow(self, node: Any, variables: Variables) -> Value:
        value = super().follow(node, variables)
        if isinstance(node, (Select, Index)):
            self.steps[self.place].append((node, [reference.path for reference in value]))
        return value


class Choices:
    """Finds where the maps of a route read a field that the sender's schema has in a choice of branches.

    The schemas are loaded on first use.
    """

    def __init__(self, config: Config, route: str, environment: Environment) -> None:
        self._config = config
        self._environment = environment
        # A branch that only a copy or a request reads is still missing in the result.
        self._steps = steps_of(config.routes[route], config.targets, without=BY_STEPS)

    @cached_property
    def _paths(self) -> _StepPaths:
        paths = _StepPaths(self._config, self._environment)
        for step in (step for step in self._steps if step.effect.map is not None):
            paths.add_step(step)
        return paths

    @cached_property
    def _bodies(self) -> list[Shape]:
        """The schemas that a route's body can have: those of its reads and checks, and of the parts of a split."""
        folder = ContractFolder(self._config.contracts_folder, compiled=self._config.compiled_schemas)
        shapes: list[Shape] = []
        for step in self._steps:
            if step.effect.body == "parts":
                shapes += [shape.at(path_keys(str(step.main_value))) for shape in shapes]
            elif name := step.effect.shape or (step.effect.is_check and step.effect.contract):
                shapes.append(folder.shape(name))
        return shapes

    def read_others(self, rule: Computed) -> str:
        """Rewrites a map's expression with `default()`, so that it also reads a field's alternatives in a schema's
        choice.

        Branches that a rule reads already are skipped. Returns "" if there is nothing to add.
        """
        text = rule.text
        others = defaultdict[tuple[int, int], dict[str, None]](dict)
        for fork in (fork for fork in self._list_forks(rule) if fork.counterpart and not fork.is_read):
            owner = _LAST_STEP.sub("", text[fork.whole.start : fork.step.end])
            other = owner + field_step(fork.counterpart, "") + text[fork.step.end : fork.whole.end]
            others[fork.whole.start, fork.whole.end][other] = None
        done = len(text)
        for start, end in sorted(others, reverse=True):
            if end <= done:  # else another path is within this one
                paths = ", ".join([text[start:end], *others[start, end]])
                text, done = f"{text[:start]}default({paths}){text[end:]}", start
        return text if others else ""

    def loses_branch(self, rule: Computed, error: ExpressionError) -> bool:
        """Whether making a rule optional would lose a value that another branch of the schema's choice may have under
        another name.

        That is not so for a field which its own branch lacks, where the sample has that branch.
        """
        for fork in self._list_forks(rule):
            is_failing = error.text == rule.text
            owner = getattr(error, "owner", None)
            is_below = is_failing and fork.step.end <= error.offset < fork.whole.end
            is_here = is_failing and fork.step.operand.end <= error.offset < fork.step.end
            is_beside = is_here and isinstance(owner, dict) and not owner.keys().isdisjoint(fork.companions)
            if not (is_below or is_beside or (fork.is_read and fork.is_alike)):
                return True
        return False

    def _list_forks(self, rule: Computed) -> Iterator[_Fork]:
        """Yields the alternative branches for each field that a map's expression reads in a schema's choice.

        Paths that the expression guards are left out.
        """
        steps = self._paths.steps[rule.place]
        reads = (read for read in self._paths.reads if read.place == rule.place and not read.is_guarded)
        needed = {path for read in reads if read.use == "name" for path in read.paths}
        for step, paths in ((node, paths) for node, paths in steps if isinstance(node, Select)):
            whole = step
            for node, _ in steps:  # an operand is noted before its node
                whole = node if node.operand is whole else whole
            rest = next((its[0][len(paths[0]) :] for node, its in steps if node is whole and its and paths), ())
            for path in needed.intersection(paths):
                yield from self._list_forks_at(rule, step, whole, path, rest)

    def _list_forks_at(self, rule: Computed, step: Any, whole: Any, path: Keys, rest: Keys) -> Iterator[_Fork]:
        above = path[:-1]
        name = path[-1]
        parents = (body.at(above) for body in self._bodies)
        owner = next((parent for parent in parents if parent.field(name)), UNKNOWN_SHAPE)
        is_many = "[*]" in rule.text[step.start : step.end]  # each item has its own branch
        for own, others in list_rivals(owner, name):
            other = min(others) if len(own) == len(others) == 1 else name if rest else ""
            mine = owner.at((name, *rest))
            its = owner.at((other, *rest))
            fits = other != name and not is_many and _has_path(owner, (other, *rest)) and _is_same_kind(mine, its)
            is_read = self._is_read(rule.place, (*path, *rest), (*above, other, *rest))
            is_alike = fits and mine.fields().keys() <= its.fields().keys()
            yield _Fork(step, whole, own - {name}, other if fits else "", is_read, is_alike)

    def _is_read(self, place: _Place, own: Keys, other: Keys) -> bool:
        """Whether the maps already read `other`, a field's counterpart in the alternative branch of a schema's choice.

        It counts in the rule at `place`, or in a rule that takes its value and does not read `own`.
        """
        reads = self._paths.reads
        both = {read.place for read in reads if own in read.paths}
        return any(
            read.place == place or (read.use != "name" and read.place not in both)
            for read in reads
            if other in read.paths
        )


def _has_path(shape: Shape, path: Keys) -> bool:
    return shape.at(path[:-1]).field(path[-1]) is not None or (path[-1] == "#text" and shape.at(path).known)


def _is_same_kind(one: Shape, other: Shape) -> bool:
    return one.type == other.type and (bool(one.type) or bool(one.fields()) == bool(other.fields()))
