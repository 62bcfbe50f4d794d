"""The steps `tokenize`, `encrypt`, `decrypt` and `hash`: they replace the values of fields by means of a key.

values.py has the replacements, and places.py finds the values that a path reaches.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from itertools import count
from typing import Any, Final

from esb_plugins.steps.path_reach import describe_misses, miss_notes
from esb_plugins.steps.protect import values
from esb_plugins.steps.protect.places import replace_values
from msgspec import Struct

from esb import (
    Component,
    Context,
    EsbError,
    Keys,
    Message,
    MessageError,
    MissLog,
    NotReady,
    OptionError,
    Sample,
    Secret,
    StepEffect,
    TreePath,
    hook,
)

Conversion = Callable[[Keys, Message, TreePath], Callable[[Any], Any]]
"""Makes the function that replaces each value at one path of one message."""


class DecryptOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """`key` is a secret with one key, or several."""

    paths: tuple[str, ...]
    key: Secret = Secret("secret:field-key")


class ProtectOptions(DecryptOptions, frozen=True):
    """`key_id` chooses one key of the secret; without it the first one is used."""

    key_id: str | None = None


class ReplaceFields:
    """Replaces the values at the paths. Without its key it raises NotReady, so that the message waits."""

    def __init__(self, name: str, options: DecryptOptions, convert: Conversion, context: Context) -> None:
        self._name = name
        self._paths = [path.in_format(context.config_format) for path in _parse_paths(options)]
        self._secret = options.key
        self._key_id = options.key_id if isinstance(options, ProtectOptions) else None
        self._convert = convert
        self._context = context
        self._misses = MissLog(name)
        self._failure = ""

    def apply(self, message: Message) -> Sequence[Message]:
        return self.apply_with_notes(message)[0]

    def apply_with_notes(self, message: Message) -> tuple[Sequence[Message], Sequence[str]]:
        """The message, and a note for each path that has reached nothing."""
        body, missed = self._edit(message)
        self._misses.count(message, missed)
        if len(missed) < len(self._paths):
            message = message.with_fields([(_BODY, body)], self._name)
        return (message,), miss_notes(missed)

    def explain_result(self, message: Message) -> str:
        """For `esb explain`: the paths that reach nothing."""
        return describe_misses(self._edit(message)[1])

    def _edit(self, message: Message) -> tuple[Any, list[TreePath]]:
        if type(message.body) is bytes:
            text = f"{self._name}: the body has not been read; add a read before it"
            raise MessageError(text, code="M280", place=self._paths[0].text)
        keys, body, missed = self._read_keys(), message.body, []
        for path in self._paths:
            body, replaced = replace_values(body, path, message.tree_rules, self._convert(keys, message, path))
            if not replaced:
                missed.append(path)
        return body, missed

    def _read_keys(self) -> Keys:
        try:
            keys = self._context.keys(self._secret)
        except EsbError as error:
            raise self._not_ready(str(error)) from error
        if self._key_id is not None:
            if (key := keys.find(self._key_id)) is None:
                known = ", ".join(key.id for key in keys.all)
                raise self._not_ready(f"{self._secret} has no key {self._key_id}, only {known}")
            keys = Keys((key,))
        if self._failure:
            self._failure = ""
            self._context.health("up")
        return keys

    def _not_ready(self, reason: str) -> NotReady:
        self._failure = reason
        self._context.health("down", f"E180 {reason}")
        return NotReady(f"{self._name}: {reason}")


_BODY: Final = TreePath("body", "body", ())


def _tokenize(keys: Keys, message: Message, path: TreePath) -> Callable[[Any], Any]:
    return partial(values.tokenize, keys.current)


def _encrypt(keys: Keys, message: Message, path: TreePath) -> Callable[[Any], Any]:
    """The nonce follows from the message and the place, so that planning a message again gives the same result."""
    numbers = count()
    return lambda value: values.encrypt(keys.current, f"{message.uid} {'.'.join(path.keys)} {next(numbers)}", value)


def _decrypt(keys: Keys, message: Message, path: TreePath) -> Callable[[Any], Any]:
    return partial(values.decrypt, keys)


def _hash(keys: Keys, message: Message, path: TreePath) -> Callable[[Any], Any]:
    return partial(values.keyed_hash, keys.current)


def _parse_paths(options: DecryptOptions) -> list[TreePath]:
    """Raises OptionError."""
    try:
        paths = [TreePath.parse(text, ("body",), choices=True) for text in options.paths]
    except ValueError as error:
        raise OptionError("paths", str(error), code="E231") from error
    if not paths or not all(path.steps for path in paths):
        raise OptionError("paths", "the step needs fields of the body", 'write ["body.iban"]', code="E231")
    for path in paths:
        if sum(path.steps[: len(other.steps)] == other.steps for other in paths) > 1:
            raise OptionError("paths", f'another path reaches "{path.text}" too', "leave it out", code="E231")
    return paths


def _check(options: DecryptOptions) -> None:
    _parse_paths(options)
    if isinstance(options, ProtectOptions) and not re.fullmatch("[0-9a-f]{8}", options.key_id or "0" * 8):
        raise OptionError("key_id", "this is not the id of a key", "copy its eight digits from a value of this step")


def _open(
    name: str, convert: Conversion, options: DecryptOptions, context: Context
) -> AbstractAsyncContextManager[ReplaceFields]:
    return nullcontext(ReplaceFields(name, options, convert, context))


def _effect(name: str, options: DecryptOptions) -> StepEffect:
    protects, reveals = ((), options.paths) if name == "decrypt" else (options.paths, ())
    return StepEffect(body="same", protects=protects, reveals=reveals, varies_by_id=name == "encrypt")


def _step(name: str, about: str, convert: Conversion) -> Component[Any]:
    return Component(
        kind="step",
        name=name,
        about=about,
        options=DecryptOptions if name == "decrypt" else ProtectOptions,
        main="paths",
        open=partial(_open, name, convert),
        check=_check,
        sample=Sample(body=b'{"iban":"DE02120300000000202051"}', secret="a-key-that-only-the-sample-ever-uses"),
        trusted=True,
        effect=partial(_effect, name),
        example=f"""esb = 2

[defaults]
owner = "integration@example.org"

[secrets]
field-key = "file:secrets/field-key"

[target.out]
memory = "out"

[route.payments]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ {name} = ["body.iban"] }}, {{ write = "json" }}]
to = ["out"]
""",
    )


STEPS: Final = (
    _step("tokenize", "Replaces fields by tokens: equal values get equal tokens, which decrypt can open.", _tokenize),
    _step("encrypt", "Encrypts fields, so that equal values look different.", _encrypt),
    _step("decrypt", "Restores the fields that tokenize or encrypt has replaced.", _decrypt),
    _step("hash", "Replaces fields by a keyed hash, which cannot be opened.", _hash),
)


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return STEPS
