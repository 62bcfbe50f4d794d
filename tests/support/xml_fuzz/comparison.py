"""Gives a sequence of documents to each reader, and to lxml as a whole. A seed decides everything."""

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import groupby
from random import Random
from typing import Any, NamedTuple

from esb_plugins.formats.xml.large_document import NeedsWholeDocument, read_in_chunks
from esb_plugins.formats.xml.parser import Parser
from esb_plugins.formats.xml.path_types import build_path_tree
from esb_plugins.formats.xml.reader import INTERLEAVING, Reader
from esb_plugins.formats.xml.simple_reader import CHECKED_FIRST, NotSimple, SimpleReader
from esb_plugins.formats.xml.tree_keys import BUILT_IN
from support.open_codecs import cut, xml_codec
from support.xml_fuzz.documents import NAMESPACES, Sender
from support.xml_fuzz.mutations import draw_weights, encode, mutate

from esb import BadPart, DecodeError, Part

DOCUMENTS = 200
"""The length of a sequence."""
READERS = ("shape", "tags", "chunks", "split")


class Outcome(NamedTuple):
    """`content` is an error, or the `repr` of a tree, which shows its types and the order of its keys. `interleaved` is
    the element that the notice about a lost order names."""

    kind: str
    content: str = ""
    interleaved: str = ""


class Comparison(NamedTuple):
    reader: str
    options: dict[str, Any]
    body: bytes
    own: Outcome
    expected: Outcome

    @property
    def is_finding(self) -> bool:
        if "crashed" in (self.own.kind, self.expected.kind):
            return True
        if self.reader in ("chunks", "split") and self.own.kind == "refused":
            return self.expected.kind != "refused"  # of several faults, a stream may meet another one first
        if self.reader == "split" and self.expected.content.startswith("M214"):
            return False  # a split limits the depth of each part, and not of the document
        return self.own.kind != "declined" and self.own != self.expected


def outcome_of(read: Callable[[], Any]) -> Outcome:
    INTERLEAVING.name = ""
    try:
        return Outcome("read", repr(read()), INTERLEAVING.name)
    except NotSimple, NeedsWholeDocument:
        return Outcome("declined")
    except DecodeError as error:
        return Outcome("refused", f"{error.code} {error}")
    except Exception as error:
        return Outcome("crashed", repr(error))


def _interleaved_names(root: Any) -> Iterator[str]:
    """The elements that come again after another. The notice may name any of them."""
    for parent in root.iter():
        runs = Counter(name for name, _ in groupby(child.tag.rpartition("}")[2] for child in parent))
        yield from (name for name, count in runs.items() if count > 1)


class SimpleTrial:
    """The reader of simple documents. It answers by a learned shape, or tag by tag."""

    def __init__(self, dice: Random, encoding: str | None) -> None:
        limits = {"depth": dice.choice([1, 2, 3, *[100] * 12]), "max_attributes": dice.choice([1, 2, 3, *[256] * 12])}
        self._dice = dice
        self._options = {"encoding": encoding, **limits}
        self._parser = Parser(encoding=encoding, max_attributes=limits["max_attributes"])
        self._whole = Reader(**limits)
        self._simple = SimpleReader(self._parser, **limits)
        self._lessons = dice.choice([1, 4, 8, 12])
        self._answering = "tags"

    def compare(self, body: bytes) -> Comparison:
        self._answering = "tags"
        own = outcome_of(lambda: self._read(body))
        expected = outcome_of(lambda: self._whole.document(self._parser.parse(body)))
        if expected.interleaved and own.interleaved in _interleaved_names(self._parser.parse(body)):
            expected = expected._replace(interleaved=own.interleaved)
        return Comparison(self._answering, self._options, body, own, expected)

    def _read(self, body: bytes) -> Any:
        for pattern in self._simple.patterns.values():
            pattern.uses = iter(self._note_use, None)
        tree = self._simple.document(body)
        if self._answering == "tags" and (self._lessons > 0 or self._dice.random() < 0.04):
            self._lessons -= 1
            self._simple.learn(tree, self._parser.checked_utf8(body).decode().rpartition("?>")[2])
        return tree

    def _note_use(self) -> int:
        """Returns a number at which the reader does not ask lxml itself. That would hide a difference."""
        self._answering = "shape"
        return CHECKED_FIRST + 1


