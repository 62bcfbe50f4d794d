"""The options of the EDI formats and of the step `acknowledge`."""

import codecs
import re
from collections.abc import Mapping
from typing import Literal

from msgspec import Struct

from esb import Encoding, OptionError, Size, Template

Tolerated = Literal["count", "reference", "end"]


class ReadOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options for reading."""

    encoding: Encoding | None = None
    """Replaces the character set that an interchange declares."""
    tolerate: tuple[Tolerated, ...] = ()
    """The faults of envelopes that are only recorded."""
    line_breaks: Literal["refuse", "remove", "keep"] | None = None
    """The handling of a line break within a segment."""
    max_size: Size = Size(16_000_000)


class CodecOptions(ReadOptions, frozen=True, kw_only=True):
    """`separators` and `newline` are for writing. Without them a body that was read keeps its own."""

    separators: str | None = None
    newline: Literal["", "\n", "\r\n"] | None = None
    counter: bool = False
    """Counters replace the references of interchanges and groups."""


class EdifactOptions(CodecOptions, frozen=True, kw_only=True):
    """`separators` are the six characters of UNA."""

    format: Literal["edifact"] = "edifact"


class X12Options(CodecOptions, frozen=True, kw_only=True):
    """`separators` are the separators of elements, components, repetitions and segments."""

    format: Literal["x12"] = "x12"


class AcknowledgeOptions(ReadOptions, frozen=True, kw_only=True):
    """`kind` is the type of acknowledgement. The other options should equal the options of the `read` of the same
    interchange."""

    kind: Literal["contrl", "997", "999"]
    counter: bool = True
    """The answer gets its control numbers from counters, not from a hash."""
    check: Mapping[str, str] = {}
    """The contract for each type of message."""
    sender: Template | None = None
    """The only sender whose interchanges are answered."""


class ReconcileOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """`format` is the format of the partner's interchanges."""

    format: Literal["edifact", "x12"]


def check_reading(options: ReadOptions) -> None:
    """Raises OptionError for an encoding in which a byte of a letter can look like a separator."""
    name = codecs.lookup(options.encoding or "ascii").name
    if name != "utf-8" and not name.startswith(("ascii", "iso8859", "cp125", "cp437", "cp85", "koi8", "mac-")):
        hint = "use UTF-8, or an encoding with one byte a character that contains ASCII"
        raise OptionError("encoding", f"EDI cannot be read or written in {name}", hint)


def check_acknowledging(options: AcknowledgeOptions) -> None:
    """Raises OptionError for a wrong encoding, an empty sender, or a contract for a type that no message has."""
    check_reading(options)
    if options.sender is not None and not options.sender.strip():
        raise OptionError("sender", "sender is empty", 'write the ID of the partner, as in sender = "ACME"')
    pattern, example = ("[A-Z][A-Z0-9]{2,5}", "ORDERS") if options.kind == "contrl" else ("[0-9]{3}", "850")
    for kind, contract in options.check.items():
        if not re.fullmatch(pattern, kind):
            hint = f'write check = {{ {example} = "{contract}" }}'
            raise OptionError("check", f'no message that a {options.kind} answers has the type "{kind}"', hint)


def check_options(options: EdifactOptions | X12Options) -> None:
    """Raises OptionError for a wrong encoding or wrong separators."""
    check_reading(options)
    given = options.separators
    usual = ":+.? '" if options.format == "edifact" else "*:^~"
    if given is None:
        return
    fits = len(set(given)) == len(given) == len(usual) and given.isascii() and not any(map(str.isalnum, given))
    if options.format == "edifact":
        fits = fits and given[2] in ".," and " " not in given[:2] + given[5]
    if not fits or (options.format == "x12" and " " in given):
        message = f"separators must be {len(usual)} different signs of ASCII"
        raise OptionError("separators", message, f'write them in the order of "{usual}"')
