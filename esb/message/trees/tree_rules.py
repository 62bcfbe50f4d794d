"""The declared rules for the trees of a format.

A message names its format by a text, also in the store, and a step of any plugin may set that text. So the rules are
looked up by the name, as Python looks up its codecs. `load_plugins` declares them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from msgspec import Struct

from esb.message.trees.found_value import FoundValue, SegmentPlace
from esb.message.trees.tree_edits import NewValue
from esb.message.trees.tree_path import TreePath


class TreeRules(Struct, frozen=True, kw_only=True):
    """The meaning of a format's trees for expressions, paths and contracts, with any options of its codec."""

    typed: bool = False
    """Numbers and booleans differ from strings. Otherwise a contract reads a string as the type of its field."""
    only_texts: bool = False
    """All values are strings until `types` convert them, so the number 100 may have been `0100` and finds that key."""
    numbered: bool = False
    """Fields have numbers, as in `body.PID.5.1`. A string is its own first part, and of a list a number takes the first
    item."""
    xml: bool = False
    """The codec reads and writes XML documents, and the tree has their elements. An XML Schema can check the tree, and
    a list of elements is never compared with one value."""
    messages: str = ""
    """The key of the list of messages in a body that holds several."""
    of_message: Callable[[str], bool] | None = None
    """Whether a name below `body` belongs to one message, not to the envelope of several. `set` and `remove` apply such
    a path to each message, and an expression that reads it of several messages is refused."""
    envelopes: Callable[[Any], Iterable[Any]] | None = None
    """The tree of a body once for each of its messages, with only the envelope of that message (for `carry`)."""
    repetition: Callable[[str, str], str] | None = None
    """How the field with a number repeats in a segment, for `size()`: "never", as "values" such as codes and names, as
    free "texts", or "" when that is not known."""
    resolve: Callable[[TreePath], tuple[TreePath, str]] | None = None
    """Replaces the names of numbered fields in a path by their numbers, for contracts and `esb check`. The string
    describes a name that is not known, with a hint after a semicolon; else it is empty."""
    names_in: Callable[[tuple[str, ...]], Mapping[str, int]] | None = None
    """The names of the numbered parts of a segment or field such as `("PID", "5")`, with their numbers. The workbench
    shows them."""
    joined_text: Callable[[tuple[str, ...], str, str], str] | None = None
    """The hint of `esb check` for a string with separators where parts are meant; "" for a harmless string. It gets the
    keys of the field, the function that gives its value ("" for a literal, "==" in a comparison), and the literal or
    the function's last argument."""
    put: Callable[[Any, TreePath, NewValue], Any] | None = None
    """Replaces `TreePath.change` for a format with paths of its own. The last argument computes the value from the item
    that the last choice of the path has chosen; `msgspec.UNSET` leaves the place as it is."""
    drop: Callable[[Any, TreePath], Any] | None = None
    """Replaces `TreePath.drop`. Both return the same object when the path reaches nothing, and never change a tree."""
    calendar_times: bool = False
    """Times are digits of the calendar, as in `2026011510`, so `timestamp()` never takes them for seconds."""
    flat: bool = False
    """The fields of a row or a form have no fields of their own, so `esb check` takes `km/h` or `tags[]` for a name."""
    find: Callable[[Any, TreePath], Sequence[Sequence[FoundValue]] | None] | None = None
    """For a format with paths of its own: the values of one message to which a line of a field list applies, each with
    its `position`, in one list for each owner. None for the path of an ordinary field."""
    find_others: Callable[[Any, Sequence[TreePath]], Iterable[SegmentPlace]] | None = None
    """With `find`: the places in one message that none of the lines names, for `others = false`."""
    line_fault: Callable[[TreePath], str] | None = None
    """Why no message that was read can have a value at the path of a line, with a hint after a semicolon; else it is
    empty."""
    read_number: Callable[[str], Decimal | None] | None = None
    """With `find`: the number that a string spells in this format, or None. The `length` of such a number in a
    field list counts only its digits."""

    @staticmethod
    def of(format: str) -> TreeRules:
        """The rules of the format with this name."""
        return TREE_RULES[format]

    def resolved(self, path: TreePath) -> tuple[TreePath, str]:
        """The path with the keys of the tree, and its fault; see `resolve`."""
        return (path, "") if self.resolve is None else self.resolve(path)

    def in_message(self, path: TreePath) -> TreePath:
        """The path without a leading name of the list of messages, if it is meant for each of them."""
        chooses_messages = any(at == 1 and not choice.is_every for at, choice in path.choices)
        if path.keys[:1] != (self.messages,) or len(path.keys) < 2 or chooses_messages:
            return path
        return path.with_steps(path.steps[path.steps.index(path.keys[1], 1) :])

    def is_own_path(self, path: TreePath) -> bool:
        """Whether a line of a field list leads into a segment of a format with `find`, as `BEG.5` does in EDI."""
        if self.find is None or self.line_fault is None or len(path.steps) < 2:
            return False
        return not self.line_fault(path) and self.find({self.messages: []}, path) is not None

    def messages_of(self, body: Any, name: str) -> list[Any] | None:
        """The messages of a body that holds several, when the name belongs to each of them; else None."""
        if self.of_message is None or type(body) is not dict or name in body:
            return None
        messages = body.get(self.messages)
        return messages if type(messages) is list and name and self.of_message(name) else None

    def with_value(self, body: Any, path: TreePath, new_value: NewValue) -> Any:
        """The body with new values at a path, in each message that the path is meant for; the same object when nothing
        is set. Raises MessageError."""
        if self.messages:
            edited = self._in_messages(body, path, self.with_value, new_value)
            if edited is not None:
                return edited
        if self.put is not None:
            return self.put(body, path, new_value)
        return path.change(body, new_value, has_positions=self.numbered, xml=self.xml)

    def without(self, body: Any, path: TreePath) -> Any:
        """The body without the values at a path; the same object when it has none. Raises MessageError."""
        if self.messages:
            edited = self._in_messages(body, path, self.without)
            if edited is not None:
                return edited
        if self.drop is not None:
            return self.drop(body, path)
        return path.drop(body, has_positions=self.numbered, xml=self.xml)

    def _in_messages(self, body: Any, path: TreePath, edit: Callable[..., Any], *arguments: Any) -> Any:
        """Applies an edit whose path does not fit the number of messages in the body. Returns None for any other path.

        A path for one message is applied to each of several. A path into the list of messages is applied to a single
        one.
        """
        name = path.keys[0] if path.keys else ""
        if (messages := self.messages_of(body, name)) is not None:
            return self.with_messages(body, [edit(one, path, *arguments) for one in messages])
        if name == self.messages and len(path.steps) > 1 and self.is_one_message(body):
            edited = edit({name: [body]}, path, *arguments)
            return edited[name][0] if edited[name] else edited
        return None

    def is_one_message(self, body: Any) -> bool:
        """Whether a body is a single message of a format whose bodies can hold several."""
        if self.of_message is None or type(body) is not dict or self.messages in body:
            return False
        return any(isinstance(name, str) and self.of_message(name) for name in body)

    def with_messages(self, body: Any, messages: list[Any]) -> Any:
        """A body of several messages with these in their place; the same object when none differs."""
        is_same = all(new is old for new, old in zip(messages, body[self.messages], strict=True))
        return body if is_same else {**body, self.messages: messages}


_declared: Final[dict[str, Callable[[], TreeRules]]] = {"": lambda: TreeRules(typed=True)}


class _RulesByFormat(dict[str, TreeRules]):
    """The tree rules by the name of their format, each loaded at its first use."""

    def __missing__(self, format: str) -> TreeRules:
        rules = self[format] = _declared.get(format, TreeRules)()
        return rules


TREE_RULES: Final = _RulesByFormat()
"""The rules by the name of a format. "" stands for the result of a map."""


def declare_tree_rules(format: str, load: Callable[[], TreeRules]) -> None:
    """Declares the rules of a format. `load` is called when they are first needed, since it may import the codec."""
    _declared[format] = load
    TREE_RULES.pop(format, None)
