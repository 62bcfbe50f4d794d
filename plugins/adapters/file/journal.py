"""Appends lines exactly once: a journal beside the files records which delivery wrote which bytes of which file."""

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

from esb import BodyLines, JoinedLines, Rejected

MAX_ENTRIES = 4000
"""Number of deliveries in the journal. Of older ones only the ids are kept, in an index."""

CONFIRMED = "ok\n"
"""The line of a journal that says that all entries before it are complete in their files."""
MAX_WRITE_BYTES = 4_000_000
"""A write of this size takes no further delivery."""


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
        """Reads the whole journal, keeps the entries whose lines are complete, and truncates incomplete lines.

        Confirmed lines are not compared with their file, because a person may have edited it since.
        """
        text = self._journal_path.read_text() if self._journal_path.exists() else ""
        confirmed, unconfirmed = map(_parse_entries, _split_confirmed(text))
        self._entries.update((entry.delivery_id, entry) for entry in confirmed)
        states = {file: _inode_and_size(self._folder / file) for file in {entry.file for entry in unconfirmed}}
        for entry, following in zip(unconfirmed, [*unconfirmed[1:], None], strict=False):
            if _is_whole(entry, following, *states[entry.file]):
                self._entries[entry.delivery_id] = entry
            else:
                self._entries.pop(entry.delivery_id, None)
        for entry in unconfirmed:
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

        `now` (seconds since the epoch) selects the period. Raises Rejected when the file cannot take the first lines.
        Raises OSError; then no part of the lines is valid until a restart, which keeps complete ones.
        """
        self._repair()
        if len(self._entries) >= MAX_ENTRIES:
            self._compact()
        first = next(waiting)
        file = self._choose_file(first, now)
        path = self._folder / file
        _create_file(path, self._mode)
        edges = _read_edges(path)
        if first.has_header and edges.is_blank:
            _truncate(path, 0)  # the header must be the first line
            edges = JoinedLines(file)
        inode, start = _inode_and_size(path)
        end_of_file = JournalEntry(
            file=file, inode=inode, start=start, end=start, lines=self._count_lines(file, inode), delivery_id=""
        )
        following = takewhile(lambda item: item.delivery_id not in skip, waiting)
        entries, data = _lay_out(end_of_file, chain([first], following), self._names, edges)
        journal_size = _inode_and_size(self._journal_path)[1]
        # Set before the first byte is written, so that the next call or the next start truncates an incomplete write.
        self._unfinished_write = (path, inode, start, journal_size)
        text = "".join([CONFIRMED if self._owes_confirmation else "", *(entry.encode() for entry in entries)])
        append_bytes(self._journal_path, text.encode())
        append_bytes(path, data)
        self._unfinished_write = None
        self._entries.update((entry.delivery_id, entry) for entry in entries)
        self._last_entry = entries[-1]
        self._confirm()
        return entries

    def _confirm(self) -> None:
        """Records that the last lines are on disk, in case their file is moved away before the next start. No fsync is
        needed: if the record is lost, a delivery may be repeated but never omitted."""
        self._owes_confirmation = True
        with suppress(OSError):
            with self._journal_path.open("a") as file:
                file.write(CONFIRMED)
            self._owes_confirmation = False

    def _choose_file(self, lines: BodyLines, now: float) -> str:
        """Returns the name of the file for the next lines."""
        if self._names is None:
            return self._name
        period = self._names.period(now)
        number = None if self._last_entry is None else self._names.number(self._last_entry.file, period)
        if self._last_entry is None or number is None:
            number = 1
        elif self._can_continue(self._last_entry, self._names, lines):
            return self._last_entry.file
        else:
            number += 1
        file = self._names.name(period, number)
        while _inode_and_size(self._folder / file)[1]:
            number += 1
            file = self._names.name(period, number)
        return file

    def _can_continue(self, last: JournalEntry, names: RolledNames, lines: BodyLines) -> bool:
        """Whether the last file still exists, is not full, and can take these lines under its header."""
        path = self._folder / last.file
        inode, size = _inode_and_size(path)
        if inode != last.inode or not size or names.is_full(last.lines, lines.count):
            return False
        try:
            _read_edges(path).add(lines)
        except Rejected:
            return False
        return True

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
    last: JournalEntry, waiting: Iterable[BodyLines], names: RolledNames | None, file: JoinedLines
) -> tuple[list[JournalEntry], bytes]:
    """Combines the lines of several deliveries into one append, and returns its journal entries and its bytes.

    The write follows the entry `last`. It ends before a repeated id, and before lines that the file cannot take, or for
    which it is too full. Raises Rejected if the file cannot take the first lines.
    """
    entries: dict[str, JournalEntry] = {}
    pieces = []
    max_end = last.end + MAX_WRITE_BYTES
    for item in waiting:
        line_count = item.count
        is_full = last.end > max_end or (names is not None and names.is_full(last.lines, line_count))
        if entries and (is_full or item.delivery_id in entries):
            break
        try:
            piece = file.add(item)
        except Rejected:
            if entries:
                break
            raise
        pieces.append(piece)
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


def _is_whole(entry: JournalEntry, following: JournalEntry | None, inode: int, size: int) -> bool:
    """Whether all lines of an entry that is not confirmed were written.

    The file must reach its end, and the next entry in that file must begin behind it. A file that was moved away cannot
    show that.
    """
    is_continued = following is not None and (following.file, following.inode) == (entry.file, entry.inode)
    if following is not None and is_continued and following.start < entry.end:
        return False
    return entry.inode == inode and entry.end <= size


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


def _read_edges(path: Path) -> JoinedLines:
    """Reads the beginning and the end of a file, which decide how lines are added to it."""
    with path.open("rb") as file:
        begin = file.read(JoinedLines.SAMPLE_BYTES)
        file.seek(max(file.seek(0, os.SEEK_END) - JoinedLines.SAMPLE_BYTES, 0))
        return JoinedLines(path.name, begin, end=file.read())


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


def append_bytes(path: Path, data: bytes) -> None:
    """Appends data, fsynced. It never overwrites a line that another program has just appended."""
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW)
    with os.fdopen(descriptor, "ab") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
