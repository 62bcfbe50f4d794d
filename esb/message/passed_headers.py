"""The option `pass_headers` of targets. The headers of a message are texts with names in lower case. Where a
configuration passes headers on, one more header keeps their first names and their types, and no value."""

import logging
import re
from base64 import b64decode
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime
from fnmatch import translate
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct

from esb.message.caches import sized_cache
from esb.message.message import Delivery

FORMS_HEADER: Final = "esb-header-forms"
"""A JSON object with the name and the type of each header that had capitals or was no text."""
KAFKA_NAMES_HEADER: Final = "kafka-header-names"
"""A JSON object with the names that the headers had in their Kafka record."""
PROPERTY_PREFIX: Final = "esb-property-"
"""Begins the header that holds a property of the source's protocol, such as a correlation id."""
PROPERTY: Final = "property"
"""The native type of such a header."""
BY_NAME_PREFIX: Final = "source-"
"""Begins the name of a property that describes the first sending, such as its time. A target has its own value,
so `*` alone does not pass it."""
LEFT_OUT: Final = "(left out)"
"""Stands for the name of a header in the record of an attempt. Its value names the headers that were not sent."""
MAX_LOGGED_NAMES: Final = 200
_MESSAGE_ID: Final = f"{BY_NAME_PREFIX}message-id"
"""Client libraries and esb set it unasked, so only the trace says that `*` leaves it out."""

HeaderKind = Literal["text", "number", "boolean", "bytes", "escaped bytes", "json", "lost"]

_CONTROL: Final = re.compile(r"[\0-\x08\n-\x1f]")
_ESCAPED_BYTE: Final = re.compile(rb"\\x([89a-f][0-9a-f])")
_FITS: Final = frozendict(
    number=re.compile(r"[+-]?(?:[0-9]{1,400}(?:\.[0-9]{0,400})?|\.[0-9]{1,400})(?:[eE][+-]?[0-9]{1,4})?").fullmatch,
    boolean=re.compile("true|false").fullmatch,
)


class HeaderType(Struct, frozen=True):
    """The type that a header had at its source. "bytes" are spelled in Base64, with or without `base64:` before it;
    "escaped bytes" as UTF-8, with `\\xNN` for other bytes. A "lost" header could not be read."""

    kind: HeaderKind
    native: str = ""
    """The type in the words of the protocol, for a target of the same protocol: `amqp:I`. It is "property" for a
    header that stands for a field of the protocol."""
    text: str | None = None
    """The text of a header that `Incoming.headers` lacks, or has only roughly. The message gets it only where headers
    are passed on."""


class PassedHeader(Struct, frozen=True):
    """One header that a target passes on, with its original name and type. A protocol without types sends `text`."""

    name: str
    text: str
    kind: HeaderKind = "text"
    native: str = ""

    @property
    def data(self) -> bytes:
        """The value in bytes. A text that a step has written in place of bytes is taken as it is."""
        data = self.text.encode("utf-8", "backslashreplace")
        if self.kind == "escaped bytes":
            return _ESCAPED_BYTE.sub(lambda found: bytes.fromhex(found[1].decode()), data)
        try:
            return b64decode(data.removeprefix(b"base64:"), validate=True) if self.kind == "bytes" else data
        except ValueError:
            return data


class PassedHeaders(Struct, frozen=True):
    """The headers to send, in their order, and the names of those that are left out, each with its reason."""

    headers: Sequence[PassedHeader] = ()
    left_out: Mapping[str, str] = {}
    properties: Mapping[str, str] = {}
    """The properties that the target has a field for."""

    @property
    def texts(self) -> dict[str, str]:
        return {header.name: header.text for header in self.headers}

    @property
    def remark(self) -> dict[str, str]:
        """An entry for the headers of `Exchange.request` that names the headers left out; empty without any."""
        names = ", ".join(f"{name} ({reason})" for name, reason in self.left_out.items())
        return {LEFT_OUT: names} if names else {}


_NONE_PASSED: Final = PassedHeaders()


class HeaderFilter:
    """Chooses the headers that a target passes on. `patterns` are the value of its option `pass_headers`; a filter
    without any is false. `refusal` returns why the protocol cannot carry a header, or "". With `repeats` a name may
    occur several times. `properties` are those that the protocol has a field for; others are sent as headers."""

    def __init__(
        self,
        patterns: Sequence[str],
        log: logging.Logger | logging.LoggerAdapter[logging.Logger],
        *,
        refusal: Callable[[PassedHeader], str] = lambda header: "",
        repeats: bool = False,
        properties: Collection[str] = (),
    ) -> None:
        self._is_used = bool(patterns)
        self._passes = _matcher(patterns)
        self._is_named = _matcher([pattern for pattern in patterns if pattern != "*"])
        self._log = log
        self._refusal = refusal
        self._repeats = repeats
        self._properties = properties
        self._logged = {_MESSAGE_ID} if not self._is_named(_MESSAGE_ID) else set()

    def __bool__(self) -> bool:
        return self._is_used

    def select(self, delivery: Delivery, own: Iterable[str] = (), room: int | None = None) -> PassedHeaders:
        """The headers of the message that pass, `room` at most. `own` are the names of the headers that the target
        writes itself, which win. The log names each header that is left out, once."""
        if not self._is_used:
            return _NONE_PASSED
        taken = {name.lower() for name in own}
        chosen: list[PassedHeader] = []
        left_out: dict[str, str] = {}
        found = [one for one in _restored(delivery.headers) if self._passes(one.name)]
        given = (one for one in found if one.native == PROPERTY and not self._needs_name(one))
        properties = {one.name: one.text for one in given if one.name in self._properties}
        found = [one for one in found if one.native != PROPERTY or one.name not in properties]
        last = {} if self._repeats else {header.name: header for header in found}
        for header in found:
            if header.name.lower() in taken:
                continue
            if reason := self._reason(header, last, is_full=room is not None and len(chosen) >= room):
                left_out[_CONTROL.sub("?", header.name)] = reason
            else:
                chosen.append(header)
        for name, reason in left_out.items():
            if name not in self._logged and len(self._logged) < MAX_LOGGED_NAMES:
                self._logged.add(name)
                self._log.warning('target %s: D550 the header "%.200s" is left out: %s', delivery.target, name, reason)
        return PassedHeaders(chosen, left_out, properties)

    def _needs_name(self, header: PassedHeader) -> bool:
        return header.native == PROPERTY and header.name.startswith(BY_NAME_PREFIX) and not self._is_named(header.name)

    def _reason(self, header: PassedHeader, last: Mapping[str, PassedHeader], *, is_full: bool) -> str:
        """Returns why a header is left out, or "" if it is sent."""
        if self._needs_name(header):
            return "it passes only by its name"
        if header.kind == "lost":
            return "its source could not read it"
        if last.get(header.name, header) is not header:
            return "only its last value is sent"
        return self._refusal(header) or ("the target takes no more headers" if is_full else "")


