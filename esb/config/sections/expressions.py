"""Compiles and checks the expressions of the configuration, and reports each problem at its place in the file."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from datetime import MAXYEAR, MINYEAR, datetime
from typing import Any, Final, Literal
from zoneinfo import ZoneInfo

from esb.config.lint.step_reads import StepReads
from esb.config.lint.table_columns import missing_in_calls
from esb.config.model import Config, Place
from esb.config.sections.holidays import holidays_in
from esb.config.sections.lookups import expression_functions
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.expressions import Environment, ExpressionProblems, Finding, Program, TemplateProgram
from esb.expressions.date_functions import DateFunctions
from esb.expressions.time_checks import review_written
from esb.message.config_format import ConfigFormat
from esb.plugin.registry import Registry
from esb.redaction import Secrets, is_secret

Scope = Literal["message", "item", "answer", "batch", "source"]
MESSAGE_VARIABLES: Final = frozenset(
    {"body", "raw", "header", "source", "part", "parent", "message", "now", "today", "var", "local"}
)
_VARIABLES: Final[Mapping[Scope, frozenset[str]]] = {
    "message": MESSAGE_VARIABLES,
    "item": MESSAGE_VARIABLES | {"item"},
    "answer": frozenset({"status", "reply", "var"}),
    "batch": frozenset({"status", "reply", "i", "var"}),
    "source": frozenset({"state", "status", "header", "body", "item", "Link"}),
}
"""The variables of an expression by scope: about a message, in a map that `each` uses, in a target's `ok`, in the
`each` of its batches, and in a source, which has no message yet."""
_IDENTIFIER: Final = re.compile(r"\w+")
_LOOKUP_CALL: Final = re.compile(r"""\blookup\(\s*(["'])([^"']*)\1""")
"""A call of `lookup` with the name of the lookup."""
_BARE_UUID: Final = re.compile(r"(?<![\w.:])uuid\(\s*\)")
_SCOPE_HINTS: Final = {
    "item": "item exists only in a map that each uses, and in a set whose path has [*] or another choice",
    "status": "status and reply exist only in the ok of a target",
    "reply": "status and reply exist only in the ok of a target",
}
_LOGIN_HEADERS: Final = frozenset({"authorization", "proxy-authorization", "cookie", "x-api-key", "api-key"})
_MAP_FIELD_HINT: Final = 'write { text = "EUR" } or { each = CEL, map = "NAME" }'


def build_environment(config: Config, registry: Registry) -> Environment:
    """The environment in which a bus with this configuration compiles expressions. It is used to open steps without
    running them."""
    return environment_of(config, expression_functions(config, registry), ConfigFormat(config.format))


def environment_of(
    config: Config,
    functions: Mapping[str, Callable[..., Any]],
    format: ConfigFormat,
    variables: frozenset[str] | None = None,
    secrets: Secrets | None = None,
) -> Environment:
    """An environment with the budget, the time zone, the holidays and the secrets of a configuration."""
    zone, holidays = bus_time_zone(config), holidays_in(config.holiday_files)
    secrets = secrets or Secrets(config.secrets, config.folder)
    return Environment(functions, config.bus.budget, zone, variables, format=format, secrets=secrets, holidays=holidays)


def bus_time_zone(config: Config) -> ZoneInfo:
    """`[bus] time_zone`; UTC when it is not a valid one."""
    try:
        return ZoneInfo(config.bus.time_zone)
    except (KeyError, ValueError, OSError):
        return ZoneInfo("UTC")


def warnings_of_written(program: Program, config: Config, *, as_text: bool) -> list[Finding]:
    """The warnings for an expression whose value goes into a message, or with `as_text` into a text."""
    zone, format = bus_time_zone(config), ConfigFormat(config.format)
    return [*program.warnings, *review_written(program.tree, zone, format, as_text=as_text)]


def with_bus_times(value: Any, config: Config) -> Any:
    """A value of `[var]` with its timestamps as functions give them: in format 2 in the time zone of the bus."""
    if isinstance(value, Mapping):
        return {name: with_bus_times(item, config) for name, item in value.items()}
    if isinstance(value, list):
        return [with_bus_times(item, config) for item in value]
    if isinstance(value, datetime) and MINYEAR < value.year < MAXYEAR:
        return DateFunctions(bus_time_zone(config), ConfigFormat(config.format)).result_time(value)
    return value


def _texts_of(fields: Mapping[str, Any], place: Place) -> Iterator[tuple[Place, str]]:
    """The expressions of a map with their places."""
    for key, value in fields.items():
        if isinstance(value, str):
            yield (*place, key), value
        elif isinstance(value, Mapping) and set(value) != {"text"}:
            yield from _texts_of(value, (*place, key))


class ExpressionChecker:
    """Compiles and checks expressions. Problems of a text are cached, however often it is used."""

    def __init__(self, config: Config, registry: Registry, diagnostics: Diagnostics) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._registry = registry
        self.checked: list[tuple[Place, int, Program]] = []
        """Each valid expression with its place, and its offset in the text there."""
        self._body_maps: set[str] = set()
        self._problems: dict[tuple[str, bool, Scope], ExpressionProblems] = {}
        functions = expression_functions(config, registry)
        self._environments = {
            scope: environment_of(config, functions, ConfigFormat(config.format), variables)
            for scope, variables in _VARIABLES.items()
        }

    def parse_expression(self, text: str, scope: Scope = "message") -> Program | None:
        """Compiles an expression; None when it is invalid."""
        found = self._compile(text, False, scope)
        return found if isinstance(found, Program) else None

    def parse_template(self, text: str) -> TemplateProgram | None:
        """Compiles a template; None when it is invalid."""
        found = self._compile(text, True, "message")
        return found if isinstance(found, TemplateProgram) else None

    def parse_all(self, text: str, template: bool) -> list[Program]:
        """The expression, or all expressions of a template."""
        if not template:
            found = self.parse_expression(text)
            return [] if found is None else [found]
        filled = self.parse_template(text)
        return [] if filled is None else [part for part in filled.segments if not isinstance(part, str)]

    def new_collector(self) -> StepReads:
        """A collector for the fields of the body that texts read."""
        return StepReads(self._config, self._environments["item"])

    def parse_in_any_scope(self, text: str, template: bool) -> list[Program]:
        """Like `parse_all`, also for an expression over an item or over a response."""
        if template:
            return self.parse_all(text, True)
        found = self.parse_expression(text, "item") or self.parse_expression(text, "batch")
        return [] if found is None else [found]

    def check(self, text: str, place: Place, *, template: bool, scope: Scope = "message") -> None:
        """Reports the problems of a text at its place."""
        if template and "{" not in text and "}" not in text:
            return
        known = self._config.raw_values.get("lookup", {})  # a lookup with an invalid file is defined too
        for found in _LOOKUP_CALL.finditer(text):
            if found[2] not in known:
                message = f'{message_prefix(place)}no lookup named "{found[2]}"'
                hint = suggest_name(found[2], known)
                self._diagnostics.add(place, "E355", message, hint, offset=found.start(2))
            reason = self._diagnostics.unavailable_reason(("lookup", found[2]))
            if reason is not None:
                self._diagnostics.unavailable.setdefault(place, reason)
        if _LOOKUP_CALL.search(text):
            self._check_lookup_columns(text, place, template, scope)
        if isinstance(problems := self._compile(text, template, scope), ExpressionProblems):
            for finding in problems.findings:
                hint = self._improve_hint(finding.hint, text, finding.offset, finding.length, place)
                message = f"{message_prefix(place)}{finding.message}"
                left_out = self._left_out_plugin(finding, text)
                if left_out:
                    self._diagnostics.add_unavailable(
                        place, finding.code, message, left_out, left_out, offset=finding.offset
                    )
                    continue
                self._diagnostics.add(
                    place, finding.code, message, hint, offset=finding.offset, severity=finding.severity
                )  # fmt: skip
        else:
            self._report_warnings(problems, place)

    def _report_warnings(self, compiled: Program | TemplateProgram, place: Place) -> None:
        parts = [compiled] if isinstance(compiled, Program) else compiled.segments
        as_text = isinstance(compiled, TemplateProgram)
        is_written = as_text or place[0] == "map" or "set" in place[2:-1]
        for program in (part for part in parts if isinstance(part, Program)):
            begin = max(compiled.text.find(program.text), 0)
            self.checked.append((place, begin, program))
            warnings = warnings_of_written(program, self._config, as_text=as_text) if is_written else program.warnings
            for found in warnings:
                message = message_prefix(place) + found.message
                self._diagnostics.warn(place, found.code, message, found.hint, offset=begin + found.offset)

    def _check_lookup_columns(self, text: str, place: Place, template: bool, scope: Scope) -> None:
        for program in self.parse_all(text, True) if template else filter(None, [self.parse_expression(text, scope)]):
            for item in missing_in_calls(program.tree, self._config):
                message = f"{message_prefix(place)}{item.message}"
                self._diagnostics.warn(place, item.code, message, item.hint, offset=None if template else item.offset)

    def _left_out_plugin(self, finding: Finding, text: str) -> str:
        """The reason for leaving out the plugin of an unknown function; "" for any other problem."""
        word = _IDENTIFIER.match(text, finding.offset)
        plugin = self._registry.refused_plugin(word[0]) if finding.code == "E222" and word is not None else None
        return "" if plugin is None else f"the plugin {plugin.name} was not loaded: {plugin.refused}"

    def _compile(self, text: str, template: bool, scope: Scope) -> Program | TemplateProgram | ExpressionProblems:
        key = (text, template, scope)
        if key in self._problems:
            return self._problems[key]
        environment = self._environments[scope]
        try:
            return environment.compile_template(text) if template else environment.compile(text)
        except ExpressionProblems as problems:
            self._problems[key] = problems
            return problems

    def _improve_hint(self, hint: str, text: str, offset: int, length: int, place: Place) -> str:
        word = text[offset : offset + length]
        if place[0] == "map" and text.isidentifier() and text != "item" and not hint.startswith("did you mean"):
            return f'for the text write {{ text = "{text}" }}'
        return _SCOPE_HINTS.get(word, hint)

    def is_literal_secret(self, name: str, text: str) -> bool:
        """Whether this is a constant value under a name that stands for a secret."""
        secret = name.lower() in _LOGIN_HEADERS or is_secret(name)
        return secret and bool(text.strip()) and not text.startswith("secret:") and "{" not in text

    def add_body_map(self, name: str) -> None:
        """Marks a map as one that builds a body, so that it has no `item`."""
        self._body_maps.add(name)

    def check_decisions(self) -> None:
        """Checks the expressions that the conditions of decision tables are compared with."""
        for name, decision in self._config.decisions.items():
            for column, text in decision.when.items():
                self.check(text, ("decision", name, "when", column), template=False)

    def check_maps(self) -> None:
        """Checks the fields of every map. A map that only an `each` uses has the variable `item`."""
        for name, spec in self._config.maps.items():
            scope: Scope = "message" if name in self._body_maps else "item"
            self._check_map_fields(spec.fields, ("map", name), scope)
            if "uuid" not in self._registry.functions:
                self._warn_of_equal_uuids(spec.fields, ("map", name), scope)

    def _warn_of_equal_uuids(self, fields: Mapping[str, Any], place: Place, scope: Scope) -> None:
        """Warns where `uuid()` is meant to give several values: in a map for items, or in a second field."""
        places = [here for here, text in _texts_of(fields, place) for _ in _BARE_UUID.findall(text)]
        for here in places if scope == "item" else places[1:]:
            hint = "write uuid(item.id) with a field that differs" if scope == "item" else 'write uuid("a name")'
            self._diagnostics.warn(here, "W770", f"{message_prefix(here)}uuid() has one value for a message", hint)

    def _check_map_fields(self, fields: Mapping[str, Any], place: Place, scope: Scope) -> None:
        """Checks map fields: a string is CEL, `{ text = }` a text, `{ each = CEL, map = NAME }` a list, any other `{
        ... }` an object."""
        for key, value in fields.items():
            here: Place = (*place, key)
            if isinstance(value, str):
                self.check(value, here, template=False, scope=scope)
            elif isinstance(value, Mapping):
                self._check_nested_field(value, here, scope)
            elif isinstance(value, (list, float)) or type(value).__module__ == "datetime":
                message = f"{message_prefix(place)}{key} has an invalid value"
                self._diagnostics.add(here, "E174", message, "write CEL in quotes, a number, true or false")

    def _check_nested_field(self, value: Mapping[str, Any], place: Place, scope: Scope) -> None:
        keys = set(value)
        if keys == {"text"} and isinstance(value["text"], str):
            return
        if keys == {"each", "map"} and isinstance(value["each"], str):
            self.check(value["each"], (*place, "each"), template=False, scope=scope)
            if str(value["map"]) not in self._config.maps:
                message = f'{message_prefix(place)}no map named "{value["map"]}"'
                hint = suggest_name(str(value["map"]), self._config.maps)
                self._diagnostics.add((*place, "map"), "E207", message, hint, offset=0)
        elif keys & {"text", "each"}:
            self._diagnostics.add(
                place, "E174", f"{message_prefix(place)}a field of a map cannot have this value", _MAP_FIELD_HINT
            )
        else:
            self._check_map_fields(value, place, scope)
