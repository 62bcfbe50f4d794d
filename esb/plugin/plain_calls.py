"""Gives third-party code plain strings in place of typed texts, and restores the types in its results.

A `TypedText` is a subclass of `str`, which many libraries refuse. A text gets its type back when the code returns the
very object that it got, or when a message has the same text at the same path again. A text that the code has made
itself has no type. Begin with `_call_plugin` and `_call_esb`, the two directions of a call.
"""

from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from decimal import Decimal
from functools import lru_cache, partial, update_wrapper
from inspect import iscoroutinefunction, isroutine
from itertools import chain, repeat
from operator import is_, methodcaller
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.expressions.values import KeyedMap, Optional
from esb.message.message import Message
from esb.message.values.typed_values import TypedText, may_repeat, with_repeat
from esb.plugin.loop_affinity import WrappedFunction

_FIELDS_WITH_TREES: Final = frozenset(("body", "tree", "local", "parent", "outer", "message", "item", "gives"))
"""The fields that can hold a tree in a Message, a Decoded, a Part, a Question, a Folded or a Rule."""
_SERVICES_WITH_VALUES: Final = ("expression", "template", "mapping", "lookup", "decision", "codec")
_WITHOUT_TEXTS: Final = frozenset((int, bool, bytes, float, Decimal, type(None)))


class _PlainCopies:
    """Replaces each `TypedText` by a plain `str` for one call of third-party code, and remembers the originals.

    `is_used` says whether it has made any copy.
    """

    __slots__ = ("_texts_by_id", "is_used")

    def __init__(self) -> None:
        self._texts_by_id: dict[int, tuple[str, TypedText]] = {}
        self.is_used = False

    def plain(self, value: Any, _before: Any = None) -> Any:
        """Returns the value with a plain `str` for each `TypedText`. A branch that has none is not copied."""
        if type(value) is str or type(value) in _WITHOUT_TEXTS:
            return value
        if isinstance(value, TypedText):
            self.is_used = True
            text = str(value)
            if text:  # all empty texts are one object
                self._texts_by_id[id(text)] = text, value
            return text
        if type(value) is dict and may_repeat(value) is not None:
            self.is_used = True
            value = {str(key): item for key, item in value.items()}
        return _convert_children(value, None, self.plain)

    def typed(self, value: Any, before: Any = None) -> Any:
        """Turns the plain strings in a value from third-party code back into the `TypedText` objects that they were.

        `before` is the value that was at the same path before the call.
        """
        if not self.is_used:
            return value
        if type(value) is str:
            known = self._texts_by_id.get(id(value))
            if known:
                return known[1]
            return before if isinstance(before, TypedText) and value == before else value
        value = _convert_children(value, before, self.typed)
        if type(value) is not dict or type(before) is not dict:
            return value
        repeats = may_repeat(before)
        if repeats is None:
            return value
        is_element = may_repeat(value) is None and all(map(isinstance, value, repeat(str)))
        return with_repeat(value, repeats) if is_element else value


def _is_plain(value: Any) -> bool:
    """Returns whether a value certainly contains no `TypedText`.

    Most have none, and this is much faster than `_PlainCopies.plain`.
    """
    kind = type(value)
    if kind is dict:
        for key, item in value.items():
            if type(key) is not str or (type(item) is not str and not _is_plain(item)):
                return False
        return True
    if kind is Message:
        return (
            value.tree is value.parent is None and _is_plain(value.body) and (not value.local or _is_plain(value.local))
        )
    if kind is list or kind is tuple:
        for item in value:  # noqa: SIM110  # faster than all()
            if not _is_plain(item):
                return False
        return True
    return kind is str or kind in _WITHOUT_TEXTS


def _convert_children(value: Any, before: Any, convert: Callable[[Any, Any], Any]) -> Any:
    """Applies `convert` to each child of a container, together with the matching child of `before`.

    A dict, a list or a Struct in which nothing changes is not copied.
    """
    kind = type(value)
    if kind is dict or kind is KeyedMap:
        items = list(map(convert, value.values(), map(before.get, value) if type(before) is dict else repeat(None)))
        if all(map(is_, items, value.values())) and not any(map(isinstance, value, repeat(TypedText))):
            return value
        return dict(zip(map(convert, value, repeat(None)), items, strict=True))
    if kind is list or kind is tuple:
        items_before = chain(before, repeat(None)) if type(before) in (list, tuple) else repeat(before)
        items = list(map(convert, value, items_before))
        return value if all(map(is_, items, value)) else kind(items)
    if kind is Optional and value.has_value:
        return Optional(True, convert(value.value, None))
    if not isinstance(value, Struct):
        return value
    old_fields = {name: getattr(value, name) for name in _FIELDS_WITH_TREES.intersection(value.__struct_fields__)}
    new_fields = {name: convert(item, getattr(before, name, None)) for name, item in old_fields.items()}
    return value if all(map(is_, new_fields.values(), old_fields.values())) else replace(value, **new_fields)