_Form = tuple[str, HeaderKind, str]
_decode_forms = msgspec.json.Decoder(dict[str, _Form]).decode
_decode_names = msgspec.json.Decoder(dict[str, str]).decode


def header_forms(
    headers: Mapping[str, str], types: Mapping[str, HeaderType], properties: Mapping[str, Any] = {}
) -> dict[str, str]:
    """Returns the additional headers that record the original names, types and properties of a source's headers.

    A target with `pass_headers` restores them from these.
    """
    more = {name: text for name, text in headers.items() if name.startswith(PROPERTY_PREFIX)}  # an event of a topic
    more |= {PROPERTY_PREFIX + name: _spell(value) for name, value in properties.items() if value}
    forms: dict[str, _Form] = {name.lower(): (name, "text", "") for name in headers if name != name.lower()}
    for name, type_ in types.items():
        lowered = name.lower()
        forms[lowered] = (name, type_.kind, type_.native)
        if type_.text is not None and not lowered.startswith("esb-"):
            more[lowered] = type_.text
    if forms or more or FORMS_HEADER in headers:
        more[FORMS_HEADER] = _encode({**_forms_of(headers.get(FORMS_HEADER, "{}")), **forms})
    return more


def _spell(value: Any) -> str:
    return value.isoformat() if isinstance(value, datetime) else str(value)


def with_header_names(headers: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    """Returns the headers with a record of how these names are spelled, which `pass_headers` restores."""
    forms = dict(_forms_of(headers.get(FORMS_HEADER, "{}")))
    for name in names:
        forms[name.lower()] = (name, *forms.get(name.lower(), (name, "text", ""))[1:])
    return {**headers, FORMS_HEADER: _encode(forms)}


def _encode(forms: Mapping[str, _Form]) -> str:
    return msgspec.json.encode(forms).decode()


def _matcher(patterns: Sequence[str]) -> Callable[[str], bool]:
    """Returns a function that tells whether a header's name matches one of the patterns.

    The headers of esb match none.
    """
    pattern = re.compile("|".join(map(translate, patterns)) or "(?!)", re.IGNORECASE)

    @sized_cache(1024)
    def passes(name: str) -> bool:
        return not name.lower().startswith(("esb-", KAFKA_NAMES_HEADER)) and pattern.match(name) is not None

    return passes


@sized_cache(256)
def _forms_of(text: str) -> Mapping[str, _Form]:
    try:
        return _decode_forms(text)
    except msgspec.DecodeError:
        return {}


@sized_cache(256)
def _kafka_names_of(text: str) -> Mapping[str, str]:
    try:
        return _decode_names(text)
    except msgspec.DecodeError:
        return {}


def _restored(headers: Mapping[str, str]) -> list[PassedHeader]:
    """Returns the headers with their original names and types. A value that no longer fits its type is a text."""
    has_forms = FORMS_HEADER in headers
    forms = _forms_of(headers[FORMS_HEADER]) if has_forms else {}
    names = _kafka_names_of(headers[KAFKA_NAMES_HEADER]) if KAFKA_NAMES_HEADER in headers else {}
    if not has_forms and not names:
        return [PassedHeader(name, text) for name, text in headers.items()]
    found = [
        PassedHeader(name.removeprefix(PROPERTY_PREFIX), text, "text", PROPERTY)
        for name, text in headers.items()
        if has_forms and name.startswith(PROPERTY_PREFIX)
    ]
    for name, text in headers.items():
        first, kind, native = forms.get(name, (name, "text", ""))
        first = names.get(name, name) if first == name else first
        if kind == "lost" or (kind in _FITS and not _FITS[kind](text)):
            kind = "text"
            native = ""
        # Any sender can write the names, so they may change only the spelling of a header, and drop its number.
        own = _CONTROL.sub("?", first.lower())
        found.append(PassedHeader(first if name == own or name.startswith(f"{own}#") else name, text, kind, native))
    lost = (form[0] for name, form in forms.items() if form[1] == "lost" and name not in headers)
    return [*found, *(PassedHeader(name, "", "lost") for name in lost)]
