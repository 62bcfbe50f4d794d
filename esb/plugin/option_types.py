"""The types that the options of a component may have besides Python's own.

They are quantities such as "2s", "5MB", "50/s" and "20%", expressions, templates, secrets and encodings.
`decode_option` converts a value of the configuration to any of them.
"""

import codecs
import json
import re
from collections.abc import Iterator, Mapping
from datetime import date, time, tzinfo
from typing import Any, Final

from msgspec import Struct

from esb.message.dates.date_format import parse_format
from esb.message.dates.writing import write_date

_DURATION_UNITS_S: Final = frozendict({"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0, "w": 604800.0})
_SIZE_UNITS: Final = frozendict(
    B=1,
    kB=1000,
    MB=1000**2,
    GB=1000**3,
    KiB=1024,
    MiB=1024**2,
    GiB=1024**3,
)
_DURATION_PART: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|w)\s*")
_SIZE_TEXT: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(B|kB|MB|GB|KiB|MiB|GiB)")
_RATE_TEXT: Final = re.compile(r"(\d+(?:\.\d+)?)\s*/\s*(s|m|h|d)")
_PERCENT_TEXT: Final = re.compile(r"(\d+(?:\.\d+)?)\s*%")
_LOOSE_DURATION_PART: Final = re.compile(r"\s*(?:and\s+)?(\d+(?:[.,]\d+)?)\s*([^\W\d]+)\.?\s*,?")
_LOOSE_RATE: Final = re.compile(r"(\d+(?:[.,]\d+)?)\s*(?:/|per|p|a|an)\s*([^\W\d]+)\.?")
_TIME_WORDS: Final = frozendict(
    ms=("ms", "msec", "msecs", "millis", "millisecond", "milliseconds"),
    s=("s", "sec", "secs", "second", "seconds"),
    m=("m", "min", "mins", "minute", "minutes"),
    h=("h", "hr", "hrs", "hour", "hours"),
    d=("d", "day", "days"),
    w=("w", "wk", "wks", "week", "weeks"),
)
_TIME_UNITS: Final = frozendict({word: unit for unit, words in _TIME_WORDS.items() for word in words})
"""Units as users type them. Only the short ones are accepted; the error for the others has the right spelling."""


class Duration(float):
    """Seconds. In the configuration: `"2s"`, `"1h30m"`. Units: `ms s m h d w`, where m is minutes."""

    @classmethod
    def parse(cls, value: object) -> Duration:
        """Reads a duration such as `"1h30m"`. Raises ValueError with an example of the right spelling."""
        if isinstance(value, Duration):
            return value
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            raise ValueError(f'a duration needs its unit; write "{value}s"')
        if not isinstance(value, str):
            raise ValueError('not a duration; write for example "30s"')
        text = value.strip()
        if re.fullmatch(f"(?:{_DURATION_PART.pattern})+", text) is None:
            corrected = _correct_duration(text)
            hint = f'"{corrected}"' if corrected else 'for example "30s" or "1h30m"'
            raise ValueError(f'"{text}" is not a duration; write {hint}')
        return cls(sum(float(number) * _DURATION_UNITS_S[unit] for number, unit in _DURATION_PART.findall(text)))

    def __str__(self) -> str:
        return _format_seconds(float(self))


class DurationOrOff(Duration):
    """A duration in the configuration that may also be `"0"`, which switches its feature off."""

    @classmethod
    def parse(cls, value: object) -> DurationOrOff:
        """Reads a duration, or `"0"` without a unit. Raises ValueError."""
        return cls(0 if value == "0" else Duration.parse(value))


def _correct_duration(text: str) -> str:
    """Returns the right spelling of a duration such as `5 min` or `1,5 hours`, or "" when it is not known."""
    if re.fullmatch(r"\d+([.,]\d+)?", text):
        return f"{text.replace(',', '.')}s"
    parts = _LOOSE_DURATION_PART.findall(text)
    units = [_TIME_UNITS.get(word.lower()) for _, word in parts]
    if not parts or None in units or re.fullmatch(f"(?:{_LOOSE_DURATION_PART.pattern})+", text) is None:
        return ""
    return "".join(f"{number.replace(',', '.')}{unit}" for (number, _), unit in zip(parts, units, strict=True))


def _correct_size(text: str) -> str:
    """Returns the right spelling of a size such as `5 mb` or `10K`, or "" when it is not known."""
    match = re.fullmatch(r"(\d+(?:[.,]\d+)?)\s*([A-Za-z]+)", text)
    units = {name.lower(): name for name in _SIZE_UNITS} | {"k": "kB", "m": "MB", "g": "GB", "byte": "B", "bytes": "B"}
    unit = None if match is None else units.get(match[2].lower())
    return f"{match[1].replace(',', '.')}{unit}" if match is not None and unit is not None else ""


def _correct_rate(text: str) -> str:
    """Returns the right spelling of a rate such as `50/sec` or `50 per minute`, or "" when it is not known."""
    match = _LOOSE_RATE.fullmatch(text)
    unit = None if match is None else _TIME_UNITS.get(match[2].lower())
    return f"{match[1].replace(',', '.')}/{unit}" if match is not None and unit in ("s", "m", "h", "d") else ""


def _format_seconds(seconds: float) -> str:
    """Writes a duration as the configuration spells it, such as `1h30m`."""
    if seconds == 0:
        return "0s"
    parts = []
    remaining_ms = round(seconds * 1000)
    for unit, unit_ms in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)):
        count, remaining_ms = divmod(remaining_ms, unit_ms)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or f"{seconds * 1000:.3f}ms"


