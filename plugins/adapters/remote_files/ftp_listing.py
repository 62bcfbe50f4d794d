"""Reads the lines of an FTP listing: MLSD (RFC 3659), or LIST in the style of Unix, DOS, IBM i or z/OS.

The parsers of aioftp take links for files, and drop spaces at the ends of names.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

from esb_plugins.adapters.remote_files.session import UNKNOWN_SIZE, Entry, Refused
from esb_plugins.file_kit.source_rules import IS_LINK, NOT_A_FILE

_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_UNIX: Final = re.compile(
    r"(?P<kind>[-dlbcps])\S{9,10}(?: +\S+){1,6}? +(?P<size>\d{1,19}) +(?P<month>[^\s\d]\S{1,8}) +(?P<day>\d\d?) +"
    r"(?:(?P<year>\d{4})|\d\d?:\d\d) (?P<name>.+)",
    re.DOTALL,
)
_DOS: Final = re.compile(
    r"(?P<month>\d\d)[-/](?P<day>\d\d)[-/](?P<year>\d\d|\d{4}) +\d\d?:\d\d ?(?:[AP]M)? +"
    r"(?:<(?P<kind>[A-Z]+)>|(?P<size>\d[\d,]{0,24})) +(?P<name>.+)",
    re.DOTALL,
)
_IBM_I: Final = re.compile(
    r"\S{0,10} +(?:(?P<size>\d{1,19}) +(?P<time>\d\d[-/.]\d\d[-/.]\d\d +\d\d[:.]\d\d[:.]\d\d) +)?"
    r"\*(?P<kind>[A-Z]{3,9}) +(?P<name>\S.*)"
)
_IBM_I_TIMES: Final = (
    "%m/%d/%y %H:%M:%S",
    "%d/%m/%y %H:%M:%S",
    "%d.%m.%y %H:%M:%S",
    "%y-%m-%d %H:%M:%S",
)
"""The order of day and month is a setting of the server. These count only where it has no MDTM."""
_IBM_I_FOLDERS: Final = frozenset({"DIR", "DDIR", "FLR", "LIB", "FILE"})
_DATA_SETS_HEAD: Final = re.compile(r"Volume +(?:Unit +)?Referred .* Dsname *")
_MEMBERS_HEAD: Final = re.compile(r" *Name +(?:VV\.MM|Size +TTR) .*")
_MEMBER_CHANGED: Final = re.compile(r" (\d{4}/\d\d/\d\d \d\d:\d\d)")
_NO_ENTRY: Final = re.compile(r"(?:total \S+|Total of \d.*|Directory \S+\])?\s*", re.IGNORECASE)
_WORD: Final = re.compile(r"[^\s;,|/]+")
_TIME: Final = re.compile(r"(\d{14})(\.\d{1,9})?")


def parse_time(text: str) -> float:
    """The time of MDTM or of the fact `modify`; 0 when it cannot be read."""
    with suppress(ValueError):
        if found := _TIME.fullmatch(text.strip()):
            return datetime.strptime(found[1], "%Y%m%d%H%M%S").replace(tzinfo=UTC).timestamp() + float(found[2] or 0)
    return 0.0


def parse_listing(lines: Sequence[str], now: datetime) -> tuple[list[Entry], list[str]]:
    """The entries of LIST, and the lines that are not understood."""
    parse: Callable[[str], Entry | None] = partial(parse_line, now=now)
    entries = []
    unknown = []
    for line in lines:
        if _DATA_SETS_HEAD.fullmatch(line):
            parse = _parse_data_set
        elif _MEMBERS_HEAD.fullmatch(line):
            parse = _parse_member
        elif line.strip():
            try:
                entry = parse(line)
            except Refused:
                unknown.append(line)
            else:
                entries += [] if entry is None else [entry]
    return entries, unknown


def parse_fact_lines(lines: Sequence[str]) -> list[Entry]:
    """The entries of MLSD."""
    return [entry for entry in map(parse_facts, lines) if entry is not None]


def parse_facts(line: str) -> Entry | None:
    """Parses a line of MLSD. Returns None for the folder itself and its parent. Every fact is optional."""
    text, _, name = line.partition(" ")
    facts = dict(fact.lower().partition("=")[::2] for fact in text.split(";"))
    size = int(facts["size"]) if re.fullmatch(r"[0-9]{1,19}", facts.get("size", "")) else UNKNOWN_SIZE
    kind = facts.get("type", "" if size == UNKNOWN_SIZE else "file")
    if kind in ("cdir", "pdir"):
        return None
    if not name or not kind:
        return unknown_line(line)
    if kind == "dir":
        return Entry(name, is_folder=True)
    if kind == "file":
        return Entry(name, size, parse_time(facts.get("modify", "")))
    return Entry(name, problem=IS_LINK if "link" in kind else NOT_A_FILE)


def parse_line(line: str, now: datetime) -> Entry | None:
    """Parses a line of LIST. Returns None for a line that stands for no entry.

    `mtime` may be only the day. Raises Refused for an unknown format.
    """
    found = _UNIX.fullmatch(line) or _DOS.fullmatch(line)
    if found is None:
        if ibm_i := _IBM_I.fullmatch(line):
            return _ibm_i_entry(ibm_i)
        if _NO_ENTRY.fullmatch(line):
            return None
        raise Refused(unknown_line(line).problem)
    if found["kind"] in ("d", "DIR"):
        return Entry(found["name"], is_folder=True)
    if found["kind"] in ("l", "SYMLINK", "SYMLINKD", "JUNCTION"):
        return Entry(re.split(r" -> | \[", found["name"], maxsplit=1)[0], problem=IS_LINK)
    if found["kind"] not in ("-", None):
        return Entry(found["name"], problem=NOT_A_FILE)
    return Entry(found["name"], int(found["size"].replace(",", "")), _day(found, now))


def unknown_line(line: str) -> Entry:
    """Returns a nameless entry that reports a line of an unknown format as a problem."""
    return Entry("", problem=f"the listing has a line of an unknown format: {line[:100]!r}")


def unexplained(lines: Sequence[str], names: Sequence[str]) -> list[Entry]:
    """Returns an entry with a problem for each unparsed line of a listing that has none of these file names.

    An indented line continues the one before it.
    """
    words = {word for name in names for word in _WORD.findall(name.lower())[:1]}
    return [
        unknown_line(line)
        for line in lines
        if words.isdisjoint(_WORD.findall(line.lower())) and not (names and line[0].isspace())
    ]


def _ibm_i_entry(found: re.Match[str]) -> Entry | None:
    """Builds the entry for a line of an IBM i listing.

    Only the size of a stream file or a document is that of its content. A database file is a folder of members.
    """
    kind = found["kind"]
    name = found["name"].removesuffix("/")
    mtime = _first_time(found["time"] or "", *_IBM_I_TIMES)
    if kind in ("STMF", "DOC"):
        return Entry(name, int(found["size"] or UNKNOWN_SIZE), mtime)
    if kind in ("MEM", "MBR") or name.upper().endswith(".SAVF"):
        return None if "/" in name else Entry(name, UNKNOWN_SIZE, mtime)
    if kind in _IBM_I_FOLDERS:
        return Entry(name, is_folder=True)
    return Entry(name, problem=IS_LINK if kind == "SYMLNK" else f"it is an object of the type *{kind}")


def _parse_data_set(line: str) -> Entry:
    """Parses the line of a z/OS data set. The entry has neither size nor time.

    z/OS lists tracks instead of bytes, and the day of the last access instead of a change.
    """
    *columns, name = line.split()
    if columns[-1:] == ["PS"]:
        return Entry(name, UNKNOWN_SIZE)
    if columns[-1:] in (["PO"], ["PO-E"], ["GDG"], ["Directory"]):
        return Entry(name, is_folder=True)
    return Entry(name, problem=f"it is no sequential data set on a disk: {' '.join(columns)[:100]}")


def _parse_member(line: str) -> Entry:
    """Parses the line of a member of a partitioned z/OS data set."""
    changed = _MEMBER_CHANGED.search(line)
    return Entry(line.split()[0], UNKNOWN_SIZE, _first_time(changed[1], "%Y/%m/%d %H:%M") if changed else 0.0)


def _first_time(text: str, *formats: str) -> float:
    """Parses a time in UTC by the first format that fits, as seconds since the epoch; 0 when none does."""
    for format in formats:
        with suppress(ValueError):
            return datetime.strptime(text, format).replace(tzinfo=UTC).timestamp()
    return 0.0


def _day(found: re.Match[str], now: datetime) -> float:
    """Returns the date in a line of LIST as seconds since the epoch, or 0 if it is invalid.

    A date without a year is in the last months, or tomorrow in the time zone of the server.
    """
    try:
        month = int(found["month"]) if found["month"].isdigit() else _MONTHS.index(found["month"].lower()) + 1
        year = int(found["year"] or max(now.year + step for step in (-1, 0, 1) if 12 * step + month <= now.month + 1))
        return datetime(year + 2000 if year < 100 else year, month, int(found["day"]), tzinfo=UTC).timestamp()
    except ValueError:
        return 0.0
