"""Follows the rows of files and tables through each route, to find the columns that the configuration names."""

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from esb.config.columns.lineage import NO_ROW, ColumnCollector, Lineage, any_of, row_of
from esb.config.contracts.folder import ContractFolder
from esb.config.map_fields import Computed, Each, Fixed
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import each_of_step
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec
from esb.config.ways import steps_of_routes
from esb.errors import OptionError
from esb.message.csv.column_names import DeclaredName, SetName, UsedColumns
from esb.message.trees.tree_path import TreePath
from esb.plugin.option_types import Expression, RequestMap, Template
from esb.plugin.remote_steps import requested_route

_COLUMN_OPTIONS: Final = ("columns", "types", "sum")
"""The options of a format with rows that name columns."""
_BODY: Final = ("body",)


def with_named_columns(config: Config, folder: Path) -> Config:
    """Returns the configuration with `named_columns`: the columns of each file and table that its routes refer to.

    The columns of lookups and decision tables get the spelling of these references. `folder` has the contracts and
    templates.
    """
    if not (config.lookups or config.decisions or any(map(_reads_rows, steps_of_routes(config)))):
        return config
    flow = _Flow(config, folder)
    for name in config.routes:
        flow.columns.in_raw.clear()
        flow.enter_route(name, NO_ROW)
    named = flow.columns.named
    for place in flow.sent_unchanged:
        if named.setdefault(place, set()):
            flow.columns.whole.add(place)
    return replace(
        config,
        named_columns={
            place: frozenset(names) if place in flow.columns.whole else UsedColumns(names)
            for place, names in named.items()
        },
        lookups={name: table.with_columns(named["lookup", name]) for name, table in config.lookups.items()},
        decisions={name: table.with_columns(named["decision", name]) for name, table in config.decisions.items()},
    )


def _has_columns(step: StepSpec) -> bool:
    return not step.codec_traits.isdisjoint(("delimited", "packed"))


def _reads_rows(step: StepSpec) -> bool:
    return _has_columns(step) and step.effect.body == "read"


def _names_its_columns(step: StepSpec) -> bool:
    """Whether a step uses only the columns in its options, its map or its table. Its requests are followed apart."""
    effect = step.effect
    is_template = hasattr(step.options, "text") and hasattr(step.options, "file")  # see `_text_template`
    if effect.map or effect.lookup or effect.decision or step.inner or is_template:
        return True
    return effect.body in ("same", "parts") and effect.reads_only_options and not effect.contract


def _keys_of(path: str) -> tuple[str, ...]:
    """The root and the names of a path. A header, or an invalid path, is a variable of its own."""
    with suppress(ValueError):
        parsed = TreePath.parse(path, ("body", "local"), choices=True)
        return parsed.root, *parsed.keys
    return (path,)


