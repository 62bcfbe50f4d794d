"""Cuts the body of a stored message into parts. Begin with `SplitBody.read_parts`.

The body is streamed in constant memory when the codec can do so. `part_reader.py` plans the parts.
"""

import re
from collections import deque
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain, islice, pairwise
from typing import Any, Final

from msgspec.structs import replace

from esb.engine.routing.compiled_route import all_steps
from esb.engine.routing.planner import Planner
from esb.engine.staged.carry import Carry, branches
from esb.engine.staged.resume import message_at_stop, read_step, step_index, stored_message
from esb.engine.staged.typed_parts import typed_parts, types_of_parts
from esb.engine.store.records import file_name
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import DecodeError, MessageError
from esb.message.bodies.content_type import ContentType, with_charset
from esb.message.bodies.written_size import encode_limited, refuse_large_tree, write_limit
from esb.message.message import BadPart, Message, Part
from esb.message.time_limit import suppress_bad_data
from esb.message.trees.absent_list import check_absent_list
from esb.message.trees.tree_types import TreeTypes
from esb.message.values.written_values import tree_for
from esb.plugin.codecs import Codec
from esb.plugin.members import CodecMembers, StepMembers
from esb.plugin.watchdog import Watchdog

_MAX_TREE_BYTES = 16_384
_MAX_FIRST_TREE_BYTES = 1_000_000
_MAX_SIGN_BYTES: Final = 200

READ_BYTES = 262_144
"""Bytes read from a body's file at a time."""


