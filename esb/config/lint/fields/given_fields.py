"""Finds the fields of `source`, `part`, `parent` and `var` that an expression reads, and that nothing gives it."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

from esb.config.contracts.waivers import WAIVED_KEY
from esb.config.lint.fields.fields_read import FieldPath, fields_read
from esb.config.lint.fields.variables import VariableUse, route_readings
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.components import Place, SourceSpec, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics, closest_name, suggest_name
from esb.config.ways import steps_of, with_inner_steps
from esb.errors import Problem, build_problem
from esb.expressions import ExpressionProgram
from esb.expressions.syntax.syntax_tree import field_text
from esb.message.source_names import SOURCE_KEY
from esb.plugin.component import ANY_FIELD

Keys = tuple[str, ...]
Fields = frozenset[Keys]
"""Paths that begin with the name of a variable. Any field may stand below the end of a path."""

_MENTION: Final = re.compile(r"\b(source|part|parent|var)\s*[.\[]")
_CALLER_FIELDS: Final = ("caller", "scopes", "claims")
_RESPONSE_FIELDS: Final = ("target", "delivery", "status", "headers")
_DEAD_LETTER_FIELDS: Final = ("target", "delivery", "route", "reason")
_SENT_FIELDS: Final = ("name", "path", "query")
"""The fields of a message from `esb send`, and of a digest."""
_PART_FIELDS: Final = ("index", "count", "last", "line")
_OCCASIONAL: Final = frozenset(("source", name) for name in (*_SENT_FIELDS, *_CALLER_FIELDS))
"""Fields that any route may ask for: `esb send` gives them, or the `auth` of another environment."""
_KEEP_IN_VARIABLE: Final = 'keep the value in a variable: { set = { "local.NAME" = ... } }'
_GIVERS: Final = frozendict(
    source="no source or step gives",
    part="no split gives",
    parent="no split carries",
    var="[var] does not have",
)


class Unknown(NamedTuple):
    """A warning about a field that nothing provides, with the position of its name in the expression."""

    message: str
    hint: str
    offset: int


def fields_of_source(source: SourceSpec) -> frozenset[str]:
    """The fields of `source` in the messages of one source, with those of its callers."""
    declared = source.source_fields
    if declared is None:
        return frozenset((ANY_FIELD,))
    is_inbound = source.auth is not None and {"http", "login"}.isdisjoint(source.traits)
    return declared.union(_CALLER_FIELDS if is_inbound else ())


def check_given_fields(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Reports W470 for each field of `source`, `part`, `parent` or `var` that an expression reads and that nothing
    provides.
    """
    given = GivenFields(config)
    for route, (text, place, _, is_template, _) in given.readings:
        if isinstance(text, str):
            for program in expressions.parse_in_any_scope(text, is_template):
                for message, hint, offset in given.unknown_in(program, route, place):
                    if place[0] == "map" and hint.startswith("write carry"):
                        hint = f"write outer for the item around this one, or {hint}"
                    diagnostics.block(
                        place,
                        "W470",
                        message,
                        hint,
                        offset=max(text.find(program.text), 0) + offset,
                        waive_if="the field is meant to be absent",
                    )


