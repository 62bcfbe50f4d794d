"""The declared effect of a step. Lint and planning know a step only by this declaration, never by its name."""

from collections.abc import Callable
from typing import Any, Final, Literal

from msgspec import Struct

from esb.keys import Key


class StepEffect(Struct, frozen=True, kw_only=True):
    """The effect of a step with given options. The default promises nothing: `esb check` then knows no fields of the
    body after the step."""

    body: Literal[
        "unknown", "same", "changed", "tree", "mapped", "read", "written", "parts", "reference", "inner", "unwrapped"
    ] = "unknown"
    """The body after the step.

    "same": unchanged but for `sets` and `removes`. "changed": the same tree with any other fields. "tree": a new tree
    in the format JSON. "mapped": a new tree that needs a write. "read", "written": decoded or encoded by the codec that
    the main option names; the step has the option `codec_options` and the members `format` and `codec`, a read also
    `follows_charset`. "parts": each item at the path in the main option becomes a message; the step has the options
    `once`, `keys` and `keep` and the members `path`, `carry`, `whole` and `items(tree, format)`. "reference": possibly
    replaced by a `Context.body_reference`. "inner": the result of exactly one of the step's inner lists.
    "unwrapped": the bytes within the bytes, as after decrypting; the step has the member `unwrap(chunks)`, which yields
    them in pieces for a split, or raises MessageError."""
    sets: tuple[str, ...] = ()
    """The paths that the step sets, such as `body.total` or `header.x-run`."""
    removes: tuple[str, ...] = ()
    """The paths that the step removes."""
    protects: tuple[str, ...] = ()
    """The paths whose values the step makes unreadable. They may then go to a target without TLS."""
    reveals: tuple[str, ...] = ()
    """The paths whose protected values the step makes readable again."""
    tokens: tuple[str, Callable[[Key, Any], str]] | None = None
    """The secret with the step's keys, and the function that gives the token or hash of a value. An erasure searches
    for these too."""
    masks_copies: bool = False
    """The copies that the step sends have no hidden values."""
    needs_tree: bool = False
    """The body must have been read, and not written since."""
    needs_fields_for: str = ""
    """The option for which the body must have been read. It may have been written since."""
    needs_headers: bool = False
    """With "unwrapped": the content depends on the headers, so a split after the step reads the body as a whole."""
    reads_only_options: bool = False
    """The step reads no XML attribute that its options do not name, so a map before it need not keep the others."""
    contract: str | None = None
    """The contract that the step checks. With an unchanged body, later steps can rely on the contract's fields, and
    the step has the member `contract`."""
    shape: str | None = None
    """The contract from which a read takes the types of its values. It is not checked."""
    map: str | None = None
    """The `[map.NAME]` that the step applies."""
    map_each: str | None = None
    """The expression in the option `each`: the step applies the map to each item of this list."""
    map_by: str | tuple[str, ...] = ()
    """The expressions in the option `by`: the step applies the map to each group of items with equal keys."""
    lookup: str | None = None
    """The `[lookup.NAME]` that the step reads, or a target of that name in `Component.asks`."""
    decision: str | None = None
    """The `[decision.NAME]` that the step evaluates."""
    responses: Literal["", "used", "needed"] = ""
    """The step uses the responses of the targets that it asks. "needed": it fails without them."""
    expects_misses: bool = False
    """Its options say what happens if a target finds nothing, so a 404 is a response."""
    names_pages: bool = False
    """Its requests name their page (`Question.page`), so its targets need the trait "pages"."""
    replies_to: Literal["", "sender", "other"] = ""
    """The step makes a reply (`ReplyMark`) for the sender of this message, or for the sender of another one."""
    timing: Literal["", "delays", "expires"] = ""
    """The step sets `due` or `expires` of the message."""
    varies_by_id: bool = False
    """Two messages with the same content may have different results."""
    only_logs: bool = False
    """The step only writes to the log, so it is left out when a stored message passes its steps again."""
    undoes: bool = False
    """After an error the step has undone its requests, so the message must not continue."""
    after_commit: bool = False
    """The step runs from the store although it is no split, keeps no state and names no target."""
    rows: int = 1
    """With "parts": up to this many items with the same deliveries are stored as one message."""
    seals: bool = False
    """The step encrypts or signs the whole body. A plan and a rollback warn when it goes away, as for `protects`."""
    filters: bool = False
    """The purpose of the step is to drop some messages."""

    @property
    def is_check(self) -> bool:
        """Whether the step only checks a contract."""
        return self.contract is not None and self.body == "same" and not self.edits

    @property
    def edits(self) -> tuple[str, ...]:
        """The paths that the step changes."""
        return self.sets + self.removes + self.protects + self.reveals

    @property
    def is_leading(self) -> bool:
        """Whether the step may run before the keys of a route are evaluated: it only unwraps, reads or checks."""
        return self.body in ("unwrapped", "read") or self.is_check

    @property
    def has_codec(self) -> bool:
        """Whether the step reads or writes a format."""
        return self.body in ("read", "written")


UNKNOWN_EFFECT: Final = StepEffect()