class _Flow:
    """Walks through the routes and their steps, and collects the columns that they name. In its methods, `owner` is the
    route or target of the steps, such as `route.orders`.
    """

    def __init__(self, config: Config, folder: Path) -> None:
        self.columns = ColumnCollector()
        self.sent_unchanged: set[Place] = set()  # the reads whose file a target gets as it came
        self._files: list[Lineage] = []  # the body behind each read
        self._config = config
        self._folder = folder
        self._shape = cache(ContractFolder(folder / "contracts", compiled=config.compiled_schemas).shape)
        self._entered: dict[Place, list[Lineage]] = {}
        self._within: list[Place] = []

    def _is_new(self, place: Place, scope: Lineage) -> bool:
        """Records a visit of a route or a target in the search for column names, and returns whether it must be
        searched. It need not in a cycle, or when an earlier visit had variables from the same tables.
        """
        seen = self._entered.setdefault(place, [])
        if place in self._within or scope in seen:
            return False
        seen.append(scope)
        return True

    def enter_route(self, name: str | None, body: Lineage) -> None:
        """Collects the columns that a route names, for a body with this lineage."""
        route = self._config.routes.get(name or "")
        if route is None or not self._is_new(route.place, body):
            return
        self._within.append(route.place)
        owner = f"route.{name}"
        leading = next((at for at, step in enumerate(route.do) if not step.effect.is_leading), len(route.do))
        scope = self._follow(route.do[:leading], NO_ROW.with_field(_BODY, body), owner)
        self._add_keys(route, scope)
        scope = self._follow(route.do[leading:], scope, owner)
        self._send(route.to, scope, owner)
        for text in route.conditions.values():
            self.columns.add_expression(text, scope)
        for case in route.cases:
            self._send(case.to, self._follow(case.do, scope, owner), owner)
        self._within.pop()

    def _add_keys(self, route: RouteSpec, scope: Lineage) -> None:
        for text in (route.once, route.order_by, *route.keys.values(), *(source.once for source in route.sources)):
            self.columns.add_template(text, scope)

    def _send(self, recipients: Sequence[RecipientSpec], scope: Lineage, owner: str) -> None:
        for to in recipients:
            self.columns.add_template(to.choice.selector if to.choice else None, scope)
            sent = self._follow(to.do, scope, owner)
            self._deliver(to.name, sent)
            if (topic := self._config.topics.get(to.topic or "")) is not None:
                self.columns.add_template(topic.partition_by, sent)
                self.columns.add_whole(sent)
                self._add_contract(topic.contract, sent)

    def _deliver(self, name: str, scope: Lineage, request: Lineage | None = None) -> None:
        """Follows a message to a target or to `route:NAME`. `request` is sent in place of its body."""
        self.enter_route(requested_route(name), request or scope.fields["body"])
        target = self._config.targets.get(name)
        if target is None or not self._is_new(target.place, scope.with_field(["with"], request or NO_ROW)):
            return
        self._within.append(target.place)
        scope = self._follow(target.do, scope, f"target.{name}")
        self.columns.add_template(target.order_by, scope)
        self.columns.add_whole(*self._add_options([target.options, target.ask_first], scope).values())
        body = request or scope.fields["body"]
        self._add_body_fields(target, body)
        takes_by_name = target.component.takes_fields is not None
        if request is None and target.component.body_fields is None and any(body is file for file in self._files):
            self.sent_unchanged |= body.tables
        elif not (takes_by_name and self._body_fields(target, body)):
            self.columns.add_whole(request or scope)
        for other in target.linked_targets:
            self._deliver(other, scope, request)
        self._within.pop()

    def _follow(self, steps: Sequence[StepSpec], scope: Lineage, owner: str) -> Lineage:
        """Collects the columns that these steps name, and returns the lineages of the variables after them."""
        for step in steps:
            self.columns.add_expression(step.condition, scope)
            after = self._after_step(step, scope, owner)
            scope = after if step.condition is None else any_of(scope, after)
        return scope

    def _after_step(self, step: StepSpec, scope: Lineage, owner: str) -> Lineage:
        """Collects the table columns that one step refers to, and returns from which tables each variable may come
        after the step.
        """
        effect = step.effect
        if not _names_its_columns(step):
            self.columns.add_whole(scope)
        if _reads_rows(step):
            self.columns.in_raw.add(step.place_in(owner))
            row = row_of(step.place_in(owner))
            scope = scope.with_field(_BODY, row.with_field(["rows"], row))
            self._files.append(scope.fields["body"])
        values = self._add_step(step, scope)
        if step.inner:
            return any_of(*(self._follow(inner, scope, owner) for inner in step.inner))
        if effect.body == "parts":
            part = self.columns.add_path(scope, _keys_of(f"body.{step.main_value.removeprefix('body.')}"))
            scope = scope.with_field(_BODY, part).with_field(["parent"], Lineage(fields=values))
            self._add_options(step.options, scope)
        result = self._result_of(step, scope, step.place_in(owner))
        for path in effect.sets:
            scope = scope.with_field(_keys_of(path), values.get(path, result))
        # Code that declares no effect may rely on the header as it came, and the fields of its result are its own.
        is_code = effect.body == "unknown" and not effect.sets and not step.callees
        return scope.with_field(_BODY, result) if effect.body == "mapped" or is_code else scope

    def _add_step(self, step: StepSpec, scope: Lineage) -> dict[str, Lineage]:
        """Notes the table columns that a step refers to. Returns, by option key, from which tables the value of each
        expression and request may come.
        """
        effect = step.effect
        body = scope.fields["body"]
        values = self._add_options(step.options, scope)
        if effect.map is None:
            self.columns.add_whole(*values.values())
        self._add_body_fields(step, body)
        self._add_contract(effect.contract or effect.shape, scope)
        self.columns.add_template(self._text_template(step), scope)
        for path in effect.edits:
            if path not in effect.sets:
                self.columns.add_expression(path, scope)
            elif path in values:  # `into` always makes a new field
                self.columns.add_set_path(path, scope)
        if _has_columns(step):
            for key in _COLUMN_OPTIONS:
                names = step.option("codec_options", {}).get(key, ())
                self.columns.add_columns(body, map(DeclaredName, names) if _reads_rows(step) else names)
        for name in (*step.callees, *step.target_names):
            self._deliver(name, scope, values.get("with"))
        return values

    def _result_of(self, step: StepSpec, scope: Lineage, place: Place) -> Lineage:
        """Returns from which tables the result of a step's map, lookup or decision table may come."""
        effect = step.effect
        if (decision := self._config.decisions.get(effect.decision or "")) is not None:
            for text in decision.when.values():
                self.columns.add_expression(text, scope)
            return row_of(("decision", decision.name), place)
        if effect.lookup in self._config.lookups:
            return row_of(("lookup", str(effect.lookup)), place)
        each = each_of_step(step)
        return self._add_map(effect.map or "", scope) if each is None else self._add_value(each, scope)

    def _add_options(self, options: Any, scope: Lineage) -> dict[str, Lineage]:
        """Notes the table columns that options refer to. Returns, by option key, from which tables the value of each
        expression and request may come. An expression whose key is a path has the variable `item`.
        """
        values = {}
        for path, text in leaves(options):
            key = str(path[-1])
            if isinstance(text, RequestMap):
                values[key] = self._add_map(text.name, scope)
            elif isinstance(text, Template):
                self.columns.add_template(text, scope)
                values[key] = scope.fields["body"] if text == "{body}" else NO_ROW
            elif isinstance(text, Expression):
                item = self.columns.add_path(scope, _keys_of(key)[:-1])
                values[key] = self.columns.add_expression(text, scope.with_field(["item"], item))
        return values

    def _add_map(self, name: str, scope: Lineage) -> Lineage:
        """Notes the columns that a map names, and returns the lineage of its result."""
        spec = self._config.maps.get(name)
        result = NO_ROW
        if spec is None or spec.place in self._within:
            return result
        self._within.append(spec.place)
        for entry in spec.entries:
            value = self._add_value(entry.value, scope)
            if entry.role == "let":
                scope = scope.with_field(entry.path, value)
            elif entry.role == "copy":
                result = any_of(result, NO_ROW.with_field(entry.path, value))
            else:
                self.columns.add_path(result, map(SetName, entry.path))
                result = result.with_field(entry.path, value)
        self._within.pop()
        return result

    def _add_value(self, value: Computed | Fixed | Each, scope: Lineage) -> Lineage:
        if not isinstance(value, Each):
            return self.columns.add_expression(value.text, scope) if isinstance(value, Computed) else NO_ROW
        scope = scope.with_item(self._add_value(value.items, scope))
        for key in value.by:
            self.columns.add_whole(self._add_value(key, scope))
        return self._add_map(value.map, scope)

    def _add_body_fields(self, spec: ComponentSpec, body: Lineage) -> None:
        self.columns.add_columns(body, self._body_fields(spec, body))

    def _body_fields(self, spec: ComponentSpec, body: Lineage) -> list[str]:
        if spec.component.body_fields is not None and body.has_rows:
            with suppress(OptionError):
                return list(spec.component.body_fields(spec.options))
        return []

    def _add_contract(self, name: str | None, scope: Lineage) -> None:
        if name is not None and scope.fields["body"].has_rows:
            self.columns.add_shape(scope.fields["body"], self._shape(name))

    def _text_template(self, step: StepSpec) -> str:
        """The template in the option `text`, or in a `file` of a folder `maps`. Its step reports a wrong file."""
        file = Path(os.path.normpath(Path(step.folder or "", str(getattr(step.options, "file", "")))))
        if "maps" in file.parts and ".." not in file.parts and not file.is_absolute():
            with suppress(OSError, ValueError):
                return (self._folder / file).read_text("utf-8-sig")
        return str(getattr(step.options, "text", ""))
