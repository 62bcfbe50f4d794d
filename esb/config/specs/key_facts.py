"""Declares a key of `routes.toml` on the field that holds its value, and lists the keys by their facts.

`timeout: Annotated[Duration, Key.PLAIN, Key.OPERATING] = Duration(30)` is all that the loader needs to accept and read
the key `timeout`.
"""

from enum import Enum, auto
from functools import cache
from typing import Annotated, Any, NamedTuple, get_origin, get_type_hints

from msgspec import Struct


class Key(Enum):
    """A fact about a key. A field is a key if it has `PLAIN` or `CUSTOM`; the loader computes the other fields."""

    PLAIN = auto()
    """It is read by its type alone (`SectionReader.read_plain_keys`)."""
    CUSTOM = auto()
    """The reader of its section has code for it."""
    OPERATING = auto()
    """It changes no content, so it cannot correct a guess. Stored hashes depend on this: set it only on a new key."""
    REMARK = auto()
    """A change of it has no effect that a dry run could test."""
    PLANNED = auto()
    """Its effect is in the plan of a message, so a dry run compares it."""
    RENDERED = auto()
    """`esb render` shows it even with its default."""
    SHOWN = auto()
    """The admin API and the page list it among the settings."""
    FROM_POLICY = auto()
    """A `[policy.NAME]` can give it."""
    NOT_INHERITED = auto()
    """Neither `like` nor a connection passes it on."""


class KeyName(NamedTuple):
    """The name of a key, where it differs from the name of its field."""

    text: str


class KeyField(NamedTuple):
    """A field with facts. `keys` are the keys that give its value, and `kind` is its type."""

    name: str
    keys: tuple[str, ...]
    kind: Any
    facts: frozenset[Key]


@cache
def list_fields(spec: type[Struct], *facts: Key) -> tuple[KeyField, ...]:
    """Lists the fields that have one of the facts, in their order."""
    hints = get_type_hints(spec, include_extras=True)
    fields = (_describe(name, hint) for name, hint in hints.items() if get_origin(hint) is Annotated)
    return tuple(field for field in fields if not field.facts.isdisjoint(facts))


def _describe(name: str, hint: Any) -> KeyField:
    keys = tuple(mark.text for mark in hint.__metadata__ if isinstance(mark, KeyName))
    facts = frozenset(mark for mark in hint.__metadata__ if isinstance(mark, Key))
    return KeyField(name, keys or (name,), hint.__origin__, facts)


def list_keys(fact: Key, *specs: type[Struct]) -> tuple[str, ...]:
    """Lists the keys of these sections that have a fact, in the order of their fields."""
    return tuple(key for spec in specs for field in list_fields(spec, fact) for key in field.keys)


def key_types(spec: type[Struct]) -> dict[str, Any]:
    """Returns all keys of a section, each with the type of its field."""
    return {key: field.kind for field in list_fields(spec, Key.PLAIN, Key.CUSTOM) for key in field.keys}