class GivenFields:
    """Knows which fields of `source`, `part`, `parent` and `var` the messages of each route can have. Only for parts
    the order of the steps counts.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._by_route: dict[str, Fields] = {}

    @cached_property
    def readings(self) -> list[tuple[RouteSpec, VariableUse]]:
        """The steps of all routes, and their texts that mention `source`, `part`, `parent` or `var`, each with its
        route.
        """
        return [
            (route, reading)
            for route, reading in route_readings(self._config)
            if not isinstance(reading.subject, str) or _MENTION.search(reading.subject)
        ]

    @cached_property
    def _users(self) -> Mapping[Place, dict[str, RouteSpec]]:
        """For each place of a step or an expression in the configuration, the routes that use it, by name."""
        users: dict[Place, dict[str, RouteSpec]] = defaultdict(dict)
        for route, reading in self.readings:
            users[reading.place][route.name] = route
        return users

    @cached_property
    def _whole_places(self) -> frozenset[tuple[str, Place]]:
        """The places in the configuration at which expressions lack the variable `part`: before a split, and after its
        parts are joined. Each comes with the name of its route.
        """
        return frozenset((route.name, reading.place) for route, reading in self.readings if reading.is_whole)

    @cached_property
    def _part_places(self) -> frozenset[Place]:
        return frozenset(reading.place for _, reading in self.readings if not reading.is_whole)

    @cached_property
    def _senders(self) -> Mapping[str, list[RouteSpec]]:
        """For each route, the routes that hand over to it or call it. Their messages keep their `source` fields."""
        routes = self._config.routes
        senders = RouteGraph(routes, ("handover", "call")).preceding()
        return {name: [routes[other] for other in names] for name, names in senders.items()}

    @cached_property
    def _response_routes(self) -> frozenset[str]:
        routes = self._config.routes.values()
        return frozenset(to.response for route in routes for to in route.recipients if to.response)

    def warnings_of_step(self, step: StepSpec, programs: Sequence[ExpressionProgram]) -> Iterator[Problem]:
        """Yields W470 for the unknown fields in expressions that are known only when their step is opened."""
        for program in (program for program in programs if _MENTION.search(program.text)):
            for route in self._users[step.place].values():
                for message, hint, _ in self.unknown_in(program, route, step.place):
                    problem = build_problem("W470", message, hint, waive_if="the field is meant to be absent")
                    yield self._config.locate((*step.place, step.component.name), problem, None)

    def unknown_in(self, program: ExpressionProgram, route: RouteSpec, place: Place) -> Iterator[Unknown]:
        """The unknown fields of an expression. Where several routes share it and it can do without a field, one route
        that has the field is enough."""
        is_conditional = place[0] in ("steps", "decision") or (place[0] == "target" and "do" in place)
        for root in dict.fromkeys(_MENTION.findall(program.text)):
            paths = fields_read(program.tree, root)
            guarded = {path.keys for path in paths if path.guarded}
            for path in paths:
                is_guarded = any(path.keys[:end] in guarded for end in range(1, len(path.keys) + 1))
                routes = self._users[place].values() if is_guarded or is_conditional else [route]
                known = frozenset().union(*map(self._fields_of, routes), _OCCASIONAL if is_guarded else ())
                if found := _find_unknown(root, path._replace(guarded=is_guarded), known):
                    yield found._replace(message=f'route "{route.name}": {found.message}')
                elif root in ("part", "parent") and (route.name, place) in self._whole_places:
                    is_shared = (is_guarded or is_conditional) and place in self._part_places
                    if not is_shared:
                        message = (
                            f'route "{route.name}": the message is not a part of a split here, so it has no {root}'
                        )
                        yield Unknown(message, _KEEP_IN_VARIABLE, path.offsets[0])

    def _fields_of(self, route: RouteSpec) -> Fields:
        if route.name not in self._by_route:
            names = self._source_fields(route, set())
            fields: set[Keys] = {("source",) if name == ANY_FIELD else ("source", *name.split(".")) for name in names}
            for split in (step for step in with_inner_steps(route.do) if step.effect.body == "parts"):
                fields.update(("part", name) for name in _PART_FIELDS)
                carry = getattr(split.options, "carry", None)
                fields.update([("parent",)] if carry is None else [("parent", name) for name in carry])
            self._by_route[route.name] = frozenset(fields.union(_paths_in(self._config.var, ("var",))))
        return self._by_route[route.name]

    def _source_fields(self, route: RouteSpec, seen: set[str]) -> set[str]:
        """Returns the fields of `source` that a route's messages can have, also from other routes and from steps. Any
        field is possible in a route that nothing in this configuration sends to.
        """
        seen.add(route.name)
        config = self._config
        senders = self._senders.get(route.name, ())
        names = set[str]().union(*map(fields_of_source, route.sources))
        names.update(_RESPONSE_FIELDS if route.name in self._response_routes else ())
        for target in config.targets.values():
            if target.dead_letters == route.name:
                names.update(_DEAD_LETTER_FIELDS, ["name"] if target.copies_original else [])
        names.update(_SENT_FIELDS if route.name == config.defaults.digests else ())
        if not (route.sources or senders or names) or route.name in config.stopped_routes:
            names.add(ANY_FIELD)
        for sender in senders:
            names.update(() if sender.name in seen else self._source_fields(sender, seen))
        names.update(*(step.added_fields for step in steps_of(route, config.targets)))
        return names | {WAIVED_KEY} | ({SOURCE_KEY} if len(route.sources) > 1 else set())


def _paths_in(section: Mapping[str, Any], above: Keys) -> Iterator[Keys]:
    for key, value in section.items():
        yield from _paths_in(value, (*above, key)) if isinstance(value, Mapping) and value else [(*above, key)]


def _find_unknown(root: str, path: FieldPath, known: Iterable[Keys]) -> Unknown | None:
    """The first name of a path that is not known. An environment may add to `[var]`, so a guarded read of it counts
    only beside a similar name."""
    keys = (root, *path.keys)
    below = [field for field in known if field[0] == root]
    for depth in range(1, len(keys)):
        if keys[:depth] in below:
            return None
        names = {field[depth] for field in below} - {WAIVED_KEY}
        below = [field for field in below if field[depth] == keys[depth]]
        if not below:
            if root == "var" and path.guarded and not closest_name(keys[depth], names):
                return None
            written = root + "".join(map(field_text, keys[1 : depth + 1]))
            return Unknown(f"{_GIVERS[root]} {written}", _hint(root, keys[depth], names), path.offsets[depth - 1])
    return None


def _hint(root: str, name: str, names: set[str]) -> str:
    if root == "source" and name in _CALLER_FIELDS:
        return 'add auth = "NAME" to the source, which then gives this field'
    if names or root in ("source", "var"):
        return suggest_name(name, names)
    return "only the parts of a split have it" if root == "part" else f"write carry = {{ {name} = '...' }} in a split"
