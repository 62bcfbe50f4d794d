"""Reads mail addresses as users write them. Pure functions that raise ValueError."""

import re
from contextlib import suppress
from typing import Final

from msgspec import Struct

from esb import one_line

MAX_ADDRESS_CHARS: Final = 254
"""RFC 5321, 4.5.3.1.3, without the angle brackets."""

_ATOM: Final = r"[A-Za-z0-9!#$%&'*+/=?^_`{|}~-]+"
_ADDRESS: Final = re.compile(rf"{_ATOM}(?:\.{_ATOM})*@[A-Za-z0-9-]+(?:\.[A-Za-z0-9-]+)*")
_ENTRY: Final = re.compile(r'(?:"[^"]*"|[^,;])+')
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")


class Address(Struct, frozen=True):
    """A mail address with its display name. `mailbox` is the address itself, in ASCII. `name` is any text."""

    mailbox: str
    name: str = ""


def parse_address(text: str) -> Address:
    """Reads `ann@example.org` or `Ann Lee <ann@example.org>`."""
    name = ""
    mailbox = text.strip()
    if mailbox.endswith(">") and "<" in mailbox:
        name, _, mailbox = (part.strip() for part in mailbox[:-1].rpartition("<"))
    mailbox = _with_ascii_domain(mailbox)
    is_list = "@" in name and len(_entries(name + " x")) > 1
    if is_list or len(mailbox) > MAX_ADDRESS_CHARS or not _ADDRESS.fullmatch(mailbox):
        raise ValueError(f'"{one_line(text.strip(), 80)}" is not one mail address')
    return Address(mailbox, name[1:-1] if re.fullmatch(r'"[^"]*"', name) else name)


def parse_addresses(text: str, most: int | None) -> list[Address]:
    """Parses addresses with commas or semicolons between them. Raises ValueError if there are more than `most`.

    With `most` = 1 these signs may be part of the name.
    """
    entries = [text] if most == 1 and text.strip() else _entries(text)
    if most is not None and len(entries) > most:
        raise ValueError(
            f"the value has {len(entries)} addresses, and the configuration has {most}. A value cannot add recipients"
        )
    return [parse_address(entry) for entry in entries]


def count_entries(template: str) -> int:
    """The number of addresses that a template is written for."""
    count = 1
    while count:
        template, count = _PLACEHOLDER.subn("x", template)
    return len(_entries(template))


def _entries(text: str) -> list[str]:
    return [entry for entry in _ENTRY.findall(text) if entry.strip()]


def _with_ascii_domain(mailbox: str) -> str:
    """Returns the address with an international domain in its IDNA form, or unchanged if that is not safe.

    Python's IDNA turns some letters into others, such as ß into ss. That is another domain, and is not accepted.
    """
    local, _, domain = mailbox.rpartition("@")
    if not domain.isascii() and len(mailbox) <= MAX_ADDRESS_CHARS:
        with suppress(UnicodeError):
            encoded = domain.encode("idna")
            if encoded.decode("idna") == domain.lower():
                return f"{local}@{encoded.decode()}"
    return mailbox