class StreamTrial:
    """The readers of large documents and of splits, with chunks of a few bytes."""

    def __init__(self, dice: Random, encoding: str | None, sender: Sender) -> None:
        types = dice.choice([{}, {}, {sender.draw_path(): dice.choice(["int", "decimal", "bool", "text"])}])
        depth = dice.choice([1, 2, 3, *[100] * 9])
        prefixes = dice.choice([None, None, {uri: prefix for prefix, uri in (BUILT_IN | NAMESPACES).items()}])
        self._path = sender.draw_path()
        self._size = dice.choice([1, 5, 16, 37, 100, 1000])
        self._parser = Parser(encoding=encoding)
        self._reader = Reader(prefixes=prefixes, path_tree=build_path_tree(types), depth=depth)
        self._part_reader = Reader(path_tree=build_path_tree(types), depth=depth)
        options = {"encoding": encoding, "types": types, "depth": depth}
        self._codec = xml_codec(**options)
        self._options = options | {"prefixes": bool(prefixes), "path": self._path, "chunk": self._size}

    def compare_chunks(self, body: bytes) -> Comparison:
        own = outcome_of(lambda: read_in_chunks(self._parser.checked_utf8(body), self._reader, self._size))
        expected = outcome_of(lambda: self._reader.document(self._parser.parse(body)))
        return Comparison("chunks", self._options, body, own, expected)

    def compare_split(self, body: bytes) -> Comparison:
        own = outcome_of(lambda: list(map(_outcome_of_part, self._codec.parts(cut(body, self._size), self._path))))
        expected = outcome_of(lambda: list(map(self._read_part, self._find_parts(body))))
        return Comparison("split", self._options, body, own, expected)

    def _read_part(self, element: Any) -> Outcome:
        return outcome_of(lambda: self._part_reader.content(element))

    def _find_parts(self, body: bytes) -> list[Any]:
        """Only the parts themselves may be absent, and not the root or the elements around them."""
        root = self._parser.parse(body)
        steps = [f"/*[local-name() = '{name}']" for name in self._path.split(".")]
        if not root.xpath("".join(steps[:-1] or steps)):
            raise DecodeError("nothing at the path", code="M219")
        return root.xpath("".join(steps))


def _outcome_of_part(part: Part | BadPart) -> Outcome:
    if isinstance(part, BadPart):
        return Outcome("refused", f"{part.error.code} {part.error}")
    return Outcome("read", repr(part.tree), part.memory.interleaved)


def _draw_bodies(sender: Sender, dice: Random) -> Iterator[bytes]:
    """Begins with intact documents. Later ones are mutated, some of them again, and a few come from another sender."""
    other = Sender(dice)
    weights = draw_weights(dice)
    for _ in range(8):
        text = sender.write()
        yield encode(text, sender.encoding, dice)
    for _ in range(8, DOCUMENTS):
        if dice.random() < 0.9:
            text = (sender if dice.random() < 0.95 else other).write()
        if dice.random() < 0.9:
            text = mutate(text, weights, dice)
        yield encode(text, sender.encoding, dice)


def _compare_sequence(dice: Random) -> Iterator[Comparison]:
    sender = Sender(dice)
    encoding = dice.choice([*[None] * 20, "utf-8", "cp1252", sender.encoding])
    simple = SimpleTrial(dice, encoding)
    stream = StreamTrial(dice, encoding, sender)
    for body in _draw_bodies(sender, dice):
        yield simple.compare(body)
        if dice.random() < 0.2:
            yield stream.compare_chunks(body)
            yield stream.compare_split(body)


def find_differences(seed: int, counts: Counter[str]) -> Iterator[Comparison]:
    """Runs one sequence. `counts` gets the answers of each reader, by keys such as "shape read"."""
    for comparison in _compare_sequence(Random(seed)):
        counts[f"{comparison.reader} {comparison.own.kind}"] += 1
        if comparison.is_finding:
            yield comparison
