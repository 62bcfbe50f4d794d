"""The declaration of state at another system that outlives a source or target."""

from msgspec import Struct


class Leftover(Struct, frozen=True):
    """A queue, binding or subscription that stays at another system after its source or target is removed.

    `server` is `HOST:PORT`, and `path` is the name there. A part, such as the binding of a queue, has the name of its
    whole and its own. The plan shows `note` when no component declares it any more. With `ends_by_checkpoint`, a source
    that keeps the whole removes this part itself, because its checkpoint names it.
    """

    server: str
    path: tuple[str, ...]
    note: str
    ends_by_checkpoint: bool = False
