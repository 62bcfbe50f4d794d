"""The only place where commands write text. Control characters and direction marks are escaped, so that the data of a
sender can neither control the terminal nor imitate a line of esb."""

import getpass
import json
import logging
import os
import re
from collections.abc import Iterable
from typing import Final

import click
import msgspec

from esb.cli.log_priority import with_priority, writes_to_systemd
from esb.redaction import printable

_UNSAFE_IN_DOCUMENTS: Final = re.compile(r"[\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Control characters, direction marks and line separators that JSON and TOML allow in a string."""


def current_user() -> str:
    """The account of the operating system, as the journal names it."""
    try:
        return getpass.getuser()
    except KeyError, OSError:
        return str(os.getuid())


def escape_document(text: str) -> str:
    """JSON or TOML with the same values, and without characters that act in a terminal."""
    return _UNSAFE_IN_DOCUMENTS.sub(lambda found: json.dumps(found[0])[1:-1], text)


def print_line(text: object = "", *, err: bool = False, colour: str | None = None) -> None:
    """Prints exactly one line. It has a colour on terminals that support it, unless NO_COLOR is set (no-color.org)."""
    line = printable(str(text))
    if colour and os.isatty(1) and not os.environ.get("NO_COLOR") and os.environ.get("TERM", "dumb") != "dumb":
        line = click.style(line, fg=colour)
    click.echo(line, err=err)


def print_lines(lines: Iterable[object], *, prefix: str = "", err: bool = False) -> None:
    """Prints each item as one line, behind `prefix`."""
    for line in lines:
        print_line(f"{prefix}{line}", err=err)


def print_text(text: str, *, err: bool = False) -> None:
    """Prints a text that keeps its line breaks and tabs."""
    click.echo(_escape_text(text), err=err)


def print_fault(text: str, level: int = logging.ERROR) -> None:
    """Prints an error or a warning to standard error. In the systemd journal its lines have that priority."""
    escaped = _escape_text(text)
    click.echo(with_priority(escaped, level) if writes_to_systemd() else escaped, err=True)


def _escape_text(text: str) -> str:
    return re.sub(r"[^\n\t]+", lambda found: printable(found[0]), text.replace("\r\n", "\n"))


def print_document(text: str) -> None:
    """Prints JSON or TOML for a program to read."""
    click.echo(escape_document(text))


def print_json(value: object) -> None:
    """Prints a value as one line of JSON."""
    print_document(msgspec.json.encode(value, enc_hook=str).decode())
