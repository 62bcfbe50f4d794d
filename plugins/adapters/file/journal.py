"""Appends lines exactly once: a journal beside the files records which delivery wrote which bytes of which file."""

from __future__ import annotations

import codecs
import os
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from itertools import chain, takewhile
from pathlib import Path
from urllib.parse import quote_from_bytes, unquote_to_bytes

from esb_plugins.adapters.file import durable_files
from esb_plugins.adapters.file.rolling import RolledNames
from esb_plugins.adapters.file.written_ids import WrittenIds, index_name
from msgspec import Struct

from esb import BodyLines, Rejected

MAX_ENTRIES = 4000
"""Number of deliveries in the journal. Of older ones only the ids are kept, in an index."""

CONFIRMED = "ok\n"
"""The line of a journal that says that all entries before it are complete in their files."""
MAX_WRITE_BYTES = 4_000_000
"""A write of this size takes no further delivery."""


class HeadMismatch(Exception):
    """The file begins with a different header, under which these lines would be misread."""

    def __init__(self, file: str) -> None:
        super().__init__(file)
        self.file = file


class JournalEntry(Struct, frozen=True):
    """The record of where the lines of one delivery are.

    `start` and `end` are offsets in `file`, which has `lines` lines afterwards. The `inode` shows whether a reader has
    moved that file away."""

    file: str
    inode: int
    start: int
    end: int
    lines: int
    delivery_id: str

    def encode(self) -> str:
        """Returns the entry as a line of the journal."""
        return f"{self.inode} {self.start} {self.end} {self.lines} {_quoted(self.file)} {self.delivery_id}\n"