_TIME_LIMIT_OPTION: Final = re.compile(r"(.+_)?timeout|expires|max_age")
"""Names of options that end something after a time."""


def check_time_limit(name: str, value: object) -> None:
    """Raises ValueError for a time limit of 0. Other programs mean "no limit" by it; here everything would fail."""
    if isinstance(value, Duration) and not value and _TIME_LIMIT_OPTION.fullmatch(name):
        raise ValueError('0 is no time at all, and not "no limit"; write for example "30s", or leave it out')


class Size(int):
    """Bytes. In the configuration: `"5MB"` (powers of 1000) or `"5MiB"` (powers of 1024)."""

    @classmethod
    def parse(cls, value: object) -> Size:
        """Reads a size such as `"5MB"`. Raises ValueError with an example of the right spelling."""
        if isinstance(value, Size):
            return value
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            raise ValueError(f'a size needs its unit; write "{value}B"')
        match = _SIZE_TEXT.fullmatch(value.strip()) if isinstance(value, str) else None
        if match is None:
            corrected = _correct_size(str(value).strip())
            hint = f'"{corrected}"' if corrected else 'for example "5MB"'
            raise ValueError(f'"{value}" is not a size; write {hint}')
        return cls(round(float(match[1]) * _SIZE_UNITS[match[2]]))

    def __str__(self) -> str:
        for unit in ("GB", "MB", "kB"):
            if int(self) and int(self) % _SIZE_UNITS[unit] == 0:
                return f"{int(self) // _SIZE_UNITS[unit]}{unit}"
        return f"{int(self)}B"


class Rate(Struct, frozen=True):
    """A count per number of seconds. In the configuration: `"50/s"`, `"300/m"`."""

    count: float
    seconds: float

    @classmethod
    def parse(cls, value: object) -> Rate:
        """Reads a rate such as `"50/s"`. Raises ValueError with an example of the right spelling."""
        if isinstance(value, Rate):
            return value
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            raise ValueError(f'a rate needs its time; write "{value}/s"')
        match = _RATE_TEXT.fullmatch(value.strip()) if isinstance(value, str) else None
        if match is None or not float(match[1]):
            corrected = _correct_rate(str(value).strip())
            hint = f'"{corrected}"' if corrected else 'for example "50/s" or "300/m"'
            raise ValueError(f'"{value}" is not a rate; write {hint}')
        return cls(float(match[1]), _DURATION_UNITS_S[match[2]])

    @property
    def per_second(self) -> float:
        return self.count / self.seconds

    def __str__(self) -> str:
        unit = {1.0: "s", 60.0: "m", 3600.0: "h", 86400.0: "d"}.get(self.seconds, f"{self.seconds:g}s")
        return f"{self.count:.15g}/{unit}"


