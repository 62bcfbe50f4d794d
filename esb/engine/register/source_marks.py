"""Describes the sources of a configuration for the register, and gives them the numbers that it has for them. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from functools import lru_cache

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo, fields, replace

from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.engine.register.matching import Marks, Register, match


def match_config(register: Register, config: Config) -> Register:
    """Assigns permanent numbers to all sources of a configuration, and returns the updated record of them.

    A stopped route is left as it is, because it may lack some sources.
    """
    wanted = {
        name: [marks_of(source) for source in route.sources]
        for name, route in config.routes.items()
        if route.sources and name not in config.stopped_routes
    }
    return match(register, wanted)


def with_numbers(config: Config, register: Register) -> Config:
    """Returns the configuration with the numbers of its sources. `register` is the result of `match_config`."""
    numbers = {}
    for name, route in config.routes.items():
        found = register.sources[name].numbers if name in register.sources else ()
        if len(found) == len(route.sources) and found != tuple(range(len(found))):
            numbers[name] = found
    return config if numbers == config.source_numbers else replace(config, source_numbers=numbers)


def number_both(register: Register, before: Config, after: Config) -> tuple[Config, Config, Register]:
    """Assigns permanent source numbers to the old and the new configuration, so that their sources can be compared.

    Returns both configurations, and the record of the numbers after the change.
    """
    earlier = match_config(register, before)
    later = match_config(earlier, after)
    return with_numbers(before, earlier), with_numbers(after, later), later


def marks_of(source: SourceSpec) -> Marks:
    """Computes the fingerprints by which the register recognises a source."""
    kind = source.component.name
    address = (kind, source.name or (source.main_value, source.locations))
    options = (kind, source.name, source.options, source.auth)
    settings = (options, source.every, source.node)
    other_options = _stated_fields(source.options)
    other_options.pop(source.component.main, None)
    return Marks(
        kind,
        settings=_digest(settings),
        options=_digest(options),
        address=_digest(address),
        other_options=_digest((kind, source.name, other_options)),
    )


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(_as_texts(value)).encode()).hexdigest()[:16]


def _as_texts(value: object) -> object:
    """Converts a value into nested lists of texts that are the same in each process, for hashing."""
    if isinstance(value, Struct):
        return _as_texts(_stated_fields(value))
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


def _stated_fields(options: Struct) -> dict[str, object]:
    """Returns the options that differ from their defaults, so that a release with a further option keeps the digest."""
    stated = {}
    for field in _fields_of(type(options)):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        value = getattr(options, field.name)
        if value != default:
            stated[field.encode_name] = value
    return stated