class SplitBody:
    """Reads the body of one stored message as a sequence of parts, streamed or from its tree. Call its methods under
    the watchdog, in the thread of the reader.
    """

    def __init__(self, planner: Planner, row: OpenMessage, json: Codec, watchdog: Watchdog) -> None:
        self._planner = planner
        self._row = row
        self._json = json
        self._watchdog = watchdog
        self.message = stored_message(row, row.body or b"")
        """The whole message. `read_parts` gives it its format, and its tree unless the body is streamed."""
        split_at = planner.route.split_index
        assert split_at is not None
        self.split: Any = planner.route.steps[split_at].step
        self._unwrapping = planner.route.steps[: split_at - 1] if planner.route.streaming else ()
        if self._unwrapping:
            self.message = self.message.with_(media_type=read_step(planner).codec.media_type)
        self.streams: list[Iterable[Any]] = []
        """The streams that `close` ends."""
        self.raw_json = False
        """Whether the parts were taken from the tree, so that their bytes are JSON."""
        self.shares_origin = False
        """Whether such parts keep the `origin` of the whole message."""

    def read_parts(self, *, carries: bool = True) -> Iterable[Part | BadPart]:
        """Returns the parts of the body. They are streamed from the bytes when only a read precedes the split, and
        otherwise taken from the tree. With `carries`, and a split that has `carry`, the `outer` of each is its
        `Carried`.
        """
        carries = carries and bool(self.split.carry)
        if not self._planner.route.streaming:
            self.message = self._message_at_split()
        elif type(self.message.body) is bytes:
            parts = self._stream()
            if parts is not None:
                return self._with_carry(parts, is_stream=True) if carries else parts
        found = self._parts_of_tree(self.message)
        return self._with_carry(iter(found), is_stream=False) if carries else found

    def close(self) -> None:
        """Ends the streams of the codec that are not read to their end."""
        while self.streams:
            stream = self.streams.pop()
            if isinstance(stream, Generator):
                stream.close()

    def _with_carry(self, parts: Iterator[Part | BadPart], *, is_stream: bool) -> Iterator[Part | BadPart]:
        carry = Carry(self.split, self.message, self._json)
        if self._is_divided():
            return carry.of_own_outer(parts)
        if is_stream:
            return self._closed_at_end(carry.of_stream(parts, self._read_again, self._whole_message))
        return carry.of_tree(parts)

    def _stream(self) -> Iterator[Part | BadPart] | None:
        """Streams the parts from the bytes. Returns None when the codec cannot, because the path leads through a list.
        `message` then has its tree.
        """
        read = read_step(self._planner)
        self.message = self.message.with_(format=read.format, codec=read.codec, types=StepMembers.of(read).tree_types)
        self.message = _with_charset_of_parts(self.message)
        parts = typed_parts(self._closed_at_end(read.codec.parts(self._text(), self.split.path)), self.part_types())
        try:
            return chain(list(islice(parts, 1)), parts)
        except MessageError as error:
            return None if error.code == "M219" and self._read_nested_lists() else _failing(error)

    def _read_nested_lists(self) -> bool:
        """Reads the whole body, and returns whether the parts must be taken from its tree. That is so if the tree has a
        list above the parts, or the read makes a list of a single part. `message` then keeps the tree.
        """
        read = self._planner.route.steps[(self._planner.route.split_index or 0) - 1]
        if self.split.path in ("", "rows") or not {"rows", "elements"}.isdisjoint(read.codec_traits):
            return False
        with suppress_bad_data():
            whole = self._whole_message()
            is_nested = next(branches(whole.body, tuple(self.split.path.split(".")[:-1])), None) is not whole.body
            if is_nested or (whole.types is not None and whole.types.makes_lists):
                self.message = whole
                return True
        return False

    def _is_divided(self) -> bool:
        """Whether the codec divides the body into parts by its own rules, instead of taking the items of a list."""
        divides = CodecMembers.of(self.message.codec).divides
        is_read = self._planner.route.streaming or type(self.message.body) is not bytes
        return is_read and divides is not None and divides(self.split.path)

    def _parts_of_tree(self, before: Message) -> Iterable[Part | BadPart]:
        """Returns the parts of a message that is in memory.

        They get bytes in its own format where possible, else JSON.
        """
        self.message = _with_charset_of_parts(before)
        if self._is_divided():
            parts = self._parts_of_bytes(before)
            with suppress(DecodeError):
                if before.codec is read_step(self._planner).codec:  # a stored part is read again by that codec
                    return parts
            items = [_tree_of(part) for part in parts]
        else:
            items = self.split.items(before.body, before.format)
            if (written := self._parts_with_bytes(before, items)) is not None:
                return written
        refuse_large_tree(self._json, items, write_limit(before.raw))
        self.raw_json = True
        self.message = _without_charset(self.message)
        self.shares_origin = before.origin is not None and before.origin.annotate is not None
        trees = map(before.annotated, items) if self.shares_origin and before.changed else items
        found_mark = "" if before.origin is None else before.origin.found_mark
        make_part = partial(Part, outer=before.body, count=len(items), found_mark=found_mark)
        return [make_part(item, self._json.encode(item)) for item in trees]

    def _parts_of_bytes(self, before: Message) -> Iterator[Part | BadPart]:
        """Encodes the body with its codec, and lets the codec read the parts from those bytes."""
        tree = tree_for(before.codec, before.untyped_body())
        data = encode_limited(before.codec, tree, before.memory, write_limit(before.raw))
        parts = before.codec.parts([data], self.split.path)
        return typed_parts(self._closed_at_end(parts), self.part_types())

    def _parts_with_bytes(self, before: Message, items: Sequence[Any]) -> list[Part] | None:
        """Splits a batch of messages so that each part keeps its original bytes. Returns None if the parts must be
        stored as JSON instead.

        They keep their bytes when the route writes them in their format again, their trees hold no spelling, and the
        bytes give exactly these items.
        """
        route = self._planner.route
        origin = before.origin
        if not self.split.path or self.split.path != before.tree_rules.messages or origin is None or origin.annotate:
            return None
        later = route.steps[(route.split_index or 0) + 1 :]
        writes = (step for step in later if step.effect.body == "written" and step.condition is None)
        if getattr(getattr(next(writes, None), "step", None), "format", None) != before.format:
            return None
        with suppress_bad_data():
            if before.codec is read_step(self._planner).codec:  # a stored part is read again by that codec
                parts: list[Any] = list(self._parts_of_bytes(before))
                if [part.tree if type(part) is Part else None for part in parts] == items:
                    return [replace(part, count=len(items)) for part in parts]
        return None

    def part_types(self) -> TreeTypes | None:
        """Returns the types that the read has declared for one part."""
        return types_of_parts(self.message.types_of_body, self.message.codec, self.split.path)

    def list_items(self) -> list[Any]:
        """Runs the steps before the split again, and returns the items of its list."""
        before = self._message_at_split()
        return list(self.split.items(before.body, before.format))

    def _message_at_split(self) -> Message:
        data = self._row.body or b""
        if self._row.body is None and self._row.body_file is not None:
            data = self._row.body_file.read()
        return message_at_stop(self._planner, self._row, data, self._json, step_index(self._row.stage))

    def _whole_message(self) -> Message:
        """Returns the message with its whole body decoded by the read step, also where the split streams."""
        if type(self.message.body) is not bytes:
            return self.message
        read = read_step(self._planner)
        body = b"".join(self._content())
        if read.follows_charset:
            self._media().check_charset([body])
        decoded = read.codec.decode(self._media().to_utf_8(body) if read.follows_charset else body)
        types = StepMembers.of(read).tree_types
        decoded = decoded if types is None else types.give(decoded)
        raw = b"".join(_chunks(self._row)) if self._unwrapping else body
        return self.message.with_(body=decoded.tree, raw=raw, memory=decoded.memory, origin=decoded)

    def _content(self) -> Generator[bytes]:
        """Yields the body in pieces, after the steps that unwrap it for a streamed split."""
        chunks: Iterable[bytes] = _chunks(self._row)
        for step in self._unwrapping:
            chunks = step.step.unwrap(chunks)
        yield from chunks

    def _media(self) -> ContentType:
        """The media type of the content; that of an unwrapped one is not known."""
        return ContentType.parse("" if self._unwrapping else self._row.media)

    def _text(self) -> Iterator[bytes]:
        """Yields the content in pieces as the codec gets it: converted to UTF-8 if the read follows the charset.
        Raises DecodeError."""
        if not read_step(self._planner).follows_charset:
            yield from self._content()
            return
        with closing(self._content()) as chunks:
            self._media().check_charset(chunks)
        yield from self._media().chunks_to_utf_8(self._content)

    def _read_again(self) -> Iterator[bytes]:
        """Yields the content once more, for a reader that runs ahead of the parts. Each piece has a time limit of its
        own.
        """
        for chunk in self._closed_at_end(self._text()):
            self._watchdog.thread_call.renew(self._row.size)
            yield chunk

    def _closed_at_end[T](self, stream: Iterable[T]) -> Iterator[T]:
        """Registers a stream so that `close` ends it, and returns its iterator."""
        self.streams.append(stream)
        return iter(stream)

    def read_head(self, size: int) -> bytes:
        """Returns the first bytes of the content, or of its text when the format is packed. Raises MessageError."""
        preview = CodecMembers.of(self.message.codec).preview
        with closing(self._content()) as chunks:
            return (next(chunks, b"") if preview is None else preview(chunks))[:size]

    def read_ahead(self, sign: bytes) -> bool:
        """Scans the whole body ahead of the split, so that the codec reports all its guesses about the rows early.

        It parses the rows only if the body matches the pattern `sign`, and else returns False. An error is reported
        only when the parts get there.
        """
        with suppress_bad_data():
            pieces = pairwise(chain([b""], self._read_again()))
            if not any(re.search(sign, before[-_MAX_SIGN_BYTES:] + piece) for before, piece in pieces):
                return False
            parts = read_step(self._planner).codec.parts(self._read_again(), self.split.path)
            deque(self._closed_at_end(parts), maxlen=0)
        return True

    def may_be_cut(self) -> bool:
        """Whether a delimited file may be truncated: its last line has no line end, and nothing else shows that it is
        complete.
        """
        route = self._planner.route
        read = next(step for step in route.steps if step.effect.body != "same")
        has_cells = read.effect.body == "read" and "delimited" in read.codec_traits
        if route.has_trigger or not has_cells or CodecMembers.of(read.step.codec).whole:
            return False
        tail = b"".join(deque(_chunks(self._row), maxlen=2))
        return not tail.rstrip(b"\0\x1a").endswith((b"\n", b"\r"))  # UTF-16, and the end mark of DOS

    def require_list(self) -> None:
        """Checks a body that gave no parts, and raises MessageError if its list seems to have another name. Before a
        `gather` a missing list is an error too, because the message would pass as complete.
        """
        keys = list(filter(None, self.split.path.split(".")))
        is_required = self._planner.route.rejoin_index() is not None and keys != ["rows"] and not self._has_elements()
        try:
            tree = self._whole_message().body
        except MessageError:
            if is_required:
                raise
            return  # a stream can accept more, such as a body over max_size
        check_absent_list(tree, keys, is_file=bool(file_name(self._row.source)))
        self._planner.steps.watch.lists.check_empty(tree, tuple(keys), self.message.tree_rules, is_record=False)
        if not is_required:
            return
        documents = branches(tree, tuple(keys[:-1])) if keys else [tree]
        for value in documents:
            for key in keys:
                value = value.get(key) if isinstance(value, dict) else None
            if value is None:
                place = f"body.{self.split.path}".rstrip(".")
                text = f"{place} is null or missing, and would be gathered as an empty message"
                raise MessageError(text, code="M283", place=place)

    def _has_elements(self) -> bool:
        """Whether the body was read in a format with elements, which cannot tell an empty list from a missing one."""
        steps = all_steps(self._planner.route)
        return any("elements" in step.codec_traits and step.step.format == self.message.format for step in steps)

    def learn_names(self) -> None:
        """Records the field names of a document that has parts in the route's `ListWatch`, so that it can tell whether
        a later document without parts is suspicious.

        A stream has no tree, so a small document is read again. Of larger ones only the first is.
        """
        path = self.split.path
        rules = self.message.tree_rules
        find_outers = CodecMembers.of(self.message.codec).outers
        is_table = path == "rows" and find_outers is None
        if not path or is_table or rules.numbered:
            return
        lists = self._planner.steps.watch.lists
        keys = tuple(path.split("."))
        is_first = not lists.partner(keys).has_list
        is_small = self._row.size <= (_MAX_FIRST_TREE_BYTES if is_first else _MAX_TREE_BYTES) and not self._unwrapping
        if is_small or type(self.message.body) is not bytes:
            lists.learn(self._whole_message().body, keys)
        elif is_first and find_outers is not None and not rules.xml:  # XML gives only the fields that are asked for
            for outer in islice(find_outers(self._read_again, path, ()) or (), 1):
                lists.learn(outer, keys)


