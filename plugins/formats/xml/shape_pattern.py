"""Reads documents of a known shape with regular expressions: one for the root, and one for each repeated element.

A pattern splits a run of equal elements into columns, one for each of its groups. Conversions then join whole columns
to Structs, which msgspec turns into dicts. So hardly any Python code runs for a single element.

Read `Shape`, then `ShapePattern`, then `_ElementRun`.
"""

import itertools
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property, lru_cache, partial
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from operator import itemgetter
from typing import Any, Final, Literal

import msgspec
from esb_plugins.formats.xml.reader import TEXT_KEY
from msgspec import Struct

Form = Literal["absent", "repeated", "text", "empty", "attributed", "parent"]
"""A form in which a name occurs. "text" and "empty" have no attributes, "attributed" has attributes and no children."""
_MAX_LEVELS: Final = 12
_MAX_NAMES: Final = 300

_MAX_SIZE: Final = 20_000
"""Characters of all expressions for one root. They are compiled in less than a tenth of a second."""
_SPACE: Final = r"[ \t\n]*+"
_CAPTURE: Final = re.compile(r"\((?!\?)")
_ENTITIES: Final = (("&lt;", "<"), ("&gt;", ">"), ("&quot;", '"'), ("&apos;", "'"), ("&amp;", "&"))


class TooVaried(Exception):
    """The XML documents vary too much to be read by a regular expression.

    Their shape would have too many names or levels, or its names have no fixed order.
    """


class Shape(Struct, frozen=True):
    """The structure of one XML element or attribute, as learned from the documents that `SimpleReader` has read."""

    forms: frozenset[Form] = frozenset()
    """The forms in which it has occurred."""
    entries: Mapping[str, Shape] = {}
    """The shapes of its attributes and children by their keys, in an order that fits all documents."""
    neighbours: frozenset[tuple[str, str]] = frozenset()
    """The pairs of keys that have followed each other."""

    def all_keys(self) -> Iterator[str]:
        """Yields the keys of all elements and attributes within this XML element, at any depth."""
        for key, entry in self.entries.items():
            yield key
            yield from entry.all_keys()

    def with_values(self, values: list[Any], levels: int = _MAX_LEVELS) -> Shape:
        """Returns this learned XML structure, extended so that it also describes these values of a tree.

        None is an absent value. Raises TooVaried.
        """
        items = [item for value in values for item in (value if type(value) is list else [value])]
        forms = self.forms | frozenset(map(_form_of, [*values, *items]))
        trees = [item for item in items if type(item) is dict]
        if not trees:
            return Shape(forms, self.entries, self.neighbours)
        if not levels:
            raise TooVaried
        orders = [[key for key in order if key != TEXT_KEY] for order in dict.fromkeys(map(tuple, trees))]
        neighbours = self.neighbours.union(*map(pairwise, orders))
        keys = _sort_keys(set(self.entries).union(*orders), neighbours)
        # Where several fields are optional, probably all are. To see each one absent would take many documents.
        lacks_several = any(len(keys) - len(order) > 2 for order in orders)
        entries = {}
        for key in keys:
            may_lack = lacks_several or (bool(self.entries) and key not in self.entries)
            child_values = [tree.get(key) for tree in trees] + [None] * may_lack
            entries[key] = self.entries.get(key, Shape()).with_values(child_values, levels - 1)
        shape = Shape(forms, entries, neighbours)
        if len(list(shape.all_keys())) > _MAX_NAMES:
            raise TooVaried
        return shape


def _form_of(value: Any) -> Form:
    if type(value) is list:
        return "repeated"
    if type(value) is dict:
        return "attributed" if all(key[0] in "@#" for key in value) else "parent"
    if value is None:
        return "absent"
    return "text" if value else "empty"


def _sort_keys(keys: set[str], neighbours: frozenset[tuple[str, str]]) -> list[str]:
    """Finds one order of XML names that agrees with each pair of `neighbours`. Raises TooVaried if there is none."""
    if len(keys) > _MAX_NAMES:
        raise TooVaried
    sorter: TopologicalSorter[str] = TopologicalSorter(dict.fromkeys(sorted(keys), ()))
    for before, key in sorted(neighbours):
        sorter.add(key, before)
    try:
        return list(sorter.static_order())
    except CycleError:
        raise TooVaried from None


class OtherShape(Exception):
    """Raised when an XML text lacks the structure that the regular expression expects. It may be well-formed or not."""


class Spelling(msgspec.Struct, frozen=True):
    """The formatting of an XML document: the quote of its attributes, and whether elements are indented."""

    quote: str
    is_indented: bool


class _Conversion(msgspec.Struct, frozen=True):
    """Builds a value of the tree from the regex groups that `pick` selects, and puts it in the place of the group `at`.

    `make_value` does that for one element, and `make_column` for the columns of many.
    """

    at: int
    pick: Callable[[list[Any]], Any]
    make_value: Callable[..., Any]
    make_column: Callable[..., Any]


