"""Compares two requests that targets have built. Plans and replays share this rule."""

from collections.abc import Mapping, Sequence
from urllib.parse import unquote

from msgspec import Struct

from esb.message.bodies.diff import TreeReader, describe_changes
from esb.message.built_request import BuiltRequest
from esb.message.masking import Mask


class RequestChange(Struct, frozen=True):
    """Two different requests, and the planned `values` that they were made of."""

    old: BuiltRequest
    new: BuiltRequest
    values: Sequence[Mapping[str, str]]

    def describe(self, read: TreeReader, mask: Mask) -> tuple[str, ...]:
        """Describes the change as lines of text: the changed lines of each field, then the changes of the body."""
        for values in self.values:
            mask = mask.with_placeholders(values)
        lines: list[str] = []
        for name in {**self.old.fields, **self.new.fields}:
            was = self._hide(self.old.fields.get(name, "").encode(), mask)
            now = self._hide(self.new.fields.get(name, "").encode(), mask)
            if was != now and mask.hides(name):
                lines.append(f"{name}: changed, the value is hidden")
            elif was != now:
                lines += [f"{name}: {line}" for line in describe_changes(was, now, ("", ""), read, mask)]
        if self.old.body and self.new.body and self.old.body != self.new.body:
            media = (self.old.media_type, self.new.media_type)
            was = self._hide(self.old.body, mask)
            now = self._hide(self.new.body, mask)
            lines += describe_changes(was, now, media, read, mask)
        return tuple(lines) or ("another request",)

    def _hide(self, text: bytes, mask: Mask) -> bytes:
        """Replaces the values of hidden placeholders in a text with their aliases.

        The mask alone does not find a value that is short, or within a word.
        """
        pairs = {pair for values in self.values for pair in values.items()}
        for expression, value in sorted(pairs, key=lambda pair: -len(pair[1])):
            field = mask.hidden_field_in(expression)
            if value and field is not None:
                text = text.replace(value.encode(), mask.alias(field, unquote(value)).encode())
        return text


def find_request_change(
    old: BuiltRequest | None, new: BuiltRequest | None, *values: Mapping[str, str]
) -> RequestChange | None:
    """Returns the change between two built requests. Returns None if they are equal, or if one is not known."""
    if old is None or new is None or old.compared == new.compared:
        return None
    return RequestChange(old, new, values)
