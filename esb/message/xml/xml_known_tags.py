"""The fast path that gives an XML document the namespaces and the order of its schema, by caching the result for each
tag.

The new spelling of a tag depends only on the start tags around it. So `Renamer` and `Sorter` are asked once for each
place, with a document of only these tags. After that, each run of tags takes one lookup. The prefix of a new namespace
depends on the whole document; a mark stands for it until the end.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from itertools import count
from typing import Final
lazy from xml.parsers import expat

from msgspec import Struct
from msgspec.structs import replace

from esb.errors import DecodeError, EncodeError
from esb.message.guesses import WORK, Guess, Work, call_with, ignore_guess, noting_guesses
from esb.message.shapes.shape import Shape
from esb.message.xml.xml_namespaces import Naming, NewPrefixes, Renamer, start_tag
from esb.message.xml.xml_pieces import JOINT, UnusualDocument, split_document
from esb.message.xml.xml_sorter import NO_TEXT, Sorter
from esb.message.xml.xsd_content import Content, SchemaContents
from esb.message.xml.xsd_particles import UnclearOrder

_MAX_KEPT_BYTES: Final = 4_000_000
_ENTRY_BYTES: Final = 300
_MAX_NEW_PLACES: Final = 200
"""For one document. The next one goes on with the others."""
_TAGS_PER_NEW_PLACE: Final = 100
"""A large document may add more places, since the parser would take longer for it."""
_MAX_PATH_BYTES: Final = 4000
_MAX_ORDERS: Final = 1000
_MAX_KEPT_CHILDREN: Final = 100
_MAX_RUN_BYTES: Final = 2000
_MAX_DEPTH: Final = 40
_BLANK: Final = b'"\t"'
"""Stands for the value of an attribute in the form of a tag."""
_FORM: Final = re.compile(rb"""([^\s/"']++)(?>\s++[^\s="']++="[^"]*+")*+\s*+/?""")
_DECIDING_ATTRIBUTE: Final = re.compile(rb"(?:\sxmlns(?::[^\s=]*+)?|[\s:]type)=\Z")


class _Place(Struct, eq=False):
    """A cache entry for fitting XML to its schema: the new tags and the sort position of an element below certain start
    tags.

    The document itself has one too. `path` has these tags and its own, with blank attribute values. `start` and `end`
    are its new tags; `start` has blank values too. `uris` need new prefixes.
    """

    parent: _Place | None = None
    path: tuple[bytes, ...] = ()
    start: bytes = b""
    end: bytes = b""
    uris: Sequence[str] = ()
    tag: str = ""
    content: Content | None = None
    rank: int | None = None
    children: dict[bytes, _Place] = {}
    after_start: dict[bytes, _Step] = {}
    after_end: dict[bytes, _Step] = {}


class _Step(Struct, eq=False):
    """A cache entry for fitting XML to its schema: the output for a tag that follows a certain other tag, or for a run
    of tags.

    `place` is its element, and `inside` the element that is open behind it: the same one, or its parent. `is_in_turn`
    says that it certainly needs no move before the preceding element. A run has the places of its last tag.
    """

    written: bytes
    place: _Place
    inside: _Place
    following: dict[bytes, _Step]
    is_in_turn: bool = True
    uris: Sequence[str] = ()


class _Walk(Struct):
    """The state of one pass that rewrites the tags of an XML document from the cache.

    `filled` has its steps with values of attributes, by the places of the step before and the tag. They are dropped
    with the walk, because the message may be erased.
    """

    naming: Naming
    most_places: int
    filled: dict[tuple[_Place, _Place, bytes], _Step] = {}


class KnownTags:
    """Gives XML documents the order and the namespaces of a schema, from a cache of the tags of earlier documents.

    It may be used by several threads.
    """

    def __init__(self, contents: SchemaContents, shape: Shape) -> None:
        self._contents = contents
        self._shape = shape
        self._documents: dict[Naming, _Place] = {}
        self._orders: dict[tuple[_Place, ...], list[int]] = {}
        self._marks: dict[str, str] = {}
        self._mark_numbers = count()
        self._place_count = 0
        self._kept_bytes = 0
        self._was_in_turn = True

    @property
    def is_full(self) -> bool:
        return self._kept_bytes > _MAX_KEPT_BYTES

    def apply(self, document: bytes, naming: Naming) -> bytes:
        """Rewrites an XML document to the element order and the namespaces of the schema, in UTF-8.

        Raises UnusualDocument.
        """
        return self._apply(document, naming, joins_tags=self._was_in_turn)

    def _apply(self, document: bytes, naming: Naming, *, joins_tags: bool) -> bytes:
        """Renames and sorts a document. With `joins_tags` it first tries whole runs of tags, which is quicker.

        Only single tags can be sorted, so it begins again without runs if the document is out of order.
        """
        pieces = split_document(document, joins_tags=joins_tags)
        steps = self._walk(pieces[1::2], naming)
        distinct = dict.fromkeys(steps)
        unsorted = {step.place.parent for step in distinct if not step.is_in_turn}
        self._was_in_turn = not unsorted
        if unsorted and joins_tags:
            return self._apply(document, naming, joins_tags=False)
        marked = JOINT.join([step.written for step in distinct])
        named = self._with_prefixes(marked, _uris_of(distinct), document)
        written = dict(zip(distinct, named.split(JOINT), strict=True))
        pieces[1::2] = [written[step] for step in steps]
        if unsorted:
            self._sort(pieces, steps, unsorted)
        return b"".join(pieces)

    def _walk(self, tags: Sequence[bytes], naming: Naming) -> list[_Step]:
        document = self._documents.setdefault(naming, _Place())
        walk = _Walk(naming, most_places=self._place_count + _MAX_NEW_PLACES + len(tags) // _TAGS_PER_NEW_PLACE)
        step = _Step(b"", document, document, document.after_start)
        steps = self._follow(step, tags, walk)
        if steps[-1].inside is not document:
            raise UnusualDocument
        return steps

    def _follow(self, step: _Step, tags: Iterable[bytes], walk: _Walk) -> list[_Step]:
        steps = []
        filled = walk.filled
        for tag in tags:
            step = step.following.get(tag) or filled.get((step.place, step.inside, tag)) or self._fill(step, tag, walk)
            steps.append(step)
        return steps

    def _fill(self, last: _Step, tag: bytes, walk: _Walk) -> _Step:
        """Rewrites an XML tag from the cache: takes the cached output for the tag with blank attribute values, and
        fills in this tag's values.
        """
        form, values = _split_values(tag)
        step = self._step_of(last, form, walk)
        if values:
            template = step.written.replace(b"%", b"%%").replace(_BLANK, b'"%b"')
            step = replace(step, written=template % values)
            walk.filled[last.place, last.inside, tag] = step
        return step

    def _step_of(self, last: _Step, form: bytes, walk: _Walk) -> _Step:
        if form in last.following:
            return last.following[form]
        if self._place_count >= walk.most_places or self.is_full:
            raise UnusualDocument
        if JOINT in form:
            step = self._run_step(last, form, walk)
        elif form.startswith(b"/"):
            step = _end_step(last.inside, form)
        else:
            step = self._start_step(last, form, walk.naming)
        if len(form) <= _MAX_RUN_BYTES:
            last.following[form] = step
            self._kept_bytes += _ENTRY_BYTES + len(form) + len(step.written)
        return step

    def _run_step(self, last: _Step, run: bytes, walk: _Walk) -> _Step:
        steps = []
        for form in run.split(JOINT):
            last = self._step_of(last, form, walk)
            steps.append(last)
        return replace(
            last,
            written=b"".join([step.written for step in steps]),
            is_in_turn=all(step.is_in_turn for step in steps),
            uris=_uris_of(steps),
        )

    def _start_step(self, last: _Step, form: bytes, naming: Naming) -> _Step:
        parent = last.inside
        is_first = last.place is parent
        if parent.parent is None and not is_first:
            raise UnusualDocument
        place = parent.children.get(form) or self._add_place(parent, form, naming)
        is_in_turn = is_first or parent.content is None or _are_in_turn(last.place, place)
        if place.end:
            return _Step(place.start, place, place, place.after_start, is_in_turn, place.uris)
        return _Step(place.start, place, parent, place.after_end, is_in_turn, place.uris)

    def _add_place(self, parent: _Place, form: bytes, naming: Naming) -> _Place:
        try:
            with noting_guesses(_refuse_guess):  # it must not hold the message either
                place = call_with(WORK, Work(ignore_guess), self._find_place, parent, form, naming)
        except expat.ExpatError, DecodeError, EncodeError:
            raise UnusualDocument from None
        self._place_count += 1
        self._kept_bytes += 3 * _ENTRY_BYTES + len(form) + len(place.start)
        return parent.children.setdefault(form, place)

    def _find_place(self, parent: _Place, form: bytes, naming: Naming) -> _Place:
        """Computes the cache entry of an element, by renaming and sorting a document of only this element and its
        ancestors.
        """
        path = (*parent.path, form)
        document = _document_of(path)
        uris: list[str] = []

        def mark_of(uri: str) -> str:
            uris.append(uri)
            return self._marks.setdefault(uri, f"\0{next(self._mark_numbers)}\1")

        renamer = Renamer(self._contents, self._shape, document, naming, mark_of)
        before = Sorter(self._contents, document, naming.declared_as, None if naming.namespaces == "keep" else renamer)
        before.run()
        marked = renamer.edited()
        after = Sorter(self._contents, self._with_prefixes(marked, uris, document), naming.declared_as)
        after.run()
        element = after.last
        if before.has_undeclared_prefix or before.last.tag != element.tag or before.last.content is not element.content:
            raise UnusualDocument
        tags = marked.split(b"<")[len(path) :]
        return _Place(
            parent=parent,
            path=path,
            start=b"<" + tags[0],
            end=b"" if form.endswith(b"/") else b"<" + tags[1],
            uris=tuple(dict.fromkeys(uris)),
            tag=element.tag,
            content=element.content,
            rank=None if parent.content is None else parent.content.rank_of(element.tag),
        )

    def _with_prefixes(self, marked: bytes, uris: Iterable[str], original: bytes) -> bytes:
        """Replaces the placeholders of these namespaces in a document by prefixes, and declares those at the root."""
        prefixes = NewPrefixes(self._contents.prefixes, original)
        for uri in uris:
            marked = marked.replace(self._marks[uri].encode(), prefixes.add(uri).encode())
        end = start_tag(marked, 0).end(1)
        return marked[:end] + prefixes.declarations() + marked[end:]

    def _sort(self, pieces: list[bytes], steps: Sequence[_Step], parents: Collection[_Place | None]) -> None:
        """Puts the children of the XML elements `parents` into the schema's order, by moving their `pieces`.

        Each element is sorted at its end, so inner ones come first.
        """
        opened: list[tuple[list[int], list[_Place]]] = []
        for at, step in enumerate(steps):
            place = step.place
            if place is step.inside:
                if place in parents:
                    opened.append(([2 * at + 2], []))
                continue
            if place in parents:
                gaps, children = opened.pop()
                _move(pieces, gaps, self._order_of(place, tuple(children)))
            if step.inside in parents:
                gaps, children = opened[-1]
                gaps.append(2 * at + 2)
                children.append(place)

    def _order_of(self, parent: _Place, children: tuple[_Place, ...]) -> list[int]:
        order = self._orders.get(children)
        if order is None:
            order = _find_order(parent, children)
            if len(children) <= _MAX_KEPT_CHILDREN and len(self._orders) < _MAX_ORDERS:
                self._orders[children] = order
        return order


def _uris_of(steps: Iterable[_Step]) -> Sequence[str]:
    """The namespaces that need a new prefix, in the order of their first use."""
    return tuple(dict.fromkeys([uri for step in steps for uri in step.uris]))


def _find_order(parent: _Place, children: Sequence[_Place]) -> list[int]:
    ranks = [child.rank for child in children if child.rank is not None]
    if len(ranks) == len(children):
        return sorted(range(len(ranks)), key=ranks.__getitem__)
    assert parent.content is not None
    try:
        return parent.content.order_of([child.tag for child in children])
    except UnclearOrder:
        raise UnusualDocument from None


def _move(pieces: list[bytes], gaps: Sequence[int], order: Iterable[int]) -> None:
    """Moves the children of an element, unless they are within a text. `gaps` are the positions of the texts around
    them in `pieces`. A child takes along the white space and the comments before it."""
    if NO_TEXT.fullmatch(b"".join([pieces[gap] for gap in gaps])):
        moved: list[bytes] = []
        for child in order:
            moved += pieces[gaps[child] : gaps[child + 1]]
        pieces[gaps[0] : gaps[-1]] = moved


def _are_in_turn(earlier: _Place, later: _Place) -> bool:
    return earlier.rank is not None and later.rank is not None and earlier.rank <= later.rank


def _end_step(place: _Place, tag: bytes) -> _Step:
    if place.parent is None or tag[1:] != _name_of(place.path[-1]):
        raise UnusualDocument
    return _Step(place.end, place, place.parent, place.after_end)


def _split_values(tag: bytes) -> tuple[bytes, tuple[bytes, ...]]:
    """Splits a tag or run into its form, in which the values of attributes are blank, and these values.

    Values that decide on names or types stay in the form.
    """
    parts = tag.split(b'"')
    if len(parts) % 2 == 0 or _BLANK in tag:
        raise UnusualDocument
    values = []
    for at in range(1, len(parts), 2):
        if JOINT in parts[at]:
            raise UnusualDocument
        if not _is_deciding(parts[at - 1]):
            values.append(parts[at])
            parts[at] = _BLANK[1:-1]
    return b'"'.join(parts), tuple(values)


def _is_deciding(before: bytes) -> bool:
    """Whether this part of a tag ends with an attribute such as `xmlns` or `xsi:type`, whose value decides on names or
    types.
    """
    return (before.endswith(b"type=") or b"xmlns" in before) and _DECIDING_ATTRIBUTE.search(before) is not None


def _name_of(form: bytes) -> bytes:
    found = _FORM.fullmatch(form)
    if found is None:
        raise UnusualDocument
    return found[1]


def _document_of(path: Sequence[bytes]) -> bytes:
    if len(path) > _MAX_DEPTH or sum(map(len, path)) > _MAX_PATH_BYTES:
        raise UnusualDocument
    document = b""
    for form in reversed(path):
        name = _name_of(form)
        document = b"<%b>" % form if form.endswith(b"/") else b"<%b>%b</%b>" % (form, document, name)
    return document


def _refuse_guess(guess: Guess) -> None:
    raise UnusualDocument
