"""Finds the `default(PATH, VALUE)` for each field whose lack holds a message.

Each line is tried: the expression is evaluated again with it, which also shows the next field that is lacking. The
lines consist of the expression's own text and a constant, so they have no value of the message.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, Final, Literal, NamedTuple

from esb.errors import ExpressionError, MessageError, MissingField
from esb.expressions.body_reads import GUARDS
from esb.expressions.empty_values import leaves_undecided
from esb.expressions.no_value import has_no_text
from esb.expressions.null_fields import find_subject
from esb.expressions.program import Defaults, ExpressionProgram
from esb.expressions.syntax.syntax_tree import Call, Index, Logic, Macro, Name, Select, Ternary, children
from esb.message.guesses import without_guesses
from esb.message.trees.missing_names import find_other_case
from esb.message.xml.element_text import element_text

Role = Literal["field", "value", "condition", "number", "text", "name"]
"""What the result of an expression is for. A `field` of a map may be null, and a `name` may not be empty."""

_FALLBACKS: Final[Mapping[Role, Any]] = frozendict(
    {"field": None, "value": None, "condition": False, "number": 0, "text": "", "name": "none"}
)
_CALCULATIONS: Final = ("+", "-", "*", "/", "%", "-_", "<", "<=", ">", ">=")
_OF_NUMBERS: Final = ("int", "uint", "decimal", "double", "round", "roundEven", "abs", "floor", "ceil")
_TIMES: Final = ("day", "timestamp", "duration")
_MAX_FIELDS: Final = 20
"""The fields that are searched in one expression."""

Ancestry = tuple[Any, ...]
"""A node, followed by the nodes around it up to the whole expression."""


class DefaultLine(NamedTuple):
    """A text to paste, and the expression into which it belongs."""

    line: str
    expression: str


def find_defaults(
    program: ExpressionProgram, scope: Mapping[str, Any], role: Role, cause: ExpressionError | None = None
) -> list[DefaultLine]:
    """Returns the lines with which an expression has a result for this message.

    `cause` is the error that holds the message. It counts if it is about this expression, also without its `item`.
    """
    is_cause = cause is not None and cause.text == program.text
    error = _try(program, scope, role)
    if is_cause and not isinstance(error, MissingField):
        error = cause
    defaults: Defaults = ()
    while error is not None and len(defaults) < _MAX_FIELDS:
        found = _find_lacking(program, scope, error, defaults)
        if found is None or (role == "condition" and not leaves_undecided(error, scope)):
            break
        if role == "field" and find_subject(program) is found[0]:
            is_absent = getattr(error, "field", None) is not None
            if is_cause or leaves_undecided(error, scope):  # only a sum refuses an empty field
                defaults = ((program.source(found[0]), None if is_absent else 0),)
            break
        cured = _cure(program, scope, role, found, defaults)
        if cured is None:
            break
        defaults, error = cured
    return [DefaultLine(_spell(part, value), program.text) for part, value in defaults]


def suggest_default(program: ExpressionProgram, field: str, role: Role) -> tuple[str, str] | None:
    """Returns the first path that reads a field of this name without a guard, and its line. No message is needed."""
    for nodes in _unguarded((program.tree,)):
        if isinstance(nodes[0], Select) and nodes[0].field == field:
            found = _whole_path(nodes)
            for part, value in _candidates(found, role):
                return program.source(found[0]), _spell(program.source(part), value)
    return None


def join_lines(lines: Iterable[str]) -> str:
    """Lists the lines in a sentence, each once."""
    *others, last = dict.fromkeys(lines)
    return f"{', '.join(others)} and {last}" if others else last


def _spell(part: str, value: Any) -> str:
    constants = {"None": "null", "False": "false"}
    spelt = f'"{value}"' if isinstance(value, str) else "[]" if value == () else constants.get(str(value), value)
    return f"default({part}, {spelt})"


def _try(program: ExpressionProgram, scope: Mapping[str, Any], role: Role) -> ExpressionError | None:
    """Evaluates an expression, and returns its error. A result that is too empty for its role is an error too."""
    try:
        value = without_guesses(program.truth if role == "condition" else program.evaluate, scope)
    except ExpressionError as error:
        return error.with_traceback(None)
    except MessageError:
        return None
    is_lacking = element_text(value) is None if role == "text" else role in ("number", "name") and has_no_text(value)
    return MissingField("", text=program.text, place=program.source(program.tree)) if is_lacking else None


def _cure(
    program: ExpressionProgram, scope: Mapping[str, Any], role: Role, found: Ancestry, defaults: Defaults
) -> tuple[Defaults, ExpressionError | None] | None:
    """Adds the first default that ends the error at a field. Returns it with the next error, or None if none does."""
    call = _outermost_call(found)[0]
    for part, value in _candidates(found, role):
        more = (*defaults, (program.source(part), value))
        error = _try(program.with_defaults(more), scope, role)
        if error is None or (error.code == MissingField.code and _find_lacking(program, scope, error, more)):
            return more, error
        is_here = call.start <= error.offset < call.end and not error.place.isidentifier()  # such as a missing `item`
        if not is_here and error.code != MissingField.code:
            return more, None
    return None


def _unguarded(nodes: Ancestry) -> Iterator[Ancestry]:
    """Yields a node and its parts, without those that `has`, `default` or `required` are about."""
    yield nodes
    node = nodes[0]
    if isinstance(node, Call) and node.name == "required":
        return
    is_guard = isinstance(node, Macro) and node.name in GUARDS
    parts = node.arguments if is_guard else children(node)
    for part in parts:
        if hasattr(part, "start"):
            yield from _unguarded((part, *nodes))


def _find_lacking(
    program: ExpressionProgram, scope: Mapping[str, Any], error: ExpressionError, defaults: Defaults
) -> Ancestry | None:
    """Finds the whole path that an error is about, unless it has one of the `defaults`. In place of a path it may be a
    part that has none, such as `xpath("//a")`.
    """
    if error.code != MissingField.code or error.text != program.text:
        return None
    if find_other_case(getattr(error, "owner", None), getattr(error, "field", None)):
        return None
    if getattr(error, "key_source", ""):  # a default would lose the value that the map does not list
        return None
    cured = {part for part, _ in defaults}
    parts = list(_unguarded((program.tree,)))
    named = [nodes for nodes in parts if program.source(nodes[0]) == error.place.strip()]
    named.sort(key=lambda nodes: not nodes[0].start <= error.offset <= nodes[0].end)
    if not named:
        named = [nodes for nodes in parts if isinstance(nodes[0], Call) and nodes[0].start == error.offset][-1:]
    for nodes in named:
        paths = [inner for inner in _unguarded(nodes) if _is_path(inner[0]) and _whole_path(inner) == inner]
        if _is_path(nodes[0]) or not paths:
            paths = [_whole_path(nodes)]
        elif len(paths) > 1:
            paths = [path for path in paths if _try(program.subprogram(path[0]), scope, "number") is not None]
        for path in paths:
            is_required = any(getattr(node, "name", "") == "required" for node in path)
            if not is_required and cured.isdisjoint(map(program.source, path)):
                return path
    return None


def _is_path(node: Any) -> bool:
    return isinstance(node, (Select, Index, Name))


def _whole_path(nodes: Ancestry) -> Ancestry:
    """Goes from the beginning of a path, such as `body.a`, to its end, such as `body.a.b`."""
    while nodes[1:] and isinstance(nodes[1], (Select, Index)) and nodes[1].operand is nodes[0]:
        nodes = nodes[1:]
    return nodes


def _outermost_call(nodes: Ancestry) -> Ancestry:
    """Goes from a path to the last of the functions around it, such as `round(decimal(body.a), 2)`."""
    while nodes[1:] and isinstance(nodes[1], Call) and nodes[1].name[0].isalpha() and nodes[1].name != "in":
        if children(nodes[1])[0] is not nodes[0]:
            break
        nodes = nodes[1:]
    return nodes


def _candidates(found: Ancestry, role: Role) -> Iterator[tuple[Any, Any]]:
    """Yields the parts that could get a default, each with its value. The path itself comes first."""
    path = found[0]
    call, *around = _outermost_call(found)
    functions = [node.name for node in takewhile(lambda node: not around or node is not around[0], found[1:])]
    for value in _neutral_values(call, around, role):
        fits_path = not functions or value == "" or (type(value) is int and set(functions) <= set(_OF_NUMBERS))
        yield path, value if fits_path else None
        if functions:
            yield call, value


def _neutral_values(node: Any, around: Sequence[Any], role: Role) -> Sequence[Any]:
    """The values that can stand for a lacking part, by the nodes `around` it. A time has none. `()` is a list."""
    match next(iter(around), None):
        case None:
            return [_FALLBACKS[role]]
        case Call(name=name, arguments=sides) if name in _CALCULATIONS:
            kinds = {side.type for side in sides}
            return [] if kinds.intersection(_TIMES) else [""] if "string" in kinds else [0]
        case Call(name="in", arguments=(_, items)) if items is node:
            return [()]
        case Macro(operand=items, variables=(_, *_)) if items is node:
            return [()]
        case Logic() | Call(name="!" | "!_"):
            return [False]
        case Ternary(condition=condition):
            return [False] if condition is node else _neutral_values(around[0], around[1:], role)
        case Call(name=name) if name[0].isalpha() and name != "in":
            return [None, 0, ""]
    is_summed = any(isinstance(outer, Call) and outer.name == "sum" for outer in around)
    return [0] if is_summed else [None]