class ShapePattern:
    """Reads XML documents of one root name and a known structure with regular expressions, without a parser.

    `size` is the length of its expressions, a measure of the time to compile. `uses` numbers the documents that it has
    read. Raises TooVaried when the expressions would be too long.
    """

    def __init__(self, name: str, shape: Shape, spelling: Spelling) -> None:
        unique_names = frozenset(key for key, count in Counter([name, *shape.all_keys()]).items() if count == 1)
        self._name = name
        self._root = _ElementRun(name, shape, spelling, unique_names)
        self.size = self._root.size
        self.uses = itertools.count(1)
        if self.size > _MAX_SIZE:
            raise TooVaried

    def document(self, text: str) -> dict[str, Any]:
        """Reads a document, given as its text from the "<" of the root to the last ">". Raises OtherShape."""
        return {self._name: msgspec.to_builtins(self._root.value(text))}


class _ElementRun:
    """Reads consecutive XML elements of one name and a known structure with one regular expression.

    `unique_names` are the names that occur at only one path of the document. The methods that build the pattern return
    its source, and the index of the column with the values. They must be called in the order of the groups.
    """

    def __init__(self, name: str, shape: Shape, spelling: Spelling, unique_names: frozenset[str] = frozenset()) -> None:
        self._spelling = spelling
        self._gap = _SPACE if spelling.is_indented else ""
        self._unique_names = unique_names
        self._tag_start = f"<{name}"
        self._is_countable = not any(key.startswith(name) for key in shape.all_keys())
        self._group_count = self.size = 0
        self._text_columns: list[int] = []
        self._conversions: list[_Conversion] = []
        self.source, self._result_column = self._element_pattern(name, Shape(shape.forms - {"absent"}, shape.entries))
        self.size += len(self.source)
        width = self._group_count + 2
        self._columns_of = itemgetter(*(slice(start, None, width) for start in range(1, width)))

    @cached_property
    def _pattern(self) -> re.Pattern[str]:
        """The compiled regular expression for one XML element.

        Its last group takes all the remaining text if no element matches.
        """
        return re.compile(f"{self.source}|(.+)", re.DOTALL)

    def value(self, text: str) -> Any:
        """Converts the source text of one XML element to its value in the tree.

        Raises OtherShape if the regular expression does not match it.
        """
        match = self._pattern.match(text)
        if match is None or match.end() < len(text):
            raise OtherShape
        groups: list[Any] = [*match.groups()]
        if groups[-1] is not None:
            raise OtherShape
        if "&" in text:
            for index in self._text_columns:
                if groups[index] and "&" in groups[index]:
                    groups[index] = without_entities(groups[index])
        for conversion in self._conversions:
            groups[conversion.at] = conversion.make_value(*conversion.pick(groups))
        return groups[self._result_column]

    def values(self, text: str) -> list[Any]:
        """Returns the values of the elements that a text consists of. Raises OtherShape."""
        parts = self._pattern.split(text)
        if parts[-2] is not None:  # the last group captures the text from the first element that does not match
            raise OtherShape
        columns: list[Any] = [*self._columns_of(parts)]
        if "&" in text:
            for index in self._text_columns:
                columns[index] = [without_entities(cell) if cell and "&" in cell else cell for cell in columns[index]]
        for conversion in self._conversions:
            columns[conversion.at] = conversion.make_column(*conversion.pick(columns))
        return [*columns[self._result_column]]

    def entry(self, text: str | None) -> Any:
        """Reads one parent's consecutive children of this name as a field of its tree: None, a single value, or a
        list.
        """
        if text is None:
            return None
        values = self.values(text)
        return values if len(values) > 1 else values[0]

    def entries(self, texts: list[str | None]) -> Iterable[Any]:
        """Converts the repeated XML children of several parents to one field value for each parent.

        `entry` does that for one parent. All are read at once if a count of start tags shows where the children of each
        parent end.
        """
        if not self._is_countable or not any(texts):
            return map(self.entry, texts)
        values = iter(self.values("".join(filter(None, texts))))
        runs = [[*itertools.islice(values, text.count(self._tag_start))] if text else None for text in texts]
        return [run[0] if run and len(run) == 1 else run for run in runs]

    def _add_group(self, *, is_text: bool = False) -> int:
        """Reserves the next group of the pattern, and returns its index. In a text the entities will be replaced."""
        if is_text:
            self._text_columns.append(self._group_count)
        self._group_count += 1
        return self._group_count - 1

    def _add_conversion(
        self, make: Callable[..., Any], columns: list[int], make_column: Callable[..., Any] | None = None
    ) -> int:
        """Registers how to build a value of the tree from regex groups: `make` combines the groups at `columns`.

        Returns the index of its result.
        """
        index = columns[0]
        pick = itemgetter(*columns) if len(columns) > 1 else itemgetter(slice(index, index + 1))
        self._conversions.append(
            _Conversion(at=index, pick=pick, make_value=make, make_column=make_column or partial(map, make))
        )
        return index

    def _element_pattern(self, name: str, shape: Shape) -> tuple[str, int]:
        """Builds the pattern of an element, with an alternative for each of its forms.

        At most one alternative matches a text, so that a failure takes no time to try others.
        """
        tag = re.escape(name)
        forms = shape.forms
        choices: list[tuple[str, int]] = []
        if forms & {"text", "empty"}:
            choices.append((f">([^<]*+)</{tag}>", self._add_group(is_text=True)))
        if "empty" in forms:
            choices.append((f"{_SPACE}/>()", self._add_group()))
        if shape.entries and (choices or "absent" in forms):
            marker = self._add_group()
            source, column = self._content_pattern(tag, shape)
            choices.append((f"(){source}", self._add_conversion(_if_marked, [marker, column])))
        elif shape.entries:
            choices.append(self._content_pattern(tag, shape))
        source, column = choices[0]
        if len(choices) > 1:
            source = f"(?:{'|'.join(source for source, _ in choices)})"
            column = self._add_conversion(_first_present, [column for _, column in choices])
        return f"<{tag}{source}{self._gap}", column

    def _content_pattern(self, tag: str, shape: Shape) -> tuple[str, int]:
        """Builds the pattern of an element with attributes or children, from the end of its name on."""
        attributes = {key: self._attribute_pattern(key, entry) for key, entry in shape.entries.items() if key[0] == "@"}
        children = {key: self._child_pattern(key, entry) for key, entry in shape.entries.items() if key[0] != "@"}
        columns = {key: column for key, (_, column) in (attributes | children).items()}
        space = _SPACE if attributes else ""
        contents = []
        if children:
            contents.append(f"{space}>{self._gap}(?!</){''.join(source for source, _ in children.values())}</{tag}>")
        if "attributed" in shape.forms:
            contents.append(f"(?<={self._spelling.quote}){space}(?:/>|>(?:([^<]++)|)</{tag}>)")
            columns[TEXT_KEY] = self._add_group(is_text=True)
        start = "".join(source for source, _ in attributes.values())
        return f"{start}(?:{'|'.join(contents)})", self._add_conversion(
            _struct_of(tuple(columns)), list(columns.values())
        )

    def _attribute_pattern(self, key: str, shape: Shape) -> tuple[str, int]:
        """Builds the pattern of an attribute whose value has no entities, tabs or line ends."""
        quote = self._spelling.quote
        source = rf"[ \t\n]++{re.escape(key[1:])}={quote}([^{quote}<&\t\n]*+){quote}"
        return _optional(source, shape), self._add_group()

    def _child_pattern(self, name: str, shape: Shape) -> tuple[str, int]:
        """Builds the pattern of a child. A repeated child is captured as one text, which its own run then reads."""
        if "repeated" not in shape.forms:
            source, column = self._element_pattern(name, shape)
            return _optional(source, shape), column
        run = _ElementRun(name, shape, self._spelling)
        self.size += run.size
        one_element = _CAPTURE.sub("(?:", run.source)
        start = f"<{re.escape(name)}"
        source = f"((?>(?:{one_element})+))"
        if name in self._unique_names:  # jumps to the last element, because the run checks all that stands before it
            source = rf"((?={start}[ \t\n/>])(?>.*{start}(?=[ \t\n/>])){one_element.removeprefix(start)})"
        return _optional(source, shape), self._add_conversion(run.entry, [self._add_group()], run.entries)


def _optional(source: str, shape: Shape) -> str:
    """Makes a pattern optional if its element or attribute can be absent."""
    return f"(?:{source}|)" if "absent" in shape.forms else source


def _if_marked(marker: str | None, value: Any) -> Any:
    """Returns the value if its alternative of the regular expression has matched, and else None.

    The empty group `marker` shows that.
    """
    return None if marker is None else value


def _first_present(first: Any, second: Any, third: Any = None) -> Any:
    if first is not None:
        return first
    return second if second is not None else third


@lru_cache(maxsize=256)
def _struct_of(keys: tuple[str, ...]) -> type[msgspec.Struct]:
    """Returns a Struct that becomes a dict with these keys, without those whose value is None."""
    names = {f"field{number}": key for number, key in enumerate(keys)}
    return msgspec.defstruct("Tree", [(name, Any, None) for name in names], rename=names, omit_defaults=True, gc=False)


def without_entities(text: str) -> str:
    """Returns the text with characters in the place of the five entities that XML defines."""
    for entity, letter in _ENTITIES:
        text = text.replace(entity, letter)
    return text
