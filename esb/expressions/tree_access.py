"""Access to fields, items and loop elements of a tree, called by generated code."""

from collections.abc import Iterable, Mapping
from datetime import date
from decimal import Decimal
from typing import Any, Final, NoReturn

from esb.errors import ExpressionError, with_hint
from esb.expressions.operators import ABSENT, Meter, TypeMismatch, find
from esb.expressions.values import NONE, KeyedMap, Optional, describe_value
from esb.message.trees.item_scope import body_scope
from esb.message.trees.positions import numbered_parts
from esb.message.trees.tree_rules import TREE_RULES
from esb.message.xml.element_text import TEXT_KEY, element_text, is_attribute, note_cut_text
from esb.redaction import shown

MAP_TYPES: Final = (dict, Mapping)
"""For `isinstance`, which takes five times as long to find that a dict is a Mapping."""


class KeyAbsent(Exception):
    """The list or map `owner` has no such item or key."""

    def __init__(self, owner: Any, key: Any) -> None:
        super().__init__(key)
        self.owner = owner
        self.key = key


class NotBool(ExpressionError):
    """The value of a condition is neither true nor false."""

    code = "M253"

    def __init__(self, value: Any) -> None:
        super().__init__(f"{describe_value(value)} where true or false is wanted")
        self.value = value


def get_item(operand: Any, key: Any) -> Any:
    """`operand[key]`. Raises KeyAbsent or TypeMismatch."""
    if isinstance(operand, MAP_TYPES):
        if isinstance(key, str) and hasattr(operand, "__missing__"):
            return operand[key]
        if not isinstance(key, (str, bool, int, float, Decimal)) and type(operand) is not KeyedMap:
            raise TypeMismatch("[]", key)
        found = find(operand, key)
        if found is ABSENT:
            raise KeyAbsent(operand, key)
        note_cut_text(operand, key)
        return found
    if isinstance(operand, (list, tuple)):
        place = list_index(key)
        if not 0 <= place < len(operand):
            raise KeyAbsent(operand, place)
        return operand[place]
    if type(operand) is Optional:
        return get_optional_item(operand, key)
    if key == TEXT_KEY and operand in (None, ""):
        raise KeyAbsent(operand, key)
    if is_bare_element(operand, key):
        return get_item({TEXT_KEY: operand}, key)
    raise TypeMismatch("[]", operand)


def lacks_path(scope: Any, value: Any, fields: tuple[str, ...]) -> bool:
    """Whether reading these fields would certainly raise MissingField."""
    for field in fields:
        if type(value) is not dict:
            return value is None or (isinstance(value, str) and (not value or is_attribute(field)))
        if field not in value:
            rules = TREE_RULES[body_scope(scope).format]
            return rules.messages not in value  # a body of several messages may be refused
        value = value[field]
    return False


def is_bare_element(operand: Any, key: Any) -> bool:
    """Whether the key asks a single value for its text or an attribute: it is an XML element without attributes."""
    return (key == TEXT_KEY or is_attribute(key)) and isinstance(operand, (str, int, Decimal))


def position_owner(scope: Any, operand: Any) -> Any:
    """Returns the value in which a field number such as `.1` is looked up. In a format with numbered fields that is the
    operand's numbered parts, and else the operand itself.
    """
    if not TREE_RULES[body_scope(scope).format].numbered:
        return operand
    if type(operand) is Optional and operand.has_value:
        return Optional(True, numbered_parts(operand.value))
    return numbered_parts(operand)


def list_index(key: Any) -> int:
    """Returns a list index: a whole number of any number type. Raises TypeMismatch."""
    if type(key) is not bool and isinstance(key, (int, float, Decimal)) and key == int(key):
        return int(key)
    raise TypeMismatch("[]", key)


def get_optional_field(operand: Any, field: str) -> Optional:
    """`operand.?field`: none when the field is absent."""
    if isinstance(operand, MAP_TYPES):
        note_cut_text(operand, field)
        return Optional(True, operand[field]) if field in operand else NONE
    if type(operand) is Optional:
        return get_optional_field(operand.value, field) if operand.has_value else operand
    if is_bare_element(operand, field):
        return get_optional_item(operand, field)
    raise TypeMismatch(".?", operand)


def get_optional_item(operand: Any, key: Any) -> Optional:
    """`operand[?key]`: none when the item is absent."""
    if type(operand) is Optional:
        return get_optional_item(operand.value, key) if operand.has_value else operand
    if isinstance(operand, (list, tuple)):
        place = list_index(key)
        return Optional(True, operand[place]) if 0 <= place < len(operand) else NONE
    if isinstance(operand, MAP_TYPES):
        found = find(operand, key)
        note_cut_text(operand, key)
        return NONE if found is ABSENT else Optional(True, found)
    if is_bare_element(operand, key):
        return get_optional_item({TEXT_KEY: operand}, key)
    raise TypeMismatch("[?]", operand)


def has_field(operand: Any, field: str) -> bool:
    """`has(operand.field)`."""
    if isinstance(operand, MAP_TYPES):
        return field in operand
    if type(operand) is Optional:
        return operand.has_value and has_field(operand.value, field)
    if operand is None or (isinstance(operand, str) and not operand.strip()):
        return False
    if is_bare_element(operand, field):
        return field == TEXT_KEY
    raise TypeMismatch("has()", operand)


