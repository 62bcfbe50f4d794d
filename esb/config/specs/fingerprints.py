"""The fingerprints of a source, which are the same in each process and release. Pure."""

import hashlib
from collections.abc import Mapping
from functools import lru_cache

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo, fields


class Marks(Struct, frozen=True):
    """The fingerprints by which a source is recognised after a change of the configuration.

    All but `kind` are digests. `settings` covers all that is written, `options` the component's own part of that, and
    `other_options` that part without the address.
    """

    kind: str
    settings: str
    options: str
    address: str
    other_options: str = ""


def compute_digest(value: object) -> str:
    return hashlib.sha256(ascii(_as_texts(value)).encode()).hexdigest()[:16]


def _as_texts(value: object) -> object:
    """Converts a value into nested lists of texts that are the same in each process, for hashing."""
    if isinstance(value, str):
        return str(value)
    if isinstance(value, Struct):
        return _as_texts(stated_fields(value))
    if isinstance(value, Mapping):
        return sorted(map(_as_texts, value.items()), key=ascii)
    if isinstance(value, (set, frozenset)):
        return sorted(map(_as_texts, value), key=ascii)
    if isinstance(value, (list, tuple)):
        return list(map(_as_texts, value))
    return str(value)


@lru_cache(256)
def _fields_of(kind: type[Struct]) -> tuple[FieldInfo, ...]:
    """Returns the fields of a Struct class. It is cached, because msgspec evaluates the annotations of the class at
    each call.
    """
    return fields(kind)


def stated_fields(options: Struct) -> dict[str, object]:
    """Returns the options that differ from their defaults, so that a release with a further option keeps the digest."""
    stated = {}
    for field in _fields_of(type(options)):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        value = getattr(options, field.name)
        if value != default:
            stated[field.encode_name] = value
    return stated
