"""The tokens and hashes that the steps of a configuration make of a value. They name the person as the value does."""

import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from msgspec import Struct

from esb.config.model import Config
from esb.config.ways import steps_of, with_inner_steps
from esb.engine.store.encryption.sealing import cipher_of
from esb.errors import SecretMissing
from esb.keys import Key, parse_keys
from esb.plugin.declarations.effects import StepEffect
from esb.redaction import Secrets

_HEAD: Final = re.compile(rb"((?:tok|hash)\.[0-9a-f]{8}\.)[\w-]{16}")
"""The beginning of a token or hash: its kind and the id of its key. It is known without the step that has made it."""
_KEY_VALUES: Final = "SELECT message, value FROM keyed WHERE name = ? AND (? OR value GLOB '*.*.*')"
UNUSED_KEY_ADVICE: Final = (
    "Put the key with this id back into the secret of such a step (its route may be off), and repeat the command"
)


class Tokens(Struct, frozen=True):
    """Computes the tokens and hashes that a configuration's steps make of a value. `makers` has each function of a step
    with each of its keys. `problems` name the secrets that cannot be read.
    """

    makers: frozenset[tuple[Callable[[Key, Any], str], Key]] = frozenset()
    problems: tuple[str, ...] = ()

    def compute(self, texts: Iterable[str]) -> set[str]:
        return {make(key, value) for text in texts for make, key in self.makers for value in _typed_values(text)}

    def finder_of_others(self, value: str) -> Callable[[bytes], set[str]]:
        """Returns a function that finds the pseudonym tokens in some bytes which the configured steps and keys cannot
        have made.

        It gives each as `KIND.KEY_ID`. If the sought `value` is a token itself, as from another system, the other
        tokens of its key are other people's.
        """
        own = {head for token in (value, *self.compute(["any value"])) for head in _HEAD.findall(token.encode())}
        return lambda data: {head[:-1].decode() for head in {*_HEAD.findall(data)} - own}


def only_token(value: str) -> str:
    """The value if it is a token or hash, else an empty text."""
    return value if _HEAD.search(value.encode()) else ""


def find_other_tokens(db: sqlite3.Connection, tokens: Tokens, name: str, value: str) -> dict[int, set[str]]:
    """The rows of the messages whose key of this name is a token that cannot be computed, so that it may be anybody's.
    Each has its `KIND.KEY_ID`."""
    find = tokens.finder_of_others(value)
    rows = db.execute(_KEY_VALUES, (name, cipher_of(db).is_on))
    return {row: others for row, key in rows if (others := find(key.encode()))}


def read_tokens(config: Config) -> Tokens:
    """Reads all keys of the steps' secrets: stored messages may have the tokens of an older one."""
    secrets = Secrets(config.secrets, config.folder)
    makers = set()
    problems = set()
    for secret, make in {effect.tokens for effect in _effects(config) if effect.tokens}:
        try:
            makers |= {(make, key) for key in parse_keys(secrets.read(secret), secret).all}
        except SecretMissing as error:
            problems.add(str(error))
    return Tokens(frozenset(makers), tuple(sorted(problems)))


def has_encrypted_fields(config: Config) -> bool:
    """Whether messages may have values in a form that cannot be computed."""
    return any(effect.reveals or (effect.protects and not effect.tokens) for effect in _effects(config))


def _effects(config: Config) -> Iterator[StepEffect]:
    """Yields the declared `StepEffect` of every step of the routes and targets.

    A target that no route uses any more may still have stored deliveries.
    """
    yield from (step.effect for route in config.routes.values() for step in steps_of(route, {}))
    yield from (step.effect for target in config.targets.values() for step in with_inner_steps(target.do))


def _typed_values(text: str) -> Iterator[object]:
    """Yields a text, and each number that is written like it. A token keeps the type of its value, which a business key
    does not.
    """
    yield text
    for kind in (int, Decimal, float):
        with suppress(ValueError, ArithmeticError):
            number = kind(text)
            if str(number) == text:
                yield number