_COPIES: Final[ContextVar[_PlainCopies | None]] = ContextVar("copies", default=None)
"""The copies of the third-party step or function that is running. It is None while code of esb runs."""


def for_caller(value: Any) -> Any:
    """Returns the value with a plain `str` for each `TypedText` if third-party code is the caller, else unchanged."""
    copies = _COPIES.get()
    return value if copies is None else copies.plain(value)


def _call_plugin(function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    """Calls third-party code with a plain `str` for each `TypedText`, and restores those types in its result.

    An argument that leads back into esb, such as the `run` of a block, is wrapped in `_call_esb`.
    """
    copies = _PlainCopies()
    plain_arguments: Sequence[Any] = arguments
    if not _is_plain(arguments):
        plain_arguments = [
            partial(_call_esb, item) if isinstance(item, partial) else copies.plain(item) for item in arguments
        ]
    token = _COPIES.set(copies)
    try:
        result = function(*plain_arguments, **options)
    finally:
        _COPIES.reset(token)
    if not copies.is_used:
        return result
    for message, plain_message in zip(arguments, plain_arguments, strict=True):
        if type(message) is Message:
            if type(result) in (list, tuple):
                result = type(result)(_with_original_body(returned, message, plain_message) for returned in result)
            return copies.typed(_with_original_body(result, message, plain_message), message)
    return copies.typed(result)


def _with_original_body(returned: Any, message: Message, plain_message: Message) -> Any:
    """Gives a message its typed body back, if the step has returned it unchanged.

    Raises TypeError if the step has changed the body in place.
    """
    if type(returned) is not Message or returned.body is not plain_message.body or returned.changed:
        return returned
    if plain_message.body != message.body:
        raise TypeError("it changed the body in place. Return message.with_body(...) instead")
    return replace(returned, body=message.body)


def _call_esb(function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    """Calls a function of esb on behalf of third-party code, and converts the strings in both directions.

    The arguments get their `TypedText` objects back, and the result has a plain `str` for each.
    """
    outer = _COPIES.get()
    copies = outer or _PlainCopies()
    token = _COPIES.set(None)
    try:
        result = function(*map(copies.typed, arguments), **options)
    finally:
        _COPIES.reset(token)
    if isinstance(result, Iterator):
        return ((outer or _PlainCopies()).plain(item) for item in result)
    return copies.plain(result)


class _View:
    """A proxy that passes each method call of the wrapped object through `call`, which converts its typed texts."""

    def __init__(self, target: object, call: Callable[..., Any]) -> None:
        self._target = target
        self._call = call
        self._members: dict[str, Any] = {}

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        if name in self._members:
            return self._members[name]
        member = getattr(self._target, name)
        if isroutine(member) and not iscoroutinefunction(member):
            member = self._members[name] = update_wrapper(partial(self._call, member), member)
        elif type(member) is dict and self._call is _call_esb:  # the rows of a lookup
            member = self._members[name] = _PlainCopies().plain(member)
        return member


def _make_view(target: object, call: Callable[..., Any]) -> Any:
    return _view_class(type(target).__name__, tuple(dir(target)))(target, call)


@lru_cache(256)
def _view_class(class_name: str, names: tuple[str, ...]) -> type:
    """Creates a proxy class with the class name and the public members of the object that it wraps.

    Errors show that name, and `isinstance` with a protocol needs the members.
    """
    members = {name: property(methodcaller("__getattr__", name)) for name in names if not name.startswith("_")}
    return type(class_name, (_View,), members)


def plain_step(step: object) -> Any:
    """Wraps a third-party step, so that its methods get a plain `str` for each `TypedText`."""
    return _make_view(step, _call_plugin)


def plain_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a third-party function, so that it gets a plain `str` for each `TypedText`.

    The wrapper has the attributes of the function. A function that is async or has `wants_types` is returned as it is.
    """
    if iscoroutinefunction(function) or getattr(function, "wants_types", False):
        return function
    return WrappedFunction(function, _call_plugin)


class PlainServices:
    """The services of the bus for a third-party component. Their expressions, tables and codecs return plain texts."""

    def __init__(self, services: object) -> None:
        self._services = services

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._services, name)
        return (
            (lambda *arguments: _make_view(member(*arguments), _call_esb)) if name in _SERVICES_WITH_VALUES else member
        )
