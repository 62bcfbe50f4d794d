"""The interfaces of a codec, which reads and writes a format."""

# `.ci/compat` finds the members of these public classes only in annotations that are texts.
from __future__ import annotations  # noqa: TID251

from collections.abc import Iterable, Sequence
from typing import Any, Protocol, runtime_checkable

from msgspec import Struct

from esb.message.message import BadPart, Decoded, Part


@runtime_checkable
class Codec(Protocol):
    """Converts bytes to a plain tree and back. Raises `DecodeError` and `EncodeError` only. `CodecMembers`
    has its optional members."""

    media_type: str

    def decode(self, body: bytes, /) -> Decoded:
        """Reads a whole body into a tree. Raises DecodeError if the body is not valid in this format."""
        ...

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a tree as bytes.

        The same tree must give the same bytes. `memory` is the `Decoded.memory` that came with this tree. Raises
        EncodeError for a value that the format cannot hold.
        """
        ...

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Decodes the `Part.raw` of a part to the same tree that the part had (a CSV row, an element's content)."""
        ...

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterable[Part | BadPart]:
        """Yields the parts at `path` in constant memory. A DecodeError ends them. One stream is read and closed in
        one thread; several streams may be read at the same time. A codec without this method needs no `decode_part`
        either: a split then takes its parts from the tree of `decode`."""
        ...


def has_parts(codec: object) -> bool:
    """Whether a codec can read the parts of a body one by one. The empty method of the protocol does not count."""
    return hasattr(codec, "parts") and getattr(type(codec), "parts", None) is not Codec.parts


@runtime_checkable
class HeadedCodec(Codec, Protocol):
    """A codec whose bodies may begin with a header, such as the column names of a CSV file. A file that joins several
    bodies has the header once."""

    def head(self, tree: Any, /) -> bytes:
        """Returns the header at the beginning of `encode(tree)`, or b"" when these options write none."""
        ...


class Envelope(Struct, frozen=True, kw_only=True):
    """The batch that an `EnvelopeCodec` joins. `id` is the id of the batch, and `created` the time at which its oldest
    message was accepted, in seconds since the epoch. Both are the same on every attempt."""

    id: str
    created: float
    counter: bool = False
    """The batch has `counter = true`: its control numbers are left to the `Numbering` of the format."""


@runtime_checkable
class EnvelopeCodec(Codec, Protocol):
    """A codec that joins several bodies between a head and a foot, for a target with `batch = { as = "FORMAT" }`. Its
    `Component` declares `joins=True`."""

    def join(self, bodies: Sequence[bytes], envelope: Envelope, /) -> bytes:
        """Joins the bodies to one document, in their order.

        The same arguments give the same bytes. Runs in a thread. Raises `DecodeError` or `EncodeError` when the bodies
        do not fit into one envelope: the batch is then halved.
        """
        ...
