"""Reads and checks files of API keys (`[auth.NAME] api-key`)."""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime

from msgspec import Struct

from esb.config.model import Config
from esb.errors import Problem
from esb.message.values.scalar_format import read_moment
from esb.redaction import shown


class ApiKey(Struct, frozen=True):
    """One line of a key file: `id, sha256, name, expiry`. `expires` is in seconds since the epoch, None for never."""

    id: str
    sha256: str
    name: str
    expires: float | None


def check_key_files(config: Config) -> Iterator[Problem]:
    """The faults of all key files. A file that cannot be opened is left out: it often exists only on the server."""
    for spec in config.auth.values():
        if spec.kind == "api-key":
            path = config.folder / spec.value.removeprefix("file:")
            try:
                yield from read_key_lines(path.read_text("utf-8-sig"), str(path))[1]
            except UnicodeDecodeError:
                yield Problem("E194", "the key file is not UTF-8", "save it as UTF-8", str(path))
            except OSError:
                continue


def read_key_lines(text: str, file: str) -> tuple[list[ApiKey], list[Problem]]:
    """Parses a file of API keys, and returns the keys and the problems of its lines."""
    keys = []
    problems = []
    line_of_id: dict[str, int] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        try:
            key = _parse_key(line)
        except ValueError as error:
            problems.append(Problem("E194", f"this key is ignored: {error}", "", file, number))
            continue
        if key.id in line_of_id:
            message = f"this key replaces the key in line {line_of_id[key.id]}, which has the same id"
            problems.append(Problem("E194", message, "keep one of the two", file, number))
        line_of_id[key.id] = number
        keys.append(key)
    return keys, problems


def _parse_key(line: str) -> ApiKey:
    parts = [part.strip() for part in line.split(",")]
    if not 3 <= len(parts) <= 4:
        raise ValueError("a key line is `id, sha256, name, expiry`")
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", parts[0]):
        raise ValueError("the id must have 1 to 64 letters, digits, _ or -")
    if not re.fullmatch(r"[0-9a-f]{64}", parts[1].lower()):
        raise ValueError("the second field is not a SHA-256")
    expiry = parts[3] if len(parts) == 4 else ""
    expires = None if expiry.lower() in ("", "never") else parse_expiry(expiry)
    return ApiKey(parts[0], parts[1].lower(), parts[2], expires)


def parse_expiry(text: str) -> float:
    """Seconds since the epoch for a date or a date and time, in UTC without an offset. A date means the end of that
    day. Raises ValueError."""
    try:
        parsed = read_moment(text)
    except ValueError:
        raise ValueError(f"{shown(text)} is not a date. Write {_suggest_date(text)}") from None
    parsed = parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)
    return parsed.timestamp() + (86_400 if len(text) <= len("2027-01-31") else 0)


def _suggest_date(text: str) -> str:
    """The ISO form of a typed date that can mean only one day."""
    days = set()
    for form in ("%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%m-%d-%Y", "%Y/%m/%d", "%Y-%m-%d"):
        with suppress(ValueError):
            days.add(datetime.strptime(text, form).replace(tzinfo=UTC).date())
    return days.pop().isoformat() if len(days) == 1 else "YEAR-MONTH-DAY, for example 2027-01-01"
