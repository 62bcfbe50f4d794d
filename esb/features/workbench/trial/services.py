"""The services of a trial. They have no secret and no stored body, and their maps go on after an error."""

import secrets
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import SystemClock
from esb.config.map_fields import Each
from esb.config.maps.compiler import MapCompiler
from esb.config.maps.mapping import CompiledMap, MappedField, MappedList
from esb.config.maps.scopes import NamedScope, Scope
from esb.config.model import Config
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.purpose import MissedRow
from esb.engine.routing.row_use import noting_missed_rows
from esb.engine.routing.scoped_programs import ScopedMapping
from esb.errors import BudgetExceeded, MessageError, StepTimeout
from esb.message.bodies.comparison import Keys
from esb.message.message import Message
from esb.message.trees.item_scope import ONE_ITEM
from esb.plugin.registry import Registry
from esb.redaction import PluginReference

_STAND_IN: Final = secrets.token_urlsafe(32)
"""The value of every secret. With a real key an expression could show the value of a token."""


class Item(Struct, frozen=True):
    """The list item that a map's `each` loop is working on: its position from 1, the name of its list, and its
    value.
    """

    number: int
    list_name: str
    value: Any


class FieldError(Struct, frozen=True):
    """The error of one field of a map.

    `items` lead from the body to the failing item, and `path` is the field's place in the result.
    """

    field: MappedField
    error: MessageError
    items: tuple[Item, ...]
    path: Keys
    missed: MissedRow | None


def without_secrets(config: Config) -> Config:
    """The configuration with a random value for each secret."""
    stand_in = PluginReference("trial:")
    stand_in.read = lambda: _STAND_IN
    return replace(config, secrets=dict.fromkeys(config.secrets, stand_in))


class TrialServices(BusServices):
    """The bus services for a trial: without real secrets, and with maps that continue after an error.

    `errors` collects the errors of all fields of maps. Without `is_tolerant` a map ends at its first error.
    """

    def __init__(self, config: Config, registry: Registry) -> None:
        super().__init__(without_secrets(config), registry, SystemClock())
        self.only_previews = self.is_tolerant = True
        self.errors: list[FieldError] = []
        self._compiler = MapCompiler(config.maps, self.environment)

    def mapping(self, name: str, each: str | None = None, by: str | Sequence[str] = (), /) -> ScopedMapping:
        if each is None:
            return TolerantMapping(self._compiler.compile(name), self)
        return TolerantMapping(self._compiler.compile_list(Each.of_options(each, by, name, ())), self)

    def load_body(self, reference: str, /) -> None:
        """Loads no stored body, because it may have hidden values."""


class TolerantMapping(ScopedMapping):
    """A map that leaves out the fields which fail."""

    def __init__(self, mapping: CompiledMap | MappedList, services: TrialServices) -> None:
        super().__init__(mapping, services)
        self._compiled = mapping
        self._trial = services

    def apply(self, message: Message, /) -> Any:
        try:
            return super().apply(message)
        except StepTimeout, BudgetExceeded:
            raise
        except MessageError:
            if not self._trial.is_tolerant:
                raise
            walk = FieldWalk(self._trial.errors.append)
            scope = self._trial.scope(message)
            count = len(self._trial.errors)
            if isinstance(self._compiled, MappedList):
                tree = walk.apply(self._compiled.mapping, scope, (), ()).get(MappedList.KEY, [])
            else:
                tree = walk.apply(self._compiled, scope, (), ())
            if len(self._trial.errors) == count:  # no single field fails
                raise
            return tree


class FieldWalk:
    """Evaluates a map field by field and item by item, and reports each error."""

    def __init__(self, report: Callable[[FieldError], None]) -> None:
        self._report = report

    def apply(self, mapping: CompiledMap, scope: Scope, items: tuple[Item, ...], above: Keys) -> dict[str, Any]:
        """Evaluates a map, reports each field that fails, and returns the tree of the other fields."""
        for let in (field for field in mapping.entries if field.role == "let"):
            compute = partial(self._evaluate, let, items=items, path=let.path) if let.inner else let.evaluate_named
            scope = NamedScope(scope, let.path[0], compute, let.value_path)
        tree: dict[str, Any] = {}
        for field in (field for field in mapping.entries if field.role != "let"):
            path = (*above, *field.path)
            with noting_missed_rows() as missed:
                try:
                    field.put(tree, self._evaluate(field, scope, items, path))
                except StepTimeout, BudgetExceeded:
                    raise
                except MessageError as error:
                    self._report(FieldError(field, error, items, path, missed[-1] if missed else None))
        return tree

    def _evaluate(self, field: MappedField, scope: Mapping[str, Any], items: tuple[Item, ...], path: Keys) -> Any:
        if field.inner is None or field.program is None:
            return field.evaluate(scope)
        inner = field.inner()
        made = []
        for index, one in enumerate(field.each.scopes(scope)):
            name = next((name for name in reversed(one.item_names) if name and name != ONE_ITEM), field.path[-1])
            item = Item(index + 1, f"group of {name}" if field.by else name, one["item"])
            made.append(self.apply(inner, one, (*items, item), (*path, index)))
        return made
