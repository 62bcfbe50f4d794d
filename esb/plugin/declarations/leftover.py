"""The declaration of state at another system that outlives a source or target."""

from __future__ import annotations

from msgspec import Struct


class Leftover(Struct, frozen=True):
    """A queue, binding or subscription at a `server`, which is `HOST:PORT`. `path` is its name there; a part, such as
    the binding of a queue, has the name of its whole and its own. The plan shows `note` when no component has it any
    more. `ends_by_checkpoint`: a source that keeps the whole removes this part, which it knows from its checkpoint."""

    server: str
    path: tuple[str, ...]
    note: str
    ends_by_checkpoint: bool = False
