"""Converts TOML values to typed Structs and reports every error at its place."""

import re
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, Union

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo

from esb.config.sections.files.former_keys import RENAMED_SOURCE_VALUES
from esb.config.specs.components import Place
from esb.config.toml import keys
from esb.config.toml.diagnostics import Diagnostics, closest_name, message_prefix, suggest_name, suggest_word
from esb.plugin.option_types import Secret, check_time_limit, decode_option

NAME_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,47}")
_ERROR_PATH: Final = re.compile(r" - at `\$([^`]*)`$")
_TYPE_ERROR: Final = re.compile(r"Expected `([^`]+)`, got `([^`]+)`")
_TYPE_NAMES: Final = frozendict(
    str="a string",
    int="an integer",
    float="a number",
    decimal="a number with a fraction",
    bool="true or false",
    object="{ ... }",
    array="a list",
    null="nothing",
)
_REFERENCE_KEYS: Final = ("auth", "retry", "policy", "listener")
"""Keys whose value is the name of another section."""
_SKIP_VERIFICATION: Final = frozenset(
    {"verify", "verify_ssl", "ssl_verify", "tls_verify", "insecure", "skip_verify", "insecure_skip_verify"}
)
"""The keys with which other products turn off the check of a server's certificate."""
_USER_IN_ADDRESS: Final = frozenset({"sql", "sftp", "ftp"})

fields_of: Final[Callable[[type[Struct]], Sequence[FieldInfo]]] = lru_cache(256)(msgspec.structs.fields)
"""msgspec evaluates the annotations of a class again for each call, which would be half of the time of a load."""


def convert[S: Struct](
    value: Mapping[str, Any],
    kind: type[S],
    place: Place,
    diagnostics: Diagnostics,
    aliases: Mapping[str, str] = {},
    other_keys: Iterable[str] = (),
) -> S | None:
    """The value as a Struct; None when it is invalid, after all its errors were added to `diagnostics`.

    `aliases` maps a field to its key in the file. `other_keys` are valid keys that the Struct does not have; they are
    suggested for misspelled keys.
    """
    try:
        converted: S = msgspec.convert(value, kind, strict=True, dec_hook=decode_option)
    except msgspec.ValidationError as error:
        before = len(diagnostics.problems)
        StructValidator(diagnostics, message_prefix(place)).check_struct(value, kind, place, aliases, other_keys)
        if len(diagnostics.problems) == before:
            diagnostics.add(place, "E112", f"{message_prefix(place)}{_ERROR_PATH.sub('', str(error))}")
        return None
    return converted if _check_time_limits(converted, place, diagnostics) else None


def _check_time_limits(options: Struct, place: Place, diagnostics: Diagnostics) -> bool:
    """Reports time limits of 0 in a Struct and in the Structs in it. Returns whether there are none."""
    is_valid = True
    for field in fields_of(type(options)):
        value = getattr(options, field.name)
        if isinstance(value, Struct):
            is_valid = _check_time_limits(value, (*place, field.encode_name), diagnostics) and is_valid
        try:
            check_time_limit(field.encode_name, value)
        except ValueError as error:
            message, _, hint = str(error).partition("; ")
            text = f'{message_prefix(place)}"{field.encode_name}" is wrong: {message}'
            diagnostics.add((*place, field.encode_name), "E112", text, hint)
            is_valid = False
    return is_valid


def convert_valid_fields[S: Struct](value: Mapping[str, Any], kind: type[S], fallback: S) -> S:
    """A Struct of the valid fields of an invalid section, so that the rest of the configuration can be checked too."""
    valid: dict[str, Any] = {}
    for field in msgspec.structs.fields(kind):
        with suppress(msgspec.ValidationError):
            if field.encode_name in value:
                item = value[field.encode_name]
                msgspec.convert(item, field.type, strict=True, dec_hook=decode_option)
                valid[field.encode_name] = item
    try:
        return msgspec.convert(valid, kind, strict=True, dec_hook=decode_option)
    except msgspec.ValidationError:
        return fallback


