"""Compiled expressions and templates, as components see them."""

# `.ci/compat` finds the members of these public classes only in annotations that are texts.
from __future__ import annotations  # noqa: TID251

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from esb.errors import MessageError, MissingField
from esb.message.message import Message
from esb.message.sent_secrets import SentSecrets
from esb.message.xml.element_text import element_text
from esb.plugin.option_types import RequestMap


class Program(Protocol):
    """A compiled expression (see esb.expressions)."""

    text: str

    def evaluate(self, scope: Message | Mapping[str, Any], /) -> Any:
        """Evaluates over a message, or over plain variables where there is no message (`ok`: status, reply)."""
        ...

    def truth(self, scope: Message | Mapping[str, Any], /) -> Any:
        """Evaluates a condition. A field may spell true or false. Over plain variables a test that is false
        for lack of a value raises MissingField."""
        return element_text(self.evaluate(scope))

    def truth_in_group(self, message: Message, bodies: Sequence[Any], /) -> Any:
        """Evaluates a condition over a message, with these bodies as the variable `group`."""
        ...

    def keeps(self, message: Message, /) -> Any:
        """Evaluates the condition of a filter. If an absent name decides it, the route's `missing` applies."""
        return self.truth(message)

    def matches(self, message: Message, /) -> bool:
        """Evaluates the condition of a case. Raises MessageError where the route's `missing` applies."""
        try:
            return self.truth(message) is True
        except MissingField:
            return False

    def reads(self, variable: str, /) -> bool:
        """Returns whether the expression uses this variable."""
        ...

    def evaluate_item(self, message: Message, item: Any, names: tuple[str, ...] = (), /) -> Any:
        """Evaluates over a message with the variable `item`. `names` are the keys of the path of its list."""
        ...

    def as_field(self, name: str, /) -> Program:
        """Returns the expression as that of a body's field with this last name. Like a field of a map, it gives null
        if the one value that it copies or converts is empty.
        """
        return self


class Text(Protocol):
    """A compiled template, filled from a message or from plain variables. `quote` escapes each value: `"url"`,
    `"header"`, `"html"`, `"file"`, `"topic"`, or None for none. `"log"` writes pseudonyms for the hidden values of a
    message."""

    text: str

    def fill(self, given: Message | Mapping[str, Any], /, quote: str | None = None) -> Any:
        """Returns the template with a value in place of each placeholder."""
        ...

    def with_secrets(self, sent: SentSecrets, /, quote: str | None = None) -> Text:
        """Returns the template with the current secrets in place of their references, for one request.

        `sent` gets them. Raises Unauthorized when one cannot be read.
        """
        ...

    def key(self, message: Message, /, *, required: bool = True) -> str:
        """Returns the template as a key.

        Each placeholder is written by `key_of`, and one without a value raises MessageError unless
        `required` is false. `Fold.key` should return this object unchanged: it then also finds the groups that were
        opened under an earlier spelling of the key.
        """
        ...

    def lookup_keys(self, message: Message, /) -> Sequence[Any]:
        """Returns the keys to look for in a lookup, the best one first."""
        ...


class MappedRequest:
    """Adapts a `[map.NAME]` to the interface of a template (`Text`), so that it can build the body of a step's request.

    Filling it gives a tree, so it cannot serve as a key.
    """

    def __init__(self, request: RequestMap, mapping: Any) -> None:
        self.text: str = request
        self._request = request
        self._mapping = mapping

    def fill(self, given: Message | Mapping[str, Any], /, quote: str | None = None) -> Any:
        return self._request.content(self._mapping.apply(given))

    def with_secrets(self, sent: SentSecrets, /, quote: str | None = None) -> Text:
        """Returns itself: a map cannot refer to secrets."""
        return self

    def key(self, message: Message, /, *, required: bool = True) -> str:
        raise MessageError("a map cannot be a key")

    def lookup_keys(self, message: Message, /) -> Sequence[Any]:
        return (self.key(message),)


ValueWriter = Callable[[Any, Callable[[], str]], str]
"""Returns a value as it appears in a text. The second argument gives its unescaped text, and refuses null, lists and
maps. Raises ValueError, whose text continues the placeholder: "holds a line break"."""


class TextFormat(Protocol):
    """Escapes the values of text templates. It gets the template's literal texts in order, and so knows the present
    place. It may have `escapes`, a pattern as from `Component.escapes`, whose matches become the template's `warnings`.
    """

    @property
    def place(self) -> str:
        """The kind of the present place, such as within quotes. A block must end at the kind where it begins."""
        ...

    @property
    def separator(self) -> str:
        """The text between two repetitions at the present place."""
        ...

    def literal(self, text: str, /) -> str:
        """Advances past a literal text of the template, and returns that text as it is to be written."""
        ...

    def writer(self) -> ValueWriter:
        """Returns the writer for a placeholder at the present place.

        Raises ValueError with advice where none may stand.
        """
        ...
