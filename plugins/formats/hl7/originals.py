"""The memory of the codec: the bytes and the tree of a read, from which unchanged fields take their old text."""

from collections.abc import Mapping
from functools import cached_property
from typing import Any

from esb_plugins.formats.hl7.blocks import Hl7Block, Lines, blocks_of
from esb_plugins.formats.hl7.charsets import Charsets
from esb_plugins.formats.hl7.reader import read_message
from esb_plugins.formats.hl7.spelling import SPELLING, Spellings
from esb_plugins.formats.hl7.trees import MESSAGES, listed
from esb_plugins.formats.hl7.writer import original_lines
from msgspec import Struct


class Original:
    """The original bytes and tree of an HL7 body, from which a write takes the text of unchanged fields.

    `tree` is the tree as it was read. `body` is its ER7, if it had one. `lines` are those of its only message, if the
    read has kept them.
    """

    def __init__(
        self,
        tree: Any,
        body: bytes = b"",
        charsets: Charsets | None = None,
        lines: Lines | None = None,
        *,
        only_cr: bool = False,
    ) -> None:
        self._given_lines = lines
        self.lacks_segments = lines is not None and bool(lines.built)
        self.charsets = charsets
        self._tree = tree
        self._body = body
        self._only_cr = only_cr

    def annotate(self, tree: Any) -> Any:
        """Returns the changed tree with a `spelling` entry for each text with special escapes that it took from the
        original.
        """
        if (
            self._given_lines is not None
            and self._given_lines.snapshot
            and SPELLING.encode() not in self._given_lines.snapshot
        ):
            return tree
        return self._spellings.annotate(tree) if any(self._spellings) else tree

    @cached_property
    def _spellings(self) -> Spellings:
        is_ordinary = 0 < self._body.count(b"|^~\\&") == self._body.count(b"\\") and self._body.isascii()
        return Spellings.of(None if is_ordinary else self._tree)

    def completed(self, tree: dict[str, Any]) -> tuple[dict[str, Any], Original]:
        """Adds to a changed HL7 tree the segments that the read has skipped because no step used them.

        Returns the tree, and an `Original` with all segments.
        """
        whole, lines = read_message(Hl7Block(self._body, 1, self._only_cr), self.charsets or Charsets())
        unread = {name: whole[name] for name, value in self._tree.items() if not value}
        return tree | unread, Original(whole, self._body, self.charsets, lines, only_cr=self._only_cr)

    def lines_for(self, tree: Any) -> list[Lines]:
        """Returns the original lines for the envelope and for each message of a changed tree. Messages may have been
        left out or moved.
        """
        if self.charsets is None:
            return []
        if MESSAGES not in self._tree or not self._messages:
            return self._read_lines()
        written = listed(tree[MESSAGES]) if isinstance(tree, Mapping) and MESSAGES in tree else listed(tree)
        envelope = self._envelope if isinstance(tree, Mapping) and MESSAGES in tree else []
        return [*envelope, *(self._lines_of(message, at) for at, message in enumerate(written))]

    def _lines_of(self, message: Any, at: int) -> Lines:
        """Returns the original lines for a changed HL7 message: those of the message that shares a segment object with
        it.

        The bytes before and behind a message keep their place in the body.
        """
        here = self._messages[min(at, len(self._messages) - 1)]
        segments = message.values() if isinstance(message, Mapping) else ()
        own = next((self._owners[id(segment)] for segment in segments if id(segment) in self._owners), here)
        return own._replace(lead=here.lead if at < len(self._messages) else b"", ends=[*own.ends[:-1], here.ends[-1]])

    def _read_lines(self) -> list[Lines]:
        if self._given_lines is not None:
            return [self._given_lines]
        return original_lines(blocks_of(self._body, only_cr=self._only_cr), self.charsets or Charsets())

    @cached_property
    def _lines(self) -> list[Lines]:
        return self._read_lines()

    @cached_property
    def _messages(self) -> list[Lines]:
        return [lines for lines in self._lines if lines.texts[0].startswith("MSH")]

    @cached_property
    def _envelope(self) -> list[Lines]:
        return [lines for lines in self._lines if not lines.texts[0].startswith("MSH")]

    @cached_property
    def _owners(self) -> dict[int, Lines]:
        pairs = zip(self._tree[MESSAGES], self._messages, strict=False)
        return {id(segment): lines for message, lines in pairs for segment in message.values()}


class OriginalMessage(Struct, frozen=True):
    """The original HL7 text, for writing a new message that a map or a split has made of it.

    Its fields keep their text, but the message has the line ends and the charset of a new one.
    """

    original: Original
    charsets: None = None

    def annotate(self, tree: Any) -> Any:
        return self.original.annotate(tree)

    def lines_for(self, tree: Any) -> list[Lines]:
        return [lines._replace(lead=b"", ends=["\r"] * len(lines.ends)) for lines in self.original.lines_for(tree)]