class StructValidator:
    """Reports all errors of a value that msgspec has refused. msgspec itself stops at the first error and does not name
    the keys in nested values."""

    def __init__(self, diagnostics: Diagnostics, prefix: str) -> None:
        self._diagnostics = diagnostics
        self._prefix = prefix

    def check_struct(
        self,
        value: Mapping[str, Any],
        kind: type[Struct],
        place: Place,
        aliases: Mapping[str, str] = {},
        other_keys: Iterable[str] = (),
    ) -> None:
        fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
        field_keys = [aliases.get(name, name) for name in fields if name != "codec_options"]
        for key, item in value.items():
            if key in fields:
                self.check_value(item, fields[key].type, (*place, aliases.get(key, key)))
            else:
                hint = _suggest_key(key, field_keys, other_keys, component=next(iter(aliases.values()), ""))
                keys.add_unknown_key(self._diagnostics, place, key, hint, self._prefix, [*field_keys, *other_keys])
        for name, field in fields.items():
            if field.required and name not in value:
                key = aliases.get(name, name)
                self._diagnostics.add(place, "E111", f'{self._prefix}"{key}" is missing', f"add {key} = ...", key=True)

    def check_value(self, value: Any, kind: Any, place: Place) -> None:
        """Reports the errors of one value and of all values in it."""
        for member in _union_members(kind):
            inner = typing.get_args(member)
            origin = typing.get_origin(member)
            if isinstance(value, Mapping) and isinstance(member, type) and issubclass(member, Struct):
                return self.check_struct(value, member, place)
            if isinstance(value, Mapping) and isinstance(origin, type) and issubclass(origin, Mapping):
                for key, item in value.items():
                    self.check_value(item, inner[1], (*place, key))
                return None
            if isinstance(value, list) and origin in (list, tuple):
                for index, item in enumerate(value):
                    self.check_value(item, inner[0], (*place, index))
                return None
        return self._check_single(value, kind, place)

    def _check_single(self, value: Any, kind: Any, place: Place) -> None:
        try:
            msgspec.convert(value, kind, strict=True, dec_hook=decode_option)
        except msgspec.ValidationError as error:
            message = _ERROR_PATH.sub("", str(error))
            keys = [part for part in place if isinstance(part, str)]  # the index in a list is no name
            name = '"' + "".join(keys[-1:]) + '" '
            self._report(message, name, value, kind, place)

    def _report(self, text: str, name: str, value: Any, kind: Any, place: Place) -> None:
        """Adds the problem for an error text of msgspec, in the words of the configuration."""
        prefix = self._prefix + name
        if type_error := _TYPE_ERROR.search(text):
            type_names = [word.strip() for word in type_error[1].split("|")]
            expected = " or ".join(_TYPE_NAMES.get(word, word) for word in type_names)
            actual = _TYPE_NAMES.get(type_error[2], type_error[2])
            self._diagnostics.add(
                place, "E112", f"{prefix}must be {expected}, not {actual}", suggest_value(value, type_names, place[-1])
            )
        elif text.startswith("Invalid enum value"):
            choices = _union_members(kind)
            allowed = [word for it in choices if typing.get_origin(it) is typing.Literal for word in it.__args__]
            words = ["false" if word is False else str(word) for word in allowed]
            hint = suggest_word(value, words)
            if any(int in (it, *typing.get_args(it)) for it in choices) and not closest_name(str(value), words):
                hint = f'write "{words[0]}" or an integer'
            present = RENAMED_SOURCE_VALUES.get((str(place[-1]), str(value)))
            if present in words:
                hint = f'write "{present}", which means the same'
            self._diagnostics.add(place, "E113", f'{prefix}cannot be "{value}"', hint)
        else:
            message, _, hint = text.partition("; ")
            code = "E172" if Secret in _union_members(kind) else "E112"
            self._diagnostics.add(place, code, f"{prefix}is wrong: {message[0].lower() + message[1:]}", hint)


