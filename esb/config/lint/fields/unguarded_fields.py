"""Warns of a field that a route treats as optional in one place, and needs in another (W449)."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import ways_of
from esb.expressions import ExpressionProgram
from esb.expressions.body_reads import Keys, Read
from esb.expressions.default_lines import Role, suggest_default
from esb.expressions.field_hints import with_single_quotes
from esb.groups import group_pairs
from esb.plugin.option_types import Template

_MAX_CASES: Final = 200
_GUARD_CALLS: Final = ("has(", "default(")


class FieldUse(NamedTuple):
    """The reads of one text of the configuration. A condition that `protects` lets only some messages go on."""

    place: Place
    reads: Sequence[Read]
    role: Role
    protects: bool = False


Uses = tuple[FieldUse, ...]


def check_unguarded_fields(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Warns of each field that has `has` or `default` in one text of a route, and neither in another."""
    programs = group_pairs((place, program) for place, _, program in expressions.checked)
    if any(_has_guard(found) for found in programs.values()):
        checker = GuardChecker(config, diagnostics, expressions, programs)
        for route in config.routes.values():
            checker.check(route)


def _has_guard(programs: Sequence[ExpressionProgram]) -> bool:
    return any(call in program.text for program in programs for call in _GUARD_CALLS)


def _asks_for_lack(programs: Sequence[ExpressionProgram]) -> bool:
    return any(sign in program.text for program in programs for sign in ("!has(", "== null", '== ""', "== ''"))


class GuardChecker:
    """Follows a body along each way of a route, and compares the uses of its fields."""

    def __init__(
        self,
        config: Config,
        diagnostics: Diagnostics,
        expressions: ExpressionChecker,
        programs: Mapping[Place, Sequence[ExpressionProgram]],
    ) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._expressions = expressions
        self._programs = programs
        self._is_strict = True
        """Whether the conditions of the current route hold a message that lacks a field."""
        self._reported: set[tuple[Place, Keys]] = set()

    def check(self, route: RouteSpec) -> None:
        """Checks the steps, the cases and the targets of a route."""
        self._is_strict = route.missing is not None
        uses = self._follow(route.do, ())
        if uses is None:
            return
        places = list(route.written_conditions)[:_MAX_CASES]
        cases = tuple([use for place in places for use in self._uses_at(place, "condition", protects=True)])
        # Only a case that takes the messages without the field protects the later ones.
        choice = [use._replace(protects=_asks_for_lack(self._programs[use.place])) for use in cases]
        self._compare((*uses, *choice))
        for way in islice(ways_of(route, self._config.targets), _MAX_CASES):
            last = self._follow(way.steps[len(route.do) :], (*uses, *cases), skips=cases)
            if last is not None:
                target = self._config.targets.get(way.to.name)
                texts = () if target is None else tuple(self._uses_of_target(target))
                self._compare((*last, *texts), skips=cases)

    def _follow(self, steps: Sequence[StepSpec], start: Uses, skips: Uses = ()) -> Uses | None:
        """Compares the uses of each body that these steps replace, and returns those of the last one.

        It returns None behind a contract, which says itself what is optional.
        """
        uses = start
        for step in steps:
            effect = step.effect
            if effect.contract is not None:
                return None
            uses += tuple(self._uses_at((*step.place, "if"), "condition", protects=True))
            uses += tuple(self._uses_of_step(step))
            is_edited = any(path.startswith("body") for path in effect.edits)
            if is_edited or step.inner or effect.body not in ("same", "written"):
                self._compare(uses, skips=skips)
                uses = ()
        return uses

    def _uses_at(self, place: Place, role: Role, *, protects: bool = False) -> Iterator[FieldUse]:
        if place in self._programs:
            collector = self._expressions.new_collector()
            collector.add_programs(self._programs[place])
            yield FieldUse(place, collector.reads, role, protects)

    def _uses_of_target(self, target: TargetSpec) -> Iterator[FieldUse]:
        for path, value in leaves(target.options):
            if isinstance(value, Template):
                yield from self._uses_at(target.option_place(path), "text")

    def _uses_of_step(self, step: StepSpec) -> Iterator[FieldUse]:
        collector = self._expressions.new_collector()
        collector.add_step(step)
        filters = step.effect.filters
        templates = {step.option_place(path) for path, value in leaves(step.options) if isinstance(value, Template)}
        for place, reads in group_pairs((read.place, read) for read in collector.reads).items():
            role: Role = "condition" if filters else "text" if place in templates else "field"
            if place in self._programs and place[0] != "decision":
                yield FieldUse(place, reads, role, protects=filters)

    def _compare(self, uses: Uses, *, skips: Uses = ()) -> None:
        """Reports the fields that one use guards and another needs. `skips` are checked elsewhere."""
        guards = {path: use.place for use in reversed(uses) for path in self._guarded_paths(use)}
        if not guards:
            return
        protected: set[Keys] = set()
        for use in uses:
            guarded = {path for read in use.reads if read.is_guarded for path in read.paths}
            lists = {path for read in use.reads if read.use == "list" for path in read.paths}
            bare = {path for read in use.reads if read.use == "name" and not read.is_guarded for path in read.paths}
            is_lenient = use.place[-1] == "if" or (use.role == "condition" and not self._is_strict)
            if not is_lenient and use not in skips:
                for path in sorted((bare & guards.keys()) - guarded - lists - protected):
                    self._report(use, path, guards[path])
            if use.protects:
                protected |= guarded

    def _guarded_paths(self, use: FieldUse) -> set[Keys]:
        """The whole paths that a text calls optional, without the objects above them."""
        if not _has_guard(self._programs[use.place]):
            return set()
        paths = {path for read in use.reads if read.is_guarded and read.use == "name" for path in read.paths}
        return paths - {path[:-1] for path in paths}

    def _report(self, use: FieldUse, path: Keys, guard: Place) -> None:
        suggestions = (suggest_default(program, path[-1], use.role) for program in self._programs[use.place])
        found = next(filter(None, suggestions), None)
        if found is None or (use.place, path) in self._reported:
            return
        self._reported.add((use.place, path))
        field, line = found
        where = ".".join(map(str, guard))
        message = f"{message_prefix(use.place)}a message without {field} is held here, but {where} allows for it"
        hint = f"write {line} if the field is optional"
        is_quoted = self._diagnostics.source_map.is_in_double_quotes(use.place)
        self._diagnostics.warn(use.place, "W449", message, with_single_quotes(hint) if is_quoted else hint)