class Journal:
    """The write-ahead log of an appending target, which records which delivery wrote which bytes of a file.

    It serves one file name, including the files into which it rolls. An entry is on disk before its lines, and is valid
    when all of its lines are in the file. Lines that a crash or a full disk left incomplete are truncated before the
    next write, and never count.
    """

    def __init__(self, folder: Path, name: str, names: RolledNames | None = None, mode: int | None = None) -> None:
        self._mode = mode
        self._folder = folder
        self._name = name
        self._names = names
        self._journal_path = folder / journal_name(name)
        self._older_ids = WrittenIds(folder / index_name(name))
        self._entries: dict[str, JournalEntry] = {}
        self._last_entry: JournalEntry | None = None
        self._unfinished_write: tuple[Path, int, int, int] | None = None
        """The file, its inode, its size and the size of the journal before a write that has not ended."""
        self._owes_confirmation = False
        self._known_stamp = _file_stamp(self._journal_path)
        with durable_files.lock_file(self._lock_path):
            self._load()
            self._compact()
            self._known_stamp = _file_stamp(self._journal_path)

    @property
    def _lock_path(self) -> Path:
        return self._journal_path.with_suffix(".lock")

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Locks the files against other processes and reads what those have written. `contains` and `append` must be
        called within this block."""
        with durable_files.lock_file(self._lock_path):
            if _file_stamp(self._journal_path) != self._known_stamp:
                self._read_changes()
            try:
                yield
            finally:
                self._known_stamp = _file_stamp(self._journal_path)

    def _read_changes(self) -> None:
        """Reads the entries that other processes have added. Reads the whole journal if it was replaced or is
        incomplete."""
        inode, size = _inode_and_size(self._journal_path)
        has_grown = self._unfinished_write is None and inode == self._known_stamp[0] and size > self._known_stamp[1]
        text = self._journal_path.read_bytes()[self._known_stamp[1] if has_grown else 0 :].decode() if inode else ""
        is_confirmed = bool(text) and not _split_confirmed(text)[1]
        if has_grown and is_confirmed:
            for entry in _parse_entries(text):
                self._entries[entry.delivery_id] = entry
                self._last_entry = entry
            return
        self._entries = {}
        self._last_entry = None
        self._unfinished_write = None
        self.close_index()  # a network file system shows the writes of other nodes only after a new open
        self._load()
        if not is_confirmed:
            self._compact()

    def _load(self) -> None:
        """Reads the whole journal, keeps the entries whose lines are complete, and truncates incomplete lines."""
        text = self._journal_path.read_text() if self._journal_path.exists() else ""
        confirmed, unconfirmed = map(_parse_entries, _split_confirmed(text))
        entries = confirmed + unconfirmed
        states = {file: _inode_and_size(self._folder / file) for file in {entry.file for entry in entries}}
        for index, (entry, following) in enumerate(zip(entries, [*entries[1:], None], strict=False)):
            inode, size = states[entry.file]
            if _is_whole(entry, following, inode, size, is_confirmed=index < len(confirmed)):
                self._entries[entry.delivery_id] = entry
            else:
                self._entries.pop(entry.delivery_id, None)
        for entry in unconfirmed or confirmed[-1:]:
            inode, size = states[entry.file]
            if entry.inode == inode and entry.start < size < entry.end:
                _truncate(self._folder / entry.file, entry.start)
        for file in {entry.file for entry in unconfirmed if entry.delivery_id in self._entries}:
            with suppress(FileNotFoundError):  # a reader may take the file at any time
                durable_files.sync_file(self._folder / file)  # the write may have ended before its fsync
        self._last_entry = next(reversed(self._entries.values()), None)

    def _compact(self) -> None:
        """Writes the journal anew with its newest entries, and moves the ids of the others into the index."""
        if older := list(self._entries)[: -MAX_ENTRIES // 2]:
            self._older_ids.add(older, self._journal_path.stat().st_mtime)
        entries = list(self._entries.values())[-MAX_ENTRIES // 2 :]
        self._entries = {entry.delivery_id: entry for entry in entries}
        durable_files.replace_file(
            self._journal_path, "".join([*(entry.encode() for entry in entries), CONFIRMED]).encode()
        )

    def contains(self, delivery_id: str, created: float = 0.0) -> bool:
        """Whether the lines of this delivery, whose message was accepted at `created`, are written."""
        return bool(self.written({delivery_id: created}))

    def written(self, created: Mapping[str, float]) -> set[str]:
        """Returns the ids among the keys of `created` whose lines are written.

        Each value is the time at which the message was accepted."""
        unlisted = {delivery_id: at for delivery_id, at in created.items() if delivery_id not in self._entries}
        return (created.keys() - unlisted.keys()) | self._older_ids.written(unlisted)

    def close_index(self) -> None:
        """Frees the file descriptor of the index until its next use."""
        self._older_ids.close()

    def append(self, delivery_id: str, data: bytes, *, head: int = 0, now: float = 0.0) -> JournalEntry:
        """Appends the lines of one delivery in the same way as `append_all`, and returns their entry."""
        return self.append_all(iter([BodyLines(delivery_id, data, head)]), now=now)[0]

    def append_all(
        self, waiting: Iterator[BodyLines], *, skip: Container[str] = (), now: float = 0.0
    ) -> list[JournalEntry]:
        """Appends the first lines, and the following ones as far as they belong in the same file and are not in `skip`.
        Returns their entries when they are on disk, after one sync of the journal and one of the file.

        `now` (seconds since the epoch) selects the period. Raises HeadMismatch when the file has another header than
        the first lines. Raises OSError; then no part of the lines is valid until a restart, which keeps complete ones.
        """
        self._repair()
        if len(self._entries) >= MAX_ENTRIES:
            self._compact()
        first = next(waiting)
        file = self._choose_file(first.data[: first.head], first.count, now)
        path = self._folder / file
        _create_file(path, self._mode)
        inode, start = _inode_and_size(path)
        end_of_file = JournalEntry(
            file=file, inode=inode, start=start, end=start, lines=self._count_lines(file, inode), delivery_id=""
        )
        begin = _read_begin(path)
        first.behind(begin)  # lines that `strict` holds must not mark the file as mixed
        following = takewhile(lambda item: item.delivery_id not in skip, waiting)
        is_mixed = self._update_header_marker(first, begin)
        entries, data = _lay_out(
            last=end_of_file, first=first, following=following, names=self._names, begin=begin, is_mixed=is_mixed
        )
        journal_size = _inode_and_size(self._journal_path)[1]
        # Set before the first byte is written, so that the next call or the next start truncates an incomplete write.
        self._unfinished_write = (path, inode, start, journal_size)
        text = "".join([CONFIRMED if self._owes_confirmation else "", *(entry.encode() for entry in entries)])
        write_at(self._journal_path, text.encode(), journal_size)
        write_at(path, data, start)
        self._unfinished_write = None
        self._entries.update((entry.delivery_id, entry) for entry in entries)
        self._last_entry = entries[-1]
        self._confirm()
        return entries

    def _update_header_marker(self, lines: BodyLines, begin: bytes) -> bool:
        """Records whether all lines of the appended file belong under one header line, once it has these lines.

        Returns True if it may have several headers. `begin` is the beginning of the file. The record is an empty file
        beside the journal, which stands for a single header. So a file that an earlier release has filled counts as
        mixed.
        """
        marker = self._journal_path.with_suffix(".header")
        if lines.fits(begin):
            if not begin or self._last_entry is None:
                _create_file(marker)
        elif marker.exists():
            marker.unlink()
            durable_files.sync_folder(marker.parent)
        return not marker.exists()

    def _confirm(self) -> None:
        """Records that the last lines are on disk, in case their file is moved away before the next start. No fsync is
        needed: if the record is lost, a delivery may be repeated but never omitted."""
        self._owes_confirmation = True
        with suppress(OSError):
            with self._journal_path.open("a") as file:
                file.write(CONFIRMED)
            self._owes_confirmation = False

    def _choose_file(self, head: bytes, line_count: int, now: float) -> str:
        """Returns the name of the file for the next lines."""
        if self._names is None:
            if not _begins_with(self._folder / self._name, head):
                raise HeadMismatch(self._name)
            return self._name
        period = self._names.period(now)
        number = None if self._last_entry is None else self._names.number(self._last_entry.file, period)
        if self._last_entry is None or number is None:
            number = 1
        elif self._can_continue(self._last_entry, self._names, head, line_count):
            return self._last_entry.file
        else:
            number += 1
        file = self._names.name(period, number)
        while _inode_and_size(self._folder / file)[1]:
            number += 1
            file = self._names.name(period, number)
        return file

    def _can_continue(self, last: JournalEntry, names: RolledNames, head: bytes, line_count: int) -> bool:
        """Whether the last file still exists, has the same header, and is not full."""
        inode, size = _inode_and_size(self._folder / last.file)
        fits = inode == last.inode and size and not names.is_full(last.lines, line_count)
        return bool(fits) and _begins_with(self._folder / last.file, head)

    def _count_lines(self, file: str, inode: int) -> int:
        """Returns the number of lines that the journal has written to a file."""
        last = self._last_entry
        return last.lines if last is not None and (last.file, last.inode) == (file, inode) else 0

    def _repair(self) -> None:
        """Truncates the rest of a failed write. Raises OSError when that fails too; then nothing may be written."""
        if self._unfinished_write is None:
            return
        path, inode, start, journal_size = self._unfinished_write
        if _inode_and_size(path)[0] == inode:
            _truncate(path, start)
        _truncate(self._journal_path, journal_size)
        self._unfinished_write = None


def _lay_out(
    last: JournalEntry,
    first: BodyLines,
    following: Iterable[BodyLines],
    names: RolledNames | None,
    begin: bytes,
    is_mixed: bool,
) -> tuple[list[JournalEntry], bytes]:
    """Combines the lines of several deliveries into one append, and returns its journal entries and its bytes.

    The write follows the entry `last`, and `begin` is the beginning of the file. It ends before another header, before
    a repeated id, and before lines for which the file is too full.
    """
    entries: dict[str, JournalEntry] = {}
    pieces = []
    max_end = last.end + MAX_WRITE_BYTES
    fitting_heads = (b"", codecs.BOM_UTF8, first.data[: first.head])
    for item in chain([first], following):
        line_count = item.count
        is_full = last.end > max_end or (names is not None and names.is_full(last.lines, line_count))
        has_other_header = item.data[: item.head] not in fitting_heads or (not is_mixed and not item.fits(begin))
        if entries and (is_full or item.delivery_id in entries or has_other_header):
            break
        try:
            piece = item.behind(begin, is_mixed=is_mixed)
        except Rejected:
            if entries:
                break
            raise
        pieces.append(piece)
        begin = begin or piece
        last = JournalEntry(
            file=last.file,
            inode=last.inode,
            start=last.end,
            end=last.end + len(piece),
            lines=last.lines + line_count,
            delivery_id=item.delivery_id,
        )
        entries[item.delivery_id] = last
    return list(entries.values()), b"".join(pieces)


def journal_name(name: str) -> str:
    """Returns the name of the journal for a file name."""
    return f".esb-{name}.journal"


@lru_cache(64)
def _quoted(file: str) -> str:
    return quote_from_bytes(os.fsencode(file))


def _split_confirmed(text: str) -> tuple[str, str]:
    """Splits the text of a journal after the last line that confirms a write as being on disk.

    The second part has the entries of a write that may not have ended.
    """
    at = f"\n{text}".rfind(f"\n{CONFIRMED}")
    return ("", text) if at < 0 else (text[: at + len(CONFIRMED)], text[at + len(CONFIRMED) :])


def _is_whole(entry: JournalEntry, following: JournalEntry | None, inode: int, size: int, is_confirmed: bool) -> bool:
    """Whether all lines of an entry were written.

    If the next entry is in the same file, it begins behind complete lines. The file must reach the end of its last
    entry, and of each that is not confirmed. If the file was moved away, only the confirmation shows that.
    """
    is_continued = following is not None and (following.file, following.inode) == (entry.file, entry.inode)
    if following is not None and is_continued and (is_confirmed or following.start < entry.end):
        return following.start >= entry.end
    return entry.end <= size if entry.inode == inode else is_confirmed


def _parse_entries(text: str) -> list[JournalEntry]:
    return [entry for line in text.splitlines() if (entry := _parse_entry(line)) is not None]


def _parse_entry(line: str) -> JournalEntry | None:
    """Parses a line of the journal. Returns None for a confirmation and for a damaged line."""
    words = line.split(" ", 5)
    if len(words) != 6 or not all(word.isdigit() for word in words[:4]) or not words[5]:
        return None
    inode, start, end, lines = (int(word) for word in words[:4])
    return JournalEntry(
        file=os.fsdecode(unquote_to_bytes(words[4])),
        inode=inode,
        start=start,
        end=end,
        lines=lines,
        delivery_id=words[5],
    )


def _begins_with(path: Path, head: bytes) -> bool:
    """Whether a file is empty or begins with this header. A mark of UTF-8 alone fits every file."""
    return head in (b"", codecs.BOM_UTF8) or not _inode_and_size(path)[1] or _read_begin(path, len(head)) == head


def _read_begin(path: Path, size: int = BodyLines.HEADER_BYTES) -> bytes:
    with path.open("rb") as file:
        return file.read(size)


def _inode_and_size(path: Path) -> tuple[int, int]:
    """Returns inode and size, or zeros if there is no file."""
    return _file_stamp(path)[:2]


def _file_stamp(path: Path) -> tuple[int, int, int]:
    """Returns inode, size and modification time, which change with every write."""
    try:
        state = path.stat()
    except FileNotFoundError:
        return 0, 0, 0
    return state.st_ino, state.st_size, state.st_mtime_ns


def _create_file(path: Path, mode: int | None = None) -> None:
    """Creates the file if it does not exist. Raises OSError for a link."""
    is_new = not path.exists()
    if is_new and mode is not None:
        durable_files.create_empty(path, mode)
    os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o644))
    if is_new:
        durable_files.sync_folder(path.parent)


def _truncate(path: Path, length: int) -> None:
    """Truncates a file to `length` bytes, fsynced. A shorter file is not changed."""
    with durable_files.open_descriptor(path, os.O_RDWR | os.O_NOFOLLOW) as descriptor:
        if os.fstat(descriptor).st_size > length:
            os.ftruncate(descriptor, length)
            os.fsync(descriptor)


def write_at(path: Path, data: bytes, offset: int) -> None:
    """Writes data at an offset, fsynced."""
    descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
    with os.fdopen(descriptor, "r+b") as file:
        file.seek(offset)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