def with_last(items: Iterator[Part | BadPart]) -> Iterator[tuple[Part | BadPart, bool]]:
    """Yields each part with a flag for the last one. An error is raised after the parts before it."""
    try:
        item = next(items)
    except StopIteration:
        return
    while True:
        try:
            following = next(items)
        except StopIteration:
            yield item, True
            return
        except MessageError:
            yield item, False
            raise
        yield item, False
        item = following


def _failing(error: MessageError) -> Iterator[Part | BadPart]:
    """A stream that ends with this error before its first part."""
    yield from ()
    raise error


def _tree_of(part: Part | BadPart) -> Any:
    if isinstance(part, BadPart):
        raise part.error
    return part.tree


def _without_charset(message: Message) -> Message:
    """Removes the charset from the message's media type, unless it is UTF-8."""
    media = ContentType.parse(message.media_type)
    return message if media.encoding == "utf-8" else message.with_(media_type=media.without_charset)


def _with_charset_of_parts(message: Message) -> Message:
    """Gives the message the charset of its codec, because the codec keeps the bytes of the parts in that charset."""
    own = ContentType.parse("" if message.codec is None else message.codec.media_type)
    if own.encoding in ("", "utf-8"):
        return _without_charset(message)
    return message.with_(media_type=with_charset(message.media_type or own.name, own.encoding))


def _chunks(row: OpenMessage) -> Iterator[bytes]:
    if row.body is not None:
        yield row.body
        return
    assert row.body_file is not None
    yield from row.body_file.pieces(READ_BYTES)
