"""Puts changed texts and attribute values into the text of their original document, without parsing it. Any other
change is left to `patch`, which gives the same content."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from esb_plugins.formats.xml.patch import CannotPatch, is_same
from esb_plugins.formats.xml.reader import TEXT_KEY
from esb_plugins.formats.xml.writer import Writer
from esb_plugins.formats.xml.written_values import SPECIAL_IN_ATTRIBUTE, escape

from esb import sized_cache

_SECTIONS: Final = re.compile(r"<!--.*?-->|<!\[CDATA\[.*?\]\]>|<\?.*?\?>", re.DOTALL)
_NAME: Final = re.compile(r"[^ \t\r\n/>]+")
_ATTRIBUTE: Final = re.compile(r"""[ \t\r\n]([^ \t\r\n=]++)([ \t\r\n]*+=[ \t\r\n]*+(?:"[^"]*+"|'[^']*+'))""")
_NOT_SINGLE: Final = (Mapping, list, tuple, type(None))


class Splice:
    """Replaces texts and attribute values in the source of a well-formed XML root element, without parsing it.

    Raises CannotPatch for a change that it cannot make.
    """

    def __init__(self, text: str, writer: Writer) -> None:
        self._text = text
        self._writer = writer
        self._edits: list[tuple[int, int, str]] = []
        has_sections = "<!" in text or "<?" in text
        self._without_sections = _SECTIONS.sub(lambda match: " " * len(match[0]), text) if has_sections else text
        if self._without_sections.count("<") != self._without_sections.count(">"):
            raise CannotPatch  # a ">" in a value: brackets do not show where tags end

    def apply(self, old: Any, new: Any, place: str) -> str:
        """Returns the text in which the content of the root is changed from the old to the new value."""
        self._change_element(0, old, new, place)
        pieces = []
        copied_to = 0
        for start, end, text in sorted(self._edits):
            pieces += [self._text[copied_to:start], text]
            copied_to = end
        return "".join([*pieces, self._text[copied_to:]])

    def _change_element(self, start: int, old: Any, new: Any, place: str) -> None:
        """Collects the edits that turn an element from the old into the new value.

        `start` is the position of its "<".
        """
        end = self._without_sections.index(">", start)
        if type(old) is not dict:
            self._change_text(start, end, old=old, new=new, place=place)
            return
        if type(new) is not dict or list(old) != list(new):
            raise CannotPatch
        for key, value in new.items():
            if is_same(old[key], value):
                continue
            if key == TEXT_KEY and all(name[0] == "@" or name == TEXT_KEY for name in old):
                self._change_text(start, end, old=old[key], new=value, place=place)
            elif key[0] == "#":
                raise CannotPatch
            elif key[0] == "@":
                self._change_attribute(start, end, name=_local_name(key[1:]), new=value, place=f"{place}.{key}")
            elif any(":" in name for name in old) and list(map(_local_name, old)).count(_local_name(key)) > 1:
                raise CannotPatch
            else:
                self._change_children(
                    content_start=end + 1, name=_local_name(key), old=old[key], new=value, place=f"{place}.{key}"
                )

    def _change_children(self, content_start: int, name: str, old: Any, new: Any, place: str) -> None:
        """Collects the edits of the children with this name. Their number must stay the same."""
        if type(old) is not list:
            old = [old]
            new = [new]
        if type(new) is not list or len(old) != len(new):
            raise CannotPatch
        changed = {index for index, is_equal in enumerate(map(is_same, old, new)) if not is_equal}
        for index, start in zip(range(max(changed) + 1), self._find_children(content_start, name), strict=False):
            if index in changed:
                self._change_element(start, old[index], new[index], place)

    def _find_children(self, content_start: int, name: str) -> Iterator[int]:
        """Yields the positions of the children with this name. Raises CannotPatch when the text has no more."""
        count = self._without_sections.count
        depth = 0
        counted = content_start
        for match in _start_tag_pattern(name).finditer(self._without_sections, content_start):
            start = match.start()
            depth += count("<", counted, start) - 2 * count("</", counted, start) - count("/>", counted, start)
            counted = start
            if not depth:
                yield start
        raise CannotPatch

    def _change_text(self, start: int, end: int, old: Any, new: Any, place: str) -> None:
        """Adds the edit of an element's text. `start` and `end` are the positions of the brackets of its start tag."""
        if old is None or isinstance(new, _NOT_SINGLE) or new == "":
            raise CannotPatch
        text = escape(self._writer.format_value(new, place), place)
        if self._text[end - 1] == "/":
            name = _NAME.findall(self._text, start + 1, end)[0]
            self._edits.append((end - 1, end + 1, f">{text}</{name}>"))
            return
        text_end = self._text.index("<", end)
        if not self._text.startswith("</", text_end):
            raise CannotPatch
        self._edits.append((end + 1, text_end, text))

    def _change_attribute(self, start: int, end: int, name: str, new: Any, place: str) -> None:
        """Adds the edit of an attribute's value, in the start tag between `start` and `end`."""
        matches = [item for item in _ATTRIBUTE.finditer(self._text, start, end) if _local_name(item[1]) == name]
        if len(matches) != 1 or isinstance(new, _NOT_SINGLE):
            raise CannotPatch
        text = escape(self._writer.format_value(new, place), place, SPECIAL_IN_ATTRIBUTE)
        self._edits.append((*matches[0].span(2), f'="{text}"'))


def _local_name(name: str) -> str:
    return name.rpartition(":")[2]


@sized_cache(256)
def _start_tag_pattern(name: str) -> re.Pattern[str]:
    return re.compile(rf"<(?:[^ \t\r\n<>:/]++:)?{re.escape(name)}(?=[ \t\r\n/>])")
