"""Turns an exception of a generated function into an ExpressionError with text, place and advice."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date
from functools import reduce
from itertools import count
from operator import getitem
from types import FrameType, TracebackType
from typing import Any, Final

from esb.errors import ExpressionError, MessageError, MissingField, Problem, counted, with_hint
from esb.expressions.checks.suggestions import did_you_mean, is_money
from esb.expressions.field_hints import operand_fields, with_fields
from esb.expressions.generation.path_codegen import field_chain
from esb.expressions.library.functions import Function
from esb.expressions.no_value import NoValue, RequiredValue
from esb.expressions.operators import InexactMismatch, TypeMismatch, UnreadableValue
from esb.expressions.repetitions import several_messages
from esb.expressions.running_part import GeneratedLine
from esb.expressions.syntax.syntax_tree import (
    Call,
    Index,
    ListLiteral,
    Macro,
    MapLiteral,
    Name,
    Select,
    Selector,
    children,
    is_same_expression,
    walk,
)
from esb.expressions.tree_access import KeyAbsent, NotBool, is_bare_element
from esb.expressions.values import NUMBERS, describe_value
from esb.message.masking import Mask
from esb.message.message import MessageScope
from esb.message.trees.item_scope import body_scope
from esb.message.trees.tree_rules import TREE_RULES
from esb.message.values.near_keys import find_case_function
from esb.message.values.value_equality import UnclearValue
from esb.message.values.value_rules import has_no_value
from esb.message.xml.element_text import element_text
from esb.redaction import HIDDEN, quoted

_END_CHARS = 200
"""A longer part of an expression loses its middle. Its end has the name that is missing."""
_LOOP_OPERANDS = "lists and maps"
_OPERAND_TYPES = {
    "+": "numbers, strings, lists, timestamps and durations",
    "-": "numbers, timestamps and durations",
    "*": "numbers",
    "/": "numbers",
    "%": "integers and decimals",
    "<": "two numbers or two strings",
    "<=": "two numbers or two strings",
    ">": "two numbers or two strings",
    ">=": "two numbers or two strings",
}
_INDEX: Final = re.compile(r"""\[[^"']""")


class LazyMissingField(MissingField):
    """A missing field. Its message, with similar names, is built only when it is read. For an empty result of `filter`
    or a selector, `quotes` are the fields that the items are compared with."""

    key_source = ""
    """The expression of the key, if it has a value that a map such as `{"KG": "kg"}` does not list."""

    def __init__(self, text: str, offset: int, place: str, owner: Any, field: Any) -> None:
        Exception.__init__(self)
        self.text = text
        self.offset = offset
        self.place = place
        self.owner = owner
        self.field = field

    def __str__(self) -> str:
        owner = self.owner
        if self.args:  # see `hide_values`
            return str(self.args[0])
        if self.quotes:
            values = (f"{path} = {spelling}" for path, _, spelling in self.quotes)
            return f"{self.place} is missing: nothing matches {', '.join(values)}"
        if self.key_source:
            function, _ = find_case_function(str(self.field), owner.__contains__)
            other_case = function and f"write {function}({self.key_source}) if the letter case does not count, or "
            return with_hint(f"{self.place} is missing", f"{other_case}add the key")
        if isinstance(owner, Mapping):
            hint = did_you_mean(str(self.field), [key for key in owner if isinstance(key, str)][:200])
            return with_hint(f"{self.place} is missing", hint)
        if isinstance(owner, (list, tuple)):
            return f"{self.place} is missing: the list has {counted(len(owner), 'item')}, counted from 0"
        return f"{self.place} is missing: its parent is {'null' if owner is None else 'empty'}"

    @property
    def errors(self) -> tuple[Problem, ...]:
        """The only finding."""
        return (Problem(self.code, str(self), place=self.place),)

    @errors.setter
    def errors(self, value: tuple[Problem, ...]) -> None:
        raise AttributeError("a missing field says what it says")


def hide_values(error: ExpressionError, mask: Mask, text: str, scope: Mapping[str, Any]) -> None:
    """Takes hidden values and secrets out of the error of the expression `text`. Only here its variables are at hand:
    the response of another system is not kept, so whoever logs or stores the error could not recognise them."""
    is_lazy = isinstance(error, LazyMissingField)
    if is_lazy and not error.quotes:
        return
    message = str(error)
    for part, value, spelling in error.quotes:  # also a short value, and one that is computed from a hidden one
        if (field := mask.hidden_field_in(part)) is not None:
            alias = mask.alias(field, value)
            message = message.replace(spelling, alias if alias == HIDDEN else quoted(alias))
    if mask.has_fields or mask.hidden_field_in(text) is not None:
        mask = mask.with_values_of([value for name, value in scope.items() if name in text])
    if isinstance(body_scope(scope), MessageScope):
        mask = mask.with_secrets(None)  # the planner hides them, except in a refusal: that would confirm a guess
    if (message := mask.values(message)) != str(error):
        error.args = (message,)
        if not is_lazy:
            error.errors = (Problem(error.code, message, place=error.place),)


class ErrorMapper:
    """Turns the Python exceptions of one compiled expression into ExpressionErrors that name the failed part."""

    def __init__(
        self,
        text: str,
        lines: Sequence[GeneratedLine],
        namespace: Mapping[str, Any],
        tree: Any,
        functions: Mapping[str, Function],
    ) -> None:
        self._text = text
        self._tree = tree
        self._functions = functions
        self._lines = lines
        # Only the id: the namespace references this object, and a cycle would wait for the garbage collector.
        self._namespace_id = id(namespace)

    def raise_unless_missing(self, error: Exception, scope: Mapping[str, Any]) -> None:
        """Returns when the error is a missing field. Raises any other error, mapped."""
        found = self.map_error(error, scope)
        if not isinstance(found, MissingField):
            raise found

    def map_error(self, error: Exception, scope: Mapping[str, Any]) -> ExpressionError:
        """Returns an ExpressionError with the text, and the offset of the part that failed."""
        if isinstance(error, ExpressionError) and error.text == self._text:
            return error
        found = self._map(error, scope)
        if isinstance(found, LazyMissingField):
            if found.field == "" or (found.owner == [] and "filter" in self._text):  # "" is a selector's field
                found.quotes = _sought_values(self._failed_line(error.__traceback__)[0].node, scope)
            found = self._of_several_messages(found, scope)
        if found.__cause__ is None:
            error.__traceback__ = None  # its frames reference it
        return found

    def _of_several_messages(self, error: LazyMissingField, scope: Mapping[str, Any]) -> ExpressionError:
        """Replaces a missing-field error by M751 if the body is a batch, and the field belongs to a single message.

        That must not pass as a missing field. The error stays if the expression also reads the list of messages,
        because it is then meant for both kinds of body.
        """
        rules = TREE_RULES[body_scope(scope).format]
        messages = rules.messages_of(error.owner, error.field) if isinstance(error.field, str) else None
        if messages is None or re.search(rf"body\W{{1,3}}{re.escape(rules.messages)}\b", self._text):
            return error
        found = several_messages(f"body.{error.field:.40}", len(messages), rules)
        found.text = error.text
        found.offset = error.offset
        return found

    def _map(self, error: Exception, scope: Mapping[str, Any]) -> ExpressionError:
        line, frame = self._failed_line(error.__traceback__)
        node = line.node
        if isinstance(error, (KeyError, TypeError, IndexError)) and isinstance(node, (Select, Index, Name)):
            local = frame.f_locals if frame is not None and line.base else {}  # it copies all variables
            return self._path_error(node, line.base, local, scope, error)
        if isinstance(error, KeyAbsent):
            return self._missing_field(node, error.owner, error.key)
        if isinstance(error, NoValue):
            return self._no_value_error(node, error.argument)
        if isinstance(error, RequiredValue) and isinstance(node, Call):
            return RequiredValue(self._source(node.arguments[0]), self._text, node.arguments[0].start)
        if isinstance(error, TypeMismatch):
            return self._mismatch_error(error, node)
        if isinstance(error, ExpressionError) and not isinstance(error, MissingField) and node is not None:
            self._name_fields(error, node)
        if isinstance(error, NotBool) and node is not None:
            message = f"{self._source(node)} is {describe_value(error.value)}, where true or false is wanted"
            return self._error(message, node.start, "M253", self._source(node))
        if isinstance(error, UnclearValue) and node is not None:
            return self._error(f"{self._source(node)}: {error}", node.start, error.code)
        offset = node.start if node is not None else 0
        if isinstance(error, ExpressionError):
            error.text = self._text
            error.offset = offset
            return error
        if isinstance(error, RecursionError):
            return self._error("the value is nested too deeply", offset)
        if isinstance(error, MessageError):
            return self._error(str(error), offset, error.code)
        name = f"{node.name}(): " if isinstance(node, Call) else ""
        unexpected = self._error(f"{name}{type(error).__name__}: {str(error)[:200]}", offset)
        unexpected.__cause__ = error  # a bug in a function: its author needs the traceback
        return unexpected

    def _name_fields(self, error: ExpressionError, node: Any) -> None:
        """Puts the fields of the failed part into the hint of an error. A quoted value stays as it is."""
        fields = operand_fields(node, self._text)
        message = str(error)
        hint = message
        if isinstance(error, UnreadableValue):
            error.comes_from(self._text[node.start : node.end])
            error.operands = fields
            hint = error.reason
        named = with_fields(hint, fields)
        if named != hint and message.endswith(hint):
            error.args = (message.removesuffix(hint) + named,)
            error.errors = (Problem(error.code, str(error), place=error.place),)

    def _error(self, message: str, offset: int, code: str = "M250", place: str = "") -> ExpressionError:
        return ExpressionError(message, code=code, text=self._text, offset=offset, place=place)

    def _failed_line(self, trace: TracebackType | None) -> tuple[GeneratedLine, FrameType | None]:
        """Returns the innermost line of this expression in the traceback, and its frame."""
        line = GeneratedLine("")
        frame = None
        while trace is not None:
            if id(trace.tb_frame.f_globals) == self._namespace_id and self._lines[trace.tb_lineno - 1].node is not None:
                line = self._lines[trace.tb_lineno - 1]
                frame = trace.tb_frame
            trace = trace.tb_next
        return line, frame

    # -- fields

    def _path_error(
        self, node: Any, base: str, local: Mapping[str, Any], scope: Mapping[str, Any], error: Exception
    ) -> ExpressionError:
        """Reads a chain of fields again, up to the one that fails, and returns its error."""
        steps = field_chain(node)
        if steps:
            node = steps[0].operand
        if isinstance(node, Name) and not base:
            try:
                value = scope[node.name]
            except KeyError:
                return self._error(f"there is no {node.name} here", node.start, place=node.name)
        else:
            value = local.get(base)
        if not steps:
            return self._missing_field(node, value, getattr(getattr(node, "index", None), "value", None))
        return self.fields_error(steps, value) or self._error(f"{type(error).__name__}: {error}", node.start)

    def fields_error(self, steps: Sequence[Select], value: Any) -> ExpressionError | None:
        """The error of reading a chain of fields from a value; None if all are there."""
        for step in steps:
            try:
                value = value[step.field]
            except KeyError:
                return self._missing_field(step, value, step.field)
            except TypeError:
                return self._no_fields_error(step, value)
        return None

    def _missing_field(self, node: Any, owner: Any, key: Any) -> MissingField:
        offset = self._field_offset(node) if isinstance(node, (Select, Index)) else node.start
        error = LazyMissingField(self._text, offset, self._source(node), owner, key)
        if isinstance(node, Index) and isinstance(node.operand, MapLiteral) and not has_no_value(key):
            error.key_source = self._source(node.index)
        return error

    def _no_value_error(self, node: Any, argument: int) -> MissingField:
        part = _operands(node)[min(argument, len(_operands(node)) - 1)]
        holder = self._source(part)
        return MissingField(f"{holder} has no value", text=self._text, offset=part.start, place=holder)

    def _no_fields_error(self, node: Select, owner: Any) -> ExpressionError:
        """The error for a value without fields. Null and an empty text (an empty XML element) lack the field."""
        if owner is None or (isinstance(owner, str) and not owner.strip()):
            return self._missing_field(node, owner, node.field)
        if is_bare_element(owner, node.field):
            return self._missing_field(node, {}, node.field)
        path = self._source(node)
        holder = self._source(node.operand)
        hint = ". Add a read step, which makes a tree of it" if isinstance(owner, bytes) else ""
        message = f"{holder} is {describe_value(owner)}: it has no field {node.field}{hint}"
        return self._type_error(message, self._field_offset(node), path, node.operand, owner)

    def _type_error(self, message: str, offset: int, place: str, holder: Any, value: Any) -> ExpressionError:
        """Builds the type error M254, with advice on lists if the `value` of the path `holder` is a list."""
        is_path = isinstance(holder, (Select, Index, Name)) and holder.type == "dyn"
        is_in_brackets = offset > holder.end and ")" in self._text[holder.end : offset]
        if self._tree is None or not is_path or is_in_brackets or not isinstance(value, (list, tuple)):
            return self._error(message, offset, "M254", place)
        advice = ListAdvice(self._text, self._tree, self._functions, holder, value)
        error = self._error(with_hint(message, advice.hint), offset, "M254", place)
        error.for_all_items = advice.for_all_items
        return error

    def _field_offset(self, node: Select | Index) -> int:
        offset = int(node.operand.end)
        while offset < len(self._text) - 1 and self._text[offset] in " .?[()\n\t\r":
            offset += 1
        return offset

    def _source(self, node: Any) -> str:
        written = self._text[node.start : node.end].strip()
        return written if len(written) <= 2 * _END_CHARS else f"{written[:_END_CHARS]}...{written[-_END_CHARS:]}"

    # -- types

    def _mismatch_error(self, error: TypeMismatch, node: Any) -> ExpressionError:
        values = error.values
        operator = error.operator
        parts = (node,) if operator in ("loop", "?") else _operands(node)
        if len(parts) == len(values) == 2:
            return self._operands_error(error, parts)
        part = parts[error.argument] if error.argument < len(parts) else node
        holder = self._source(part)
        if operator in ("[]", "[?]", ".?", "loop", "has()"):
            what = {"loop": f"a loop goes over {_LOOP_OPERANDS}", "has()": "it has no fields", ".?": "it has no fields"}
            message = f"{holder} is {describe_value(values[0])}: {what.get(operator, 'it has no such items')}"
            if operator == "loop" and isinstance(part, Select) and isinstance(values[0], str):
                message += ". For a list of one, name it in arrays of the read step"
        else:
            message = f"{holder} is {describe_value(values[0])}: {operator.removesuffix('_')} does not take it"
        return self._type_error(message, part.start, holder, part, values[0])

    def _operands_error(self, error: TypeMismatch, parts: Sequence[Any]) -> ExpressionError:
        """Builds the error for two operands whose types do not fit, with the conversion to write."""
        operator = error.operator
        values = error.values
        holders = [self._source(part) for part in parts]

        def of_operand(at: int, finding: str, code: str = "M254") -> ExpressionError:
            return self._error(f"{holders[at]} is {finding}", parts[at].start, code, holders[at])

        for at, other in ((0, 1), (1, 0)):
            if isinstance(values[at], str) and type(values[other]) is not bool and isinstance(values[other], NUMBERS):
                whole = isinstance(values[other], int) and not ("." in values[at] or is_money(holders[at]))
                wanted = "int" if whole else "decimal"
                to_join = f", or string({holders[other]}) to join strings" if operator == "+" else ""
                return of_operand(at, f"a string. Write {wanted}({holders[at]}){to_join}")
        for at in (0, 1):
            if isinstance(error, InexactMismatch) and isinstance(values[at], float):
                finding = f"a double: combined with a decimal it is not exact. Write decimal({holders[at]})"
                return of_operand(at, finding, "M256")
            if values[at] is None:
                return of_operand(at, f"null: {operator} does not take it")
        if operator in "+-" and isinstance(values[0], date) and isinstance(values[1], NUMBERS):
            return of_operand(0, f"{describe_value(values[0])}. Write addDays({holders[0]}, n) for days")
        if operator == "in":
            hint = f". Write {holders[1]}.contains({holders[0]})" if isinstance(values[1], str) else ""
            return of_operand(1, f"{describe_value(values[1])}: in looks into lists and maps{hint}")
        for at, other in ((0, 1), (1, 0)):
            if type(values[at]) is int and isinstance(values[other], float):
                return of_operand(at, f"an integer and {holders[other]} a double. Write decimal({holders[at]})")
        one, two = (f"{holder} is {describe_value(value)}" for holder, value in zip(holders, values, strict=True))
        message = f"{one} and {two}: {operator} takes {_OPERAND_TYPES.get(operator, 'two of one type')}"
        at = int(not isinstance(values[0], list))
        return self._type_error(message, parts[0].start, holders[0], parts[at], values[at])


def _sought_values(node: Any, scope: Mapping[str, Any]) -> list[tuple[str, str, str]]:
    """Returns the values that `LIST.filter(...)[0]` or `LIST[a=...]` searched for, for the message of its error. Each
    is a single value from outside the list, as its path, its text and its quoted text.
    """
    match node:
        case Index(index=Selector(value=value)) if value is not None:
            paths = list(_paths_in(value, ()))
        case Index(operand=Macro(name="filter") as search):
            paths = [names for part in search.arguments for names in _paths_in(part, search.variables)]
        case _:
            return []
    found: dict[str, Any] = {}
    for names in paths:
        with suppress(LookupError, TypeError, MessageError):
            found[".".join(names)] = element_text(reduce(getitem, names, scope))
    return [
        (path, str(value), quoted(str(value)))
        for path, value in found.items()
        if not isinstance(value, (Mapping, list, bytes))
    ]


def _paths_in(node: Any, bound: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """The chains of fields in an expression, except those of the variables of loops."""
    names: tuple[str, ...] = ()
    while isinstance(node, Select) or (isinstance(node, Index) and type(getattr(node.index, "value", None)) is str):
        node, names = node.operand, (node.field if isinstance(node, Select) else node.index.value, *names)
    if isinstance(node, Name) and node.name not in bound:
        yield node.name, *names
    for part in children(node):
        yield from _paths_in(part, (*bound, *node.variables) if isinstance(node, Macro) else bound)


def _operands(node: Any) -> tuple[Any, ...]:
    """Returns the operand nodes of a node, in the order of the values of its TypeMismatch."""
    match node:
        case Call(arguments=arguments):
            return tuple(arguments)
        case Macro(operand=operand) | Select(operand=operand) | Index(operand=operand):
            return (operand,)
        case _:
            return (node,)


class ListAdvice:
    """Suggests how to rewrite an expression that met a list where it expects one item.

    `hint` names the parts to write. `for_all_items` is the whole text that takes all items.
    """

    def __init__(self, text: str, tree: Any, functions: Mapping[str, Function], holder: Any, items: Any) -> None:
        """Works out the advice. `holder` is the node that gave the list, and `items` is that list."""
        self._text = text
        self._functions = functions
        self._parents = {id(child): node for node in walk(tree) for child in children(node)}
        path, lists = self._follow_fields(holder, items)
        part = path
        while part is holder or not (self._may_be_list(part) or (part is not path and part.type == "bool")):
            if id(part) not in self._parents:
                break
            part = self._parents[id(part)]
        if part is path:
            every = self._write(path, {node.end: "[*]" for node in lists})
        else:
            every = self._write_loop(part, [node for node in lists if node is holder or node.end < path.end])
        first = self._write(path, {node.end: "[0]" for node in lists if node.end < path.end or part is not path})
        self.hint = f"write {every} for all items, or {first} for the first"
        self.for_all_items = text[: part.start] + every + text[part.end :]

    def _follow_fields(self, node: Any, items: Any) -> tuple[Any, list[Any]]:
        """The whole path that begins with the list, and those of its parts that are lists."""
        lists = [node]
        parent = self._parents.get(id(node))
        while isinstance(parent, (Select, Index)) and parent.operand is node:
            node = parent
            parent = self._parents.get(id(node))
            if isinstance(node, Select):
                values = [item.get(node.field) for item in items if isinstance(item, Mapping)]
                if list in map(type, values) and not _INDEX.match(self._text, node.end):
                    lists.append(node)
                items = [item for value in values for item in (value if type(value) is list else [value])]
        return node, lists

    def _may_be_list(self, node: Any) -> bool:
        """Whether the expression around `node` would accept a list in its place."""
        match parent := self._parents.get(id(node)):
            case None | MapLiteral():
                return True
            case Macro(name="default" | "optional"):
                return self._may_be_list(parent)
            case Macro():
                return parent.name != "has" and node.type != "bool"
            case Call(name="in", arguments=(_, items)):
                return items is node
            case Call(name=name, arguments=arguments) if name in self._functions and not isinstance(node, ListLiteral):
                at = [argument is node for argument in arguments].index(True)
                return name in ("count", "size") or self._functions[name].wants_list(at, len(arguments))
        return False

    def _write_loop(self, part: Any, lists: list[Any]) -> str:
        """Returns the source of a `map` or `exists` loop that evaluates `part` for each item of the last of `lists`."""
        words = set(re.findall(r"\w+", self._text))
        name = next(name for name in ("x" * length for length in count(1)) if name not in words)
        body = ""
        at = part.start
        for use in (node for node in walk(part) if is_same_expression(node, lists[-1]) and node.start >= at):
            body, at = body + self._text[at : use.start] + name, use.end
        body += self._text[at : part.end]
        items = self._write(lists[-1], {node.end: "[*]" for node in lists})
        return f"{items}.{'exists' if part.type == 'bool' else 'map'}({name}, {body})"

    def _write(self, node: Any, endings: Mapping[int, str]) -> str:
        """Returns the source of a node, with the texts of `endings` inserted at their offsets."""
        return "".join(self._text[at] + endings.get(at + 1, "") for at in range(node.start, node.end))
