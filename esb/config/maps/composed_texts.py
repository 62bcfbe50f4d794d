"""Marks the texts that a map or a `set` composes. A writer respells a copied 2.0 as a number, but not a constant."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from esb.config.maps.mapping import CompiledMap, MappedList
from esb.config.model import Config
from esb.config.tables.lookup import Lookup
from esb.config.ways import steps_of_routes
from esb.expressions.syntax.syntax_tree import Call, Index, ListLiteral, Macro, MapLiteral, Name, Select
from esb.expressions.values import Optional
from esb.message.values.typed_values import ComposedText

type Places = bool | Mapping[str, Places]
"""Whether a value is composed, or the same for each field of an object. A list has the places of its items."""
_BESIDE_THE_BODY: Final = ("var", "header", "source", "message")
_KEEP_A_COPY: Final = ("trim", "squeeze", "replace", "default", "optional", "orValue", "required")


def respells_numbers(config: Config) -> bool:
    """Whether any write step reformats the numeric strings that were copied from the message. Only such a configuration
    needs its composed texts marked.
    """
    return any(step.effect.body == "written" and "own numbers" in step.codec_traits for step in steps_of_routes(config))


def with_composed_cells(config: Config) -> Config:
    """Returns the configuration in which each text cell of digits in a lookup or decision table is a ComposedText. Such
    cells are codes, and a writer must not reformat them. A row from a database is marked when it is found.
    """
    lookups = {
        name: replace(table, rows=with_codes(table.rows)) if isinstance(table, Lookup) else table
        for name, table in config.lookups.items()
    }
    decisions = {
        name: replace(table, rules=tuple(replace(rule, gives=with_codes(rule.gives)) for rule in table.rules))
        for name, table in config.decisions.items()
    }
    return replace(config, lookups=lookups, decisions=decisions)


def with_codes(cells: Any) -> Any:
    return with_composed_texts(cells, True, str.isdigit)


def places_in_map(mapping: CompiledMap | MappedList) -> Places:
    """Returns which fields of a map's result are composed texts, and not copies from the body."""
    if isinstance(mapping, MappedList):
        return _fields_of(mapping.mapping)[MappedList.KEY]
    return _fields_of(mapping)


def _fields_of(mapping: CompiledMap, within: frozenset[str] = frozenset()) -> dict[str, Places]:
    if mapping.name in within:
        return {}
    places: dict[str, Any] = {}
    for field in mapping.entries:
        if field.role == "field":
            owner = places
            for key in field.path[:-1]:
                owner[key] = owner[key] if isinstance(owner.get(key), dict) else {}
                owner = owner[key]
            if field.maker is not None:
                owner[field.path[-1]] = _fields_of(field.maker(), within | {mapping.name})
            else:
                owner[field.path[-1]] = field.program is None or places_in(field.program.tree)
    return places


def places_in(node: Any) -> Places:
    """Returns which parts of an expression's value are composed texts, and not copies from the body."""
    match node:
        case MapLiteral(entries=entries):
            return {getattr(key, "value", ""): places_in(value) for key, value in entries}
        case Macro(name="map", arguments=(*_, item)) | ListLiteral(items=(item, *_)):
            return places_in(item)
        case Select(operand=operand) | Index(operand=operand):
            places = places_in(operand)
            return places if isinstance(places, bool) else all(inner is True for inner in places.values())
        case Call(name="split" | "regex.extract" | "translate"):
            return True
        case Call() | Macro() if node.name in _KEEP_A_COPY:
            return places_in(node.operand or node.arguments[0])
    return node.type == "string" or (isinstance(node, Name) and node.name in _BESIDE_THE_BODY)


def _may_be_number(text: str) -> bool:
    return not text[:1].isalpha()


def with_composed_texts(value: Any, places: Places, is_wanted: Callable[[str], bool] = _may_be_number) -> Any:
    """Returns the value with each wanted string at these places wrapped in a ComposedText, so that a writer does not
    reformat it as a number.
    """
    if not places:
        return value
    if type(value) is dict:
        return {
            key: with_composed_texts(item, places is True or places.get(key, False), is_wanted)
            for key, item in value.items()
        }
    if type(value) is list:
        return [with_composed_texts(item, places, is_wanted) for item in value]
    if type(value) is Optional and value.has_value:
        return Optional(True, with_composed_texts(value.value, places, is_wanted))
    return ComposedText(value) if places is True and type(value) is str and is_wanted(value) else value
