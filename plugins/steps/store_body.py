"""The steps `store_body_over` and `fetch_body`: keep a large body in the store and send a small reference."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import (
    Answer,
    Component,
    Context,
    Copy,
    Message,
    MessageError,
    OptionError,
    Question,
    Size,
    StepEffect,
    Template,
    Text,
    encode_limited,
    hook,
    tree_for,
    write_limit,
)

REFERENCE_FIELD = "stored_body"
"""The field of the small body that holds the reference."""


class StoreOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `store_body_over`. A body with more bytes than `over` stays in the store."""

    over: Size


class StoreBody:
    """Replaces a large body by a reference: `{"stored_body": REFERENCE, "size": N, "media": TYPE}`."""

    stores_bodies = True

    def __init__(self, over: int, context: Context) -> None:
        self._over = over
        self._context = context
        self._json = context.codec("json")

    def apply(self, message: Message) -> Sequence[Message]:
        data = _encoded_body(message)
        if len(data) <= self._over:
            return (message,)
        data = message.written()  # the types end here, so it refuses a number that would be misread
        tree = {
            REFERENCE_FIELD: self._context.body_reference(message.uid, data),
            "size": len(data),
            "media": message.media_type,
        }
        small = message.with_(body=self._json.encode(tree), changed=True, codec=None, memory=None, format="")
        small = small.with_(media_type=self._json.media_type)
        if data is message.raw:
            return (small,)  # the store has the raw body already
        return (small, message.with_(body=data, aside=Copy("")))


def _encoded_body(message: Message) -> bytes:
    """Returns the body as it would be sent."""
    if type(message.body) is bytes:
        return message.body
    if not message.changed:
        return message.raw
    if message.codec is None:
        raise MessageError("a mapped body has no format. Add a write before this", code="M221", place="store_body_over")
    tree = tree_for(message.codec, message.untyped_body())
    return encode_limited(message.codec, tree, message.memory, write_limit(message.raw))


class FetchOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `fetch_body`.

    `wanted` is true. The reference is the body of the message, or the value of `by`.
    """

    wanted: bool
    by: Template | None = None


class FetchBody:
    """Replaces a reference by the stored body. It runs after the commit, because the body may have been stored only a
    moment ago.
    """

    def __init__(self, reference: Text | None, context: Context) -> None:
        self.targets: Sequence[str] = ()
        self.timeout: float | None = None
        self._reference = reference
        self._context = context
        self._json = context.codec("json")

    def following(self, message: Message, answers: Mapping[str, Answer]) -> Question | None:
        """Returns None, because this step sends no request."""
        return None

    def answered(self, message: Message, answers: Mapping[str, Answer]) -> Sequence[Message]:
        text = self._reference_of(message)
        if text is None:
            return (message,)
        found = self._context.load_body(text)
        if found is None:
            raise MessageError(f"the body {text:.60} is not in the store of this bus", code="M662", place="fetch_body")
        data, media = found
        whole = message.with_(body=data, changed=True, format="", codec=None, memory=None, tree=None)
        return (whole.with_(media_type=media),)

    def _reference_of(self, message: Message) -> str | None:
        """Returns the reference, or None when the body was small enough to be sent."""
        if self._reference is not None:
            return str(self._reference.fill(message))
        tree = message.body
        if type(tree) is bytes:
            if REFERENCE_FIELD.encode() not in tree[:200]:
                return None
            tree = self._json.decode(tree).tree
        return str(tree[REFERENCE_FIELD]) if isinstance(tree, dict) and REFERENCE_FIELD in tree else None


def _open_store(options: StoreOptions, context: Context) -> AbstractAsyncContextManager[StoreBody]:
    return nullcontext(StoreBody(int(options.over), context))


def _open_fetch(options: FetchOptions, context: Context) -> AbstractAsyncContextManager[FetchBody]:
    return nullcontext(FetchBody(None if options.by is None else context.template(options.by), context))


def _check(options: FetchOptions) -> None:
    if not options.wanted:
        raise OptionError("wanted", "fetch_body must be true", "write fetch_body = true, or remove the step")


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="store_body_over",
            about="Keeps a large body in the store and continues with a small reference",
            options=StoreOptions,
            main="over",
            open=_open_store,
            trusted=True,
            effect=lambda options: StepEffect(body="reference"),
            example='do = [{ store_body_over = "256kB" }]',
        ),
        Component(
            kind="step",
            name="fetch_body",
            about="Replaces a reference by the body that `store_body_over` kept in the store",
            options=FetchOptions,
            main="wanted",
            open=_open_fetch,
            trusted=True,
            effect=lambda options: StepEffect(after_commit=True),
            example="do = [{ fetch_body = true }]",
            check=_check,
        ),
    ]
