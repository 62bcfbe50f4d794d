"""The interface of a format whose documents have control numbers and are acknowledged by the partner."""

from collections.abc import Callable, Sequence

from msgspec import Struct


class Awaited(Struct, frozen=True, kw_only=True):
    """A part of a sent document that a partner can acknowledge."""

    key: str
    """The `Acknowledgement.key` of its answer. It must name the partners and the number."""
    envelope: str = ""
    """The key of an answer about the whole document, if that is another key."""
    title: str
    """The number and the partner, for an operator."""
    is_due: bool = True
    """False for a part that needs no answer, but can be refused."""


class Acknowledgement(Struct, frozen=True, kw_only=True):
    """The answer of a partner about one `Awaited.key` or `Awaited.envelope`."""

    id: str
    """The same when the partner repeats this answer."""
    key: str
    """The key of the part or of the document that it answers."""
    title: str
    """The number and the partner, for an operator."""
    refusal: str = ""
    """The reason when anything is refused."""


class Numbering(Struct, frozen=True, kw_only=True):
    """The control numbers of a format. Planning writes `mark` in their places, and the numbers are inserted just before
    a delivery is sent. The functions are pure, and raise `DecodeError`."""

    media_type: str
    """The media type of bodies that can have the mark."""
    mark: bytes
    """Bytes that occur in every body that lacks a number."""
    counters: Callable[[bytes], Sequence[str]]
    """Returns the name of a counter for each number that a body lacks."""
    insert: Callable[[bytes, Sequence[int]], bytes]
    """Returns the body with a number for each of these names."""
    awaited: Callable[[bytes], Sequence[Awaited]]
    """Returns the parts of a body that can be acknowledged; none for a body in another format."""

    def is_lacking(self, body: bytes) -> bool:
        """Returns whether a body lacks a number."""
        return self.mark in body and bool(self.counters(body))