class Percent(float):
    """A share from 0 to 1. In the configuration: `"20%"`."""

    @classmethod
    def parse(cls, value: object) -> Percent:
        """Reads a share such as `"20%"`. Raises ValueError with an example of the right spelling."""
        if isinstance(value, Percent):
            return value
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            raise ValueError(f'a share is written with its sign; write "{value}%"')
        match = _PERCENT_TEXT.fullmatch(value.strip()) if isinstance(value, str) else None
        if match is None:
            raise ValueError(f'"{value}" is not a share; write for example "20%"')
        return cls(float(match[1]) / 100)

    def __str__(self) -> str:
        return f"{float(self) * 100:g}%"


class Expression(str):
    """A CEL expression. It is checked with the configuration and compiled by `context.expression`."""

    __slots__ = ()


class QuotedText(Expression):
    """An expression that is only a string literal. The configuration writes it as `{ text = "..." }`."""

    __slots__ = ()


class Template(str):
    """A string with `{CEL}` in it. A target gets its value in `delivery.values` under the option's name."""

    __slots__ = ()


class UrlTemplate(Template):
    """A template for a URL: its values are percent-encoded."""

    __slots__ = ()


class HeaderTemplate(Template):
    """A template for a header: its values may not contain CR, LF or NUL."""

    __slots__ = ()


class HtmlTemplate(Template):
    """A template for HTML: its values are escaped, so that they stay text."""

    __slots__ = ()


class NameTemplate(Template):
    """A template for a file name: its values may not contain separators, NUL, or a leading dot or dash."""

    __slots__ = ()


class FolderTemplate(Template):
    """A template for the folder of a target: each value is a file name, but `{source.folder}` may have any number of
    levels."""

    __slots__ = ()


class TopicTemplate(Template):
    """A template for a topic: each value is one level, so it may not be empty or contain `/`, `+` or `#`."""

    __slots__ = ()


class FilterTemplate(Template):
    """A template for an LDAP filter: its values are escaped (RFC 4515), and may not be empty."""

    __slots__ = ()


class ChoiceTemplate(Template):
    """A template that chooses among targets.

    Its values are written as keys, so 100.0 is 100."""

    __slots__ = ()


class NumberTemplate(Template):
    """An integer, or a template that gives one."""

    __slots__ = ()


class DurationTemplate(Template):
    """A duration, or a template that gives one."""

    __slots__ = ()


class RequestTemplate(Template):
    """The content of a step's request: a template, or a map, which `context.template` compiles alike."""

    __slots__ = ()


class RequestMap(RequestTemplate):
    """The body of a step's request, configured as a TOML table that maps fields instead of as a template.

    Its text only describes it. The loader reads `table`, and sets `name` to that of the map in `Config.maps`.
    """

    table: Mapping[str, Any]
    name: str
    LIST_FIELD: Final = "items"
    """The only field of the map for `{ each = ..., map = ... }`."""

    @classmethod
    def of_table(cls, table: Mapping[str, Any]) -> RequestMap:
        """Creates a `RequestMap` from the TOML table of a step's request. It has no `name` yet."""
        request = cls(json.dumps(table, ensure_ascii=False, default=str))
        request.table = table
        return request

    @property
    def is_list(self) -> bool:
        """Whether the table has `each` and `map`, so that the request's body is a list of mapped items."""
        return "each" in self.table and "map" in self.table

    def content(self, mapped: Any) -> Any:
        """Returns the request's body from the result of its map: the whole result, or with `each` only its list."""
        return mapped[self.LIST_FIELD] if self.is_list else mapped


AS_KEY: Final = "key"
QUOTING: Final[dict[type[Template], str | None]] = {
    Template: None,
    UrlTemplate: "url",
    HeaderTemplate: "header",
    HtmlTemplate: "html",
    NameTemplate: "file",
    FolderTemplate: "folder",
    TopicTemplate: "topic",
    FilterTemplate: "filter",
    ChoiceTemplate: AS_KEY,
    NumberTemplate: None,
    DurationTemplate: None,
    RequestTemplate: None,
}
"""The way in which the values of each kind of template are escaped. None leaves them as they are."""


