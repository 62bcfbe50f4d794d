"""Computes the `carry` of a split, with the same result whether the body is streamed or in memory.

An expression sees the whole message. Where it names a field of something that repeats on the way to the parts, such as
the number of an order above its lines, it sees the one that the part is in.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice, repeat, takewhile
from operator import is_not
from typing import Any, NamedTuple

from msgspec.structs import replace

from esb.config.sections.part_keys import with_whole_read_cause
from esb.engine.routing.decimal_marks import marks_of
from esb.engine.routing.plan_context import DecisionLog
from esb.engine.routing.scoped_programs import ScopedProgram
from esb.engine.routing.stored_types import encode_types
from esb.engine.routing.xml_copies import list_possible_losses
from esb.errors import MessageError
from esb.expressions.body_paths import body_paths
from esb.expressions.body_reads import Keys
from esb.message.bodies.written_size import encode_limited
from esb.message.guesses import WORK, call_with
from esb.message.lookup_log import LookupTimes, join_times
from esb.message.message import BadPart, Message, Part
from esb.message.time_limit import suppress_bad_data
from esb.message.trees.tree_rules import TreeRules
from esb.message.xml.xml_document import XmlDocument
from esb.message.xml.xml_losses import Losses
from esb.plugin.codecs import Codec
from esb.plugin.members import CodecMembers

Parts = Iterator[Part | BadPart]
Trees = Iterator[Sequence[Any]]
"""For each part, the tree that each expression sees. Without any they see its `outer`."""


class Carried(NamedTuple):
    """The values that one part inherits from its split message through `carry`, also as JSON, or the error of an
    expression.
    """

    values: Mapping[str, Any] = {}
    json: bytes = b""
    error: MessageError | None = None
    types: bytes = b""
    xml_losses: Losses = ()
    lookups: LookupTimes = {}


class Carry:
    """Evaluates the `carry` expressions of a split for each part, during one reading of a message. The result is a
    `Carried`, which replaces the `outer` of the part. `split` is the opened step.
    """

    def __init__(self, split: Any, message: Message, json: Codec) -> None:
        self._split = split
        self._message = message
        self._json = json
        self._documents: dict[object, list[XmlDocument]] = {}
        self._lookups: dict[str, LookupTimes] = {}
        """The times of the rows from SQL lookups in the last value of each expression."""
        self._is_typed = False  # a codec gives the trees around its parts without the types of the read step
        self._rules = TreeRules.of(message.format)
        self._is_of_records = split.path in ("", "rows")
        path = self._rules.messages if self._is_of_records and self._rules.messages else split.path
        self._keys: Keys = tuple(filter(None, path.split(".")))
        self._paths = [self._paths_of(program) for program in split.carry.values()]

    def _paths_of(self, program: Any) -> frozenset[Keys]:
        """Returns the paths in the body that an expression reads. The empty path stands for the whole body."""
        if not isinstance(program, ScopedProgram):
            return frozenset({()})
        return body_paths(program.program, self._message.format, type(self._message.codec).__module__)

    def _keep_documents[T](self, reader: object, read: Callable[..., T], *arguments: Any) -> T:
        """Calls `read`, and records the XML documents that it parses. They replace the earlier documents of this
        reader.
        """
        noted: list[XmlDocument] = []
        result = call_with(WORK, replace(WORK.get(), documents=noted), read, *arguments)
        if noted:
            self._documents[reader] = noted
        return result

    def of_tree(self, parts: Iterable[Part | BadPart]) -> Parts:
        """Yields the parts of a split, each with the values that it inherits from the whole message through `carry`.

        It serves a message whose whole body is in memory as a tree.
        """
        self._is_typed = True
        return self._with_values(parts, self._trees_in(self._message.body))

    def of_own_outer(self, parts: Iterable[Part | BadPart]) -> Parts:
        """Yields the parts with the values of `carry`, where the expressions read only the fields that come before each
        part in the body (its `outer`).
        """
        return self._with_values(parts, repeat(()))

    def of_stream(self, parts: Parts, content: Callable[[], Iterable[bytes]], whole: Callable[[], Message]) -> Parts:
        """Yields the parts of a streamed body with their carried values.

        Fields that do not come before the parts are read from the `content` once more. The message is read as a `whole`
        only when that is not enough. Raises MessageError when it cannot be read.
        """
        for skipped, first in enumerate(parts):
            if isinstance(first, Part):
                trees = self._trees_of_stream(first, content, whole)
                yield from self._with_values(chain([first], parts), islice(trees, skipped, None))
                return
            yield first

    def _trees_of_stream(
        self, first: Part, content: Callable[[], Iterable[bytes]], whole: Callable[[], Message]
    ) -> Trees:
        """Returns the bodies on which the `carry` expressions are evaluated, for each part of a streamed split.

        They come from the cheapest source that has their fields: the part's `outer`, a second pass over the content, or
        the whole message.
        """
        paths = frozenset[Keys]().union(*self._paths)
        if all(self._level_of(path) < min(len(path), len(self._keys)) for path in paths):
            fields = {(level := self._level_of(path), path[level]) for path in paths}
            if all(_has_path(first.outer, (*self._keys[:level], name)) for level, name in fields):
                return repeat(())
            find_outers = CodecMembers.of(self._message.codec).outers
            outers = None if find_outers is None else find_outers(content, self._split.path, fields)
            if outers is not None:
                if self._rules.xml:
                    outers = iter(partial(self._keep_documents, content, next, iter(outers), None), None)
                return ([tree] * len(self._paths) for tree in outers)
        try:
            self._message = self._keep_documents(whole, whole)
            self._is_typed = True
        except MessageError as error:
            raise with_whole_read_cause(error, "carry needs more than single fields beside the parts") from None
        return self._trees_in(self._message.body)

    def _level_of(self, path: Keys) -> int:
        """Returns how many leading names a path has in common with the path of the split."""
        shared = takewhile(lambda names: names[0] == names[1], zip(path, self._keys, strict=False))
        return len(list(shared))

    def _depth_of(self, paths: frozenset[Keys]) -> int:
        """Computes how far the body is narrowed for one `carry` expression, such as to the order above a line.

        Returns down to which depth of the split's path an expression sees only the list item that contains the part.

        `paths` are the paths that the expression reads. A list that it uses as a list stays one:
        `size(body.Orders.Order)`. At -1 that holds for the body too.
        """
        lists = [len(path) - 1 for path in paths if path == self._keys[: len(path)]]
        deepest = max(map(self._level_of, paths), default=-1)
        return -1 if self._is_of_records else min(deepest, len(self._keys) - 1, *lists)

    def _trees_in(self, tree: Any) -> Trees:
        """Yields, for each part of a body in memory, the tree on which each `carry` expression is evaluated: the body,
        narrowed to the items that contain the part.
        """
        if self._rules.envelopes is not None and self._keys == (self._rules.messages,):
            return ([one] * len(self._paths) for one in self._rules.envelopes(tree))
        return zip(*(self._own_branches(tree, self._depth_of(paths)) for paths in self._paths), strict=False)

    def _own_branches(self, tree: Any, depth: int) -> Iterator[Any]:
        """Yields for each part of a split its own view of the body, such as only the order that contains a line.

        In that tree every list down to `depth` is replaced by the item that contains the part.
        """
        if depth < 0:
            yield from repeat(tree)
        for branch in branches(tree, self._keys[:depth]):
            with suppress_bad_data():  # an order without lines
                yield from repeat(branch, len(self._split.items(branch, self._message.format)))

    def _with_values(self, parts: Iterable[Part | BadPart], trees: Trees) -> Parts:
        """Evaluates the `carry` expressions for each part of a split, and yields the part with the results as `outer`.

        An expression is evaluated again only when its tree is another one.
        """
        programs = list(self._split.carry.items())
        carried = Carried()
        last: Sequence[Any] = [object()] * len(programs)
        values: dict[str, Any] = {}
        for part in parts:
            if (given := next(trees, None)) is None:
                raise MessageError("carry: the whole message has fewer parts than its stream", code="M283")
            if isinstance(part, BadPart):
                yield part
                continue
            own = given or [part.outer] * len(programs)
            if any(map(is_not, own, last)):
                for (name, program), tree, before in zip(programs, own, last, strict=True):
                    if tree is not before:
                        values[name] = self._evaluate_and_record(name, program, tree, part)
                last = own
                carried = self._to_carried(values)
            yield replace(part, outer=carried)

    def _evaluate_and_record(self, name: str, program: Any, tree: Any, part: Part) -> Any:
        """Evaluates one expression, and records the documents and the SQL lookups that it has read."""
        log = DecisionLog()
        work = replace(WORK.get(), lookup_log=log, lookup_versions={})
        value = call_with(WORK, work, self._keep_documents, name, self._evaluate, program, tree, part)
        self._lookups[name] = log.lookups
        return value

    def _evaluate(self, program: Any, tree: Any, part: Part) -> Any:
        """Evaluates one expression for a part. Returns a MessageError instead of raising it."""
        types = self._message.types_of_body
        try:
            tree = tree if types is None or self._is_typed else types.apply(tree)
            return program.evaluate(self._message.with_(body=tree, source={**self._message.source, **part.about}))
        except MessageError as error:
            return error

    def _to_carried(self, values: Mapping[str, Any]) -> Carried:
        """Encodes the values of the expressions, or returns a `Carried` with the first error among them."""
        for value in values.values():
            if isinstance(value, MessageError):
                return Carried(error=value)
        try:
            types = encode_types(values, marks_of(self._message))
            losses = list_possible_losses(self._message, values, list(chain(*self._documents.values())))
            lookups = join_times(self._lookups.values())
            data = encode_limited(self._json, values)
            return Carried(dict(values), data, types=types, xml_losses=losses, lookups=lookups)
        except MessageError as error:
            return Carried(error=error)


def branches(tree: Any, keys: Keys) -> Iterator[Any]:
    """Yields a copy of the tree for each item of the lists at and above the path `keys`, with that item in the place of
    its list.
    """
    if isinstance(tree, list):
        for item in tree:
            yield from branches(item, keys)
    elif keys and isinstance(tree, dict) and keys[0] in tree:
        for branch in branches(tree[keys[0]], keys[1:]):
            yield tree if branch is tree[keys[0]] else {**tree, keys[0]: branch}
    else:
        yield tree


def _has_path(tree: Any, keys: Keys) -> bool:
    return not keys or (isinstance(tree, dict) and keys[0] in tree and _has_path(tree[keys[0]], keys[1:]))
