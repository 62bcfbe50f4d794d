"""Reads single values of a section by key, and checks their type."""

from collections.abc import Mapping, Sequence
from types import UnionType
from typing import Any, Literal, get_args, get_origin

from msgspec import Struct

from esb.config.policies.circuit_breaker import OpenAfter
from esb.config.specs.components import Place
from esb.config.specs.key_facts import Key, list_fields
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_word
from esb.config.toml.structs import suggest_value
from esb.plugin.option_types import Duration, Rate, Size, Template, check_time_limit

Quantity = type[Duration] | type[Size] | type[Rate] | type[OpenAfter]


class SectionReader(Struct, frozen=True):
    """Reads typed values from one section or `{ ... }` by key. An invalid value is reported, and the default is
    returned instead.
    """

    value: Mapping[str, Any]
    place: Place
    diagnostics: Diagnostics

    def read_plain_keys(self, spec: type[Struct]) -> dict[str, Any]:
        """Reads the written keys that a spec declares as `Key.PLAIN`. Returns their values by the names of the fields.

        An invalid value is left out, so that its field keeps the default. An invalid flag is false.
        """
        fields = [field for field in list_fields(spec, Key.PLAIN) if field.keys[0] in self.value]
        found = {field.name: self._read_as(field.keys[0], field.kind) for field in fields}
        return {name: value for name, value in found.items() if value is not None}

    def _read_as(self, key: str, kind: Any) -> Any:
        if isinstance(kind, UnionType):  # with None, which TOML cannot write
            kind, _ = get_args(kind)
        if get_origin(kind) is Literal:
            return self.choice(key, get_args(kind), None)
        if kind is str:
            return self.text(key, None)
        if kind is bool:
            return self.flag(key)
        return self.quantity(key, kind)

    def text(self, key: str, default: Any = "") -> Any:
        return self._read(key, str, default, "a string", "str")

    def long_form(self, key: str) -> Mapping[str, Any] | None:
        """The value if it is written as `{ ... }`."""
        value = self.value.get(key)
        return value if isinstance(value, Mapping) else None

    def flag(self, key: str, *, default: bool = False) -> bool:
        return bool(self._read(key, bool, default, "true or false", "bool"))

    def number(self, key: str, default: Any) -> Any:
        """Reads the whole number under a key, which must be 1 or more."""
        found = self._read(key, int, default, "an integer", "int")
        if found is not default and found < 1:
            self._report(key, "E112", f"is {found}", "it must be 1 or more")
            return default
        return found

    def quantity(self, key: str, kind: Quantity, default: Any = None) -> Any:
        """Reads the value with a unit under a key, such as a duration, a size or a rate."""
        if key not in self.value:
            return default
        try:
            found = kind.parse(self.value[key])
            check_time_limit(key, found)
            return found
        except ValueError as error:
            message, _, hint = str(error).partition("; ")
            self._report(key, "E112", f"is wrong: {message}", hint)
            return default

    def choice(self, key: str, words: Sequence[str], default: Any) -> Any:
        found = self.text(key, default)
        if found not in words and found is not default:
            self._report(key, "E113", f'cannot be "{found}"', suggest_word(found, words))
            return default
        return found

    def template(self, key: str) -> Template | None:
        found = self.text(key, None)
        return None if found is None else Template(found)

    def _read(self, key: str, kind: type, default: Any, wanted: str, word: str) -> Any:
        if key not in self.value:
            return default
        found = self.value[key]
        if type(found) is not kind:
            self._report(key, "E112", f"must be {wanted}", suggest_value(found, [word], key))
            return default
        return found

    def _report(self, key: str, code: str, message: str, hint: str = "") -> None:
        self.diagnostics.add((*self.place, key), code, f'{message_prefix(self.place)}"{key}" {message}', hint)