class Secret(str):
    """`secret:NAME`, a reference into `[secrets]`. The value is read at use with `context.secret`, and never
    printed."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "'***'"


class Encoding(str):
    """The name of a character encoding, as Python knows it: `"utf-8"`, `"windows-1252"`, `"utf-16"`."""

    __slots__ = ()

    @classmethod
    def parse(cls, value: object) -> Encoding:
        """Returns the encoding under Python's name for it.

        Raises ValueError for an unknown encoding, and for those that write characters as escapes (UTF-7, ISO-2022).
        """
        hint = 'write for example "utf-8", "windows-1252", "iso-8859-15" or "utf-16"'
        try:
            codec = codecs.lookup(str(value))
        except LookupError, ValueError:
            raise ValueError(f'"{value}" is not a character encoding; {hint}') from None
        if codec.name.replace("_", "-").startswith(_REFUSED_ENCODINGS) or not _encodes_text(codec.name):
            raise ValueError(f'"{value}" cannot be used as an encoding for messages; {hint}')
        return cls(codec.name)


def _encodes_text(name: str) -> bool:
    """Whether the codec is a character set, unlike `base64` or `rot13`."""
    try:
        "".encode(name)
    except LookupError, UnicodeError:
        return False
    return True


class DateFormat(str):
    """A format for writing dates and times, as in `formatDate`: `"%d.%m.%Y"`. It is checked with the configuration."""

    __slots__ = ()

    def write(self, value: date, zone: tzinfo) -> str:
        """Writes a day, or a time as the clocks of `zone` show it.

        A format that ends with `Z` or names UTC writes UTC.
        """
        form = parse_format(str(self))
        return write_date(value, form, form.zone or zone)


_REFUSED_ENCODINGS: Final = ("utf-7", "iso2022", "hz", "unicode-escape", "raw-unicode-escape", "punycode", "idna")

_TEXT_TYPES: Final = (Expression, *QUOTING, Secret, DateFormat)


def _whole_number(value: object) -> int:
    if type(value) is int or (isinstance(value, str) and value.isdecimal()):
        return int(value)
    raise ValueError('not an integer; write for example 5, or a template such as "{body.number}"')


def decode_option(kind: type, value: Any) -> Any:
    """Converts a value of the configuration to an option type, as the `dec_hook` of msgspec.

    Raises ValueError with an example of the right spelling.
    """
    if kind in (Duration, DurationOrOff, Size, Rate, Percent, Encoding):
        return kind.parse(value)
    if kind is Expression and isinstance(value, dict) and list(value) == ["text"] and isinstance(value["text"], str):
        return QuotedText(json.dumps(value["text"], ensure_ascii=False))
    if kind is Expression and isinstance(value, (date, time)):
        raise ValueError(f'a date or a time is no expression; write {{ text = "{value.isoformat()}" }}')
    if kind in (NumberTemplate, DurationTemplate) and not (isinstance(value, str) and "{" in value):
        return kind(Duration.parse(value) if kind is DurationTemplate else _whole_number(value))
    if kind is RequestTemplate and isinstance(value, dict):
        return RequestMap.of_table(value)
    if kind in _TEXT_TYPES:
        if not isinstance(value, str):
            raise ValueError(f"Expected `str`, got `{type(value).__name__}`")
        if kind is Secret and not value.startswith("secret:"):
            raise ValueError('a secret is given by reference; write "secret:NAME" and declare NAME under [secrets]')
        return kind(value)
    raise ValueError(f"no option can have the type {kind.__name__}")


def iter_templates(options: Any, path: str = "") -> Iterator[tuple[str, Template]]:
    """Yields every template in a component's options, with its dotted path."""
    if isinstance(options, Template):
        yield path, options
    elif isinstance(options, Struct):
        for name in options.__struct_fields__:
            yield from iter_templates(getattr(options, name), f"{path}.{name}" if path else name)
    elif isinstance(options, Mapping):
        for key, value in options.items():
            yield from iter_templates(value, f"{path}.{key}" if path else str(key))
    elif isinstance(options, (list, tuple)):
        for index, value in enumerate(options):
            yield from iter_templates(value, f"{path}.{index}" if path else str(index))