def loop_items(operand: Any, meter: Meter) -> Any:
    """Returns the items of a list or the keys of a map for a loop. Charges a step for each."""
    if isinstance(operand, (list, tuple)):
        meter.charge(len(operand))
        return operand
    operand = element_text(operand)  # a loop over one element would see the names of its attributes
    if isinstance(operand, MAP_TYPES):
        meter.charge(len(operand))
        return list(operand)
    raise TypeMismatch("loop", operand)


def loop_pairs(operand: Any, meter: Meter) -> Iterable[tuple[Any, Any]]:
    """Returns pairs for a loop with two variables: index and item, or key and value. Charges a step for each."""
    if isinstance(operand, (list, tuple)):
        meter.charge(len(operand))
        return enumerate(operand)
    if isinstance(operand, MAP_TYPES):
        meter.charge(len(operand))
        return list(operand.items())
    raise TypeMismatch("loop", operand)


def refuse_repeated(scope: Any, value: Any, place: str, others: Any, test: str = "") -> None:
    """Raises ExpressionError when XML elements of one name, or the repetitions of a numbered field, are compared with
    single values: they would never be equal. Null and "" among the `others` only ask whether there is content. None
    stands for any values. `test` is the comparison as it is written behind the field, such as `== "A"`."""
    rules = TREE_RULES[body_scope(scope).format]
    if type(value) is not list or not value or not (rules.xml or rules.numbered):
        return
    texts = [element_text(other) for other in others] if isinstance(others, (list, tuple, Mapping)) else []
    single = [text for text in texts if text not in (None, "") and not isinstance(text, (list, tuple, Mapping))]
    macro = "all" if test.startswith("!=") else "exists"
    if rules.xml and (single or others is None):
        message = f"{place} is a list of {len(value)} XML elements, and is compared with one value"
        first = f"{place}[0]"
        loop = f"{place}[*].{macro}(one, one {test})"
    elif rules.numbered and (others is None or any(text in value for text in single)):
        message = f"{place} has {len(value)} repetitions, and is compared with one value"
        first = f"{place}.1"
        loop = f"{place}.{macro}(one, one.1 {test})"
    else:
        return
    hint = f"write {first} for the first" + (f", or {loop} to compare each" if test else "")
    raise ExpressionError(with_hint(message, hint), code="M254", place=place)


def require_bool(value: Any) -> bool:
    """Returns a condition's value as a boolean, also from an XML element with attributes. Raises NotBool otherwise."""
    value = element_text(value)
    if type(value) is bool:
        return value
    raise NotBool(value)


def require_optional(value: Any, operation: str = "?") -> Optional:
    """Returns an optional unchanged. Raises TypeMismatch for any other value."""
    if type(value) is Optional:
        return value
    raise TypeMismatch(operation, value)


def unwrap_optional(value: Any) -> Any:
    """Returns the value of an optional, or None. Any other value is returned unchanged."""
    if type(value) is Optional:
        return value.value if value.has_value else None
    return value


def wrap_optional(value: Any) -> Optional:
    """Wraps a value in an optional. An optional is returned unchanged."""
    return value if type(value) is Optional else Optional(True, value)


def build_list(values: list[Any], optional: frozenset[int]) -> list[Any]:
    """Builds the list of `[a, ?b]`."""
    made: list[Any] = []
    for place, value in enumerate(values):
        if place not in optional:
            made.append(value)
        elif require_optional(value).has_value:
            made.append(value.value)
    return made


_KEY_TYPES: Final = (str, bool, int)


def build_map(entries: tuple[tuple[Any, Any], ...], optional: frozenset[int]) -> dict[Any, Any]:
    """Builds the map of `{a: b, ?c: d}`. Raises ExpressionError for a duplicate key or a key of a wrong type."""
    made: dict[Any, Any] = {}
    for place, (given, value) in enumerate(entries):
        key = given.isoformat() if type(given) is date else given
        if not isinstance(key, _KEY_TYPES):
            raise ExpressionError(
                f"a key must be a string, an integer, true or false, not {describe_value(key)}", code="M254"
            )
        if key in made:
            raise _key_twice(made, key)
        if place not in optional:
            made[key] = value
        elif require_optional(value).has_value:
            made[key] = value.value
    return made


def add_entries(made: dict[Any, Any], entries: Any, meter: Meter) -> None:
    """Adds the entries of one item of `transformMapEntry`. Raises ExpressionError for a key that is there already."""
    if not isinstance(entries, Mapping):
        raise ExpressionError(f"transformMapEntry asks for a map, not {describe_value(entries)}", code="M254")
    meter.charge(len(entries))
    for key, value in entries.items():
        if key in made:
            raise _key_twice(made, key)
        made[key] = value


def _key_twice(made: Mapping[Any, Any], key: Any) -> ExpressionError:
    if find(made, key) is ABSENT:
        return ExpressionError("a map cannot have both 1 and true, or 0 and false, as keys", code="M258")
    return ExpressionError(f"the key {shown(key)} occurs twice", code="M258")


def raise_unknown_function(name: str) -> NoReturn:
    """Raises the error for an unknown function. Only reached by expressions that were compiled without checks."""
    raise ExpressionError(f'there is no function "{name}"')


FUNCTIONS: Final = (
    get_item,
    lacks_path,
    get_optional_field,
    get_optional_item,
    has_field,
    loop_items,
    loop_pairs,
    require_bool,
    require_optional,
    unwrap_optional,
    build_list,
    build_map,
    raise_unknown_function,
    refuse_repeated,
    position_owner,
    add_entries,
)
"""Generated code calls these functions by name."""