def _suggest_key(key: str, field_keys: list[str], other_keys: Iterable[str], *, component: str) -> str:
    """The hint for a key that a Struct does not have. `component` is "" unless these are a component's options."""
    if key in ("user", "username") and _USER_IN_ADDRESS.intersection(field_keys):
        return "write the user into the address, as in USER@HOST"
    if key in _SKIP_VERIFICATION and "ca" in field_keys:
        return 'the check of certificates cannot be turned off. To trust your own certificate, write ca = "tls/ca.pem"'
    needs_login = "headers" in field_keys and "password" not in field_keys and "auth" in other_keys
    if key in ("user", "username", "password", "token") and needs_login:
        return 'put the credentials into an [auth.NAME], and write auth = "NAME" here (esb docs logins)'
    if match := closest_name(key, [*field_keys, *other_keys]):
        return f'did you mean "{match}"?'
    hint = suggest_name(key, field_keys)
    is_cut_short = hint.endswith("...")
    return f"{hint} (esb docs {component} has all keys)" if component and is_cut_short else hint


def _union_members(kind: Any) -> tuple[Any, ...]:
    """The members of a union without None; any other type alone."""
    if isinstance(kind, types.UnionType) or typing.get_origin(kind) is Union:
        return tuple(choice for choice in typing.get_args(kind) if choice is not type(None))
    return (kind,)


def suggest_value(value: Any, type_names: list[str], key: object) -> str:
    """A hint with the right spelling for a value of the wrong type, or ""."""
    if "str" in type_names and key in _REFERENCE_KEYS:
        return f'write {key} = "NAME", and its settings in [{key}.NAME]'
    if "str" in type_names and key == "mode" and isinstance(value, int):
        return "write it in quotes"  # 0o644 has become 420, which would be other permissions
    text = "true" if value is True else "false" if value is False else str(value)
    if "str" in type_names and isinstance(value, (bool, int, Decimal)):
        return f'write {key} = "{suggest_pause_after(text) if key == "pause_after" else text}"'
    if "bool" in type_names and text.lower() in ("true", "yes", "on", "1"):
        return f"write {key} = true"
    if "bool" in type_names and text.lower() in ("false", "no", "off", "0"):
        return f"write {key} = false"
    if {"int", "float"} & set(type_names) and isinstance(value, str) and re.fullmatch(r"-?\d+(\.\d+)?", value):
        return f"write {key} = {value}"
    if "object" in type_names and key == "tls" and isinstance(value, bool):
        return "write tls = {}" if value else "leave tls out"
    if "array" in type_names and isinstance(value, str):
        return f'write {key} = ["{value}"]'
    if "object" in type_names and isinstance(key, str):
        return f'write {key} = {{ NAME = "VALUE", ... }}'
    return ""


def suggest_pause_after(given: str) -> str:
    """The value of `pause_after` for a count; 20 when `given` is not a count."""
    return f"{given if given.isdecimal() and int(given) else 20} in a row"


def check_name(name: str, place: Place, diagnostics: Diagnostics) -> bool:
    """Whether a name is valid; adds the problem when it is not. Names become queues, labels, URLs and folders."""
    if NAME_PATTERN.fullmatch(name):
        return True
    hint = "names are a-z 0-9 _ -, at most 48, and begin with a-z or 0-9"
    diagnostics.add(place, "E114", f'"{name}" cannot be a name', hint, key=True)
    return False


def read_texts(value: Any, place: Place, diagnostics: Diagnostics) -> tuple[str, ...]:
    """The texts of a value that is a text or a list of texts. Any other value is a problem and gives ()."""
    items = value if isinstance(value, list) else [value]
    if all(isinstance(item, str) for item in items):
        return tuple(items)
    diagnostics.add(
        place, "E112", f"{message_prefix(place)}the value has the wrong type", "write a string or a list of strings"
    )
    return ()


def read_list[S: Struct](
    items: Any, key: str, read: Callable[[Any, Place], S | None], diagnostics: Diagnostics
) -> tuple[S, ...]:
    """Reads the sections `[[key]]`, and leaves out the invalid ones."""
    if not isinstance(items, list):
        diagnostics.add((key,), "E112", f"{key} must be a list of sections", f"write [[{key}]]", key=True)
        return ()
    result = [read(item, (key, index)) for index, item in enumerate(items)]
    return tuple(item for item in result if item is not None)
