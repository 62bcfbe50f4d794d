"""The step `enrich`: adds data from a lookup or from another system to a message."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Protocol

from msgspec import Struct, field

from esb import (
    Answer,
    Codec,
    Component,
    Context,
    Duration,
    Message,
    MissingField,
    OptionError,
    Question,
    StepEffect,
    Template,
    Text,
    TreePath,
    hook,
    value_for_missing,
)


class Lookup(Protocol):
    """The lookup that `context.lookup` returns (esb.config.tables.lookup.Lookup)."""

    name: str

    def find(self, key: Any, /, *, decimal_mark: str = ...) -> Any: ...


class EnrichOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`source` is a lookup, or a target that responds. `key` is the key of the row, or the content of the request:
    `{body}` in the target's options. `into` is the field of the body for the result. `miss` says what happens when
    nothing is found. A response is used again for `cache`, a "not found" response for `negative`."""

    source: str
    key: Template = field(name="with")
    into: str
    miss: Any = "error"
    cache: Duration | None = None
    negative: Duration | None = None


class LookupEnrich:
    """Adds a row of a lookup. Pure: the rows are part of the configuration."""

    def __init__(self, lookup: Lookup, key: Text, into: TreePath, miss: Any) -> None:
        self._lookup = lookup
        self._key = key
        self._into = into
        self._miss = miss

    def apply(self, message: Message) -> Sequence[Message]:
        try:
            found = self._find(message)
        except MissingField as error:
            found = value_for_missing(self._miss, error)
        return (message.with_fields([(self._into, found)], "enrich"),)

    def _find(self, message: Message) -> Any:
        keys, mark = self._key.lookup_keys(message), message.key_mark
        try:
            return self._lookup.find(keys[0], decimal_mark=mark)
        except MissingField:
            if len(keys) == 1:
                raise
        return self._lookup.find(keys[1], decimal_mark=mark)

    def explain_result(self, message: Message) -> str:
        """Says whether the key was found, for `esb explain`."""
        try:
            self._find(message)
        except MissingField as error:
            return f"{error}: miss applies"
        return f"found in {self._lookup.name}"


class RequestEnrich:
    """Adds the response of a target."""

    timeout = None

    def __init__(self, options: EnrichOptions, key: Text, into: TreePath, codec: Callable[[str], Codec]) -> None:
        self.targets = (options.source,)
        self._options = options
        self._key = key
        self._into = into
        self._codec = codec
        self._json = codec("json")

    def asks(self, message: Message) -> Sequence[Question]:
        return [Question.about(self._options.source, message, self._key.fill(message), self._json)]

    def enough(self, answers: Mapping[str, Answer], left: int) -> bool:
        return left == 0

    def answered(self, message: Message, answers: Mapping[str, Answer]) -> Sequence[Message]:
        name = self._options.source
        answer = answers[name]
        if answer.found:
            found = answer.tree(self._codec)
        else:
            found = value_for_missing(
                self._options.miss, MissingField(f"{name}: {answer.missing}", code="M354", place=name)
            )
        return (message.with_fields([(self._into, found)], "enrich"),)

    def reuse_seconds(self, answer: Answer) -> float:
        """Returns the cache time of an answer in seconds. A failed request is not cached."""
        seconds = self._options.cache if answer.found else self._options.negative if answer.status else None
        return 0.0 if seconds is None else float(seconds)


def _effect(options: EnrichOptions) -> StepEffect:
    is_needed = options.miss in ("error", "park")
    return StepEffect(
        body="same", sets=(options.into,), lookup=options.source, responses="needed" if is_needed else "used"
    )


def _open(options: EnrichOptions, context: Context) -> AbstractAsyncContextManager[LookupEnrich | RequestEnrich]:
    key, into = context.template(options.key), TreePath.field(options.into, "into")
    try:
        lookup = context.lookup(options.source)
    except OptionError:
        return nullcontext(RequestEnrich(options, key, into, context.codec))
    return nullcontext(LookupEnrich(lookup, key, into, options.miss))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="enrich",
            about="Adds a row of a [lookup.NAME], or the response of a target or route, to the body.",
            options=EnrichOptions,
            main="source",
            open=_open,
            trusted=True,
            effect=_effect,
            example='do = [{ read = "json" }, { enrich = "products", with = "{body.sku}", into = "body.product" }]',
            asks=lambda options: (options.source,),
        )
    ]
