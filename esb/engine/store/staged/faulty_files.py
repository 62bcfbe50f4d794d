"""Remembers the rows of files that had a fault, so that the corrected file is recognised when it arrives."""

import logging
import re
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from io import BytesIO
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from esb.engine.store.encryption.key_names import scope_forms, stored_name
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, is_request
from esb.engine.store.outbox.idempotency.ledger import IS_KEY
from esb.engine.store.outbox.outdated_marks import set_mark, was_overwritten
from esb.engine.store.outbox.rows import HAS_RECIPIENTS, WAS_REPLACED, pack, part_line, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import StoredDelivery, file_name
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited, unreturned_rows
from esb.engine.store.staged.corrections import has_pruned_writes, has_written
from esb.engine.store.staged.part_keys import change_held, supersede_refused
from esb.engine.store.staged.stages import SplitFile, StageProgress
from esb.message.causes import Cause
from esb.message.csv.joined_rows import DeliveryRows, name_part
from esb.message.source_names import receiving_source

log = logging.getLogger("esb.store")

DIGEST_BYTES = 8
"""Length of the digest of one row."""
UNREAD_ROW = bytes(DIGEST_BYTES)
"""Stands for the digest of a row that could not be read a second time."""
MAX_COMPARED_FILES = 8
"""Earlier files that a new one is compared with: the newest that have one of its first rows or reasons, and the newest
of its folder, the same name first."""
MAX_NAMED_ROWS = 10
"""Bad rows whose places are in a reason."""
PIECE_BYTES = 8000
"""A larger file goes on in further entries of the ledger. SQLite reads a whole entry to compare its key, so one of
megabytes would slow the search for the keys of all routes."""
UNREAD_LIFETIME_S = 90 * 86400.0
"""How long a late fault waits for the next file of its folder. Only then is the `once_for` of its route known."""
_PACKED = "packed"
_LATE = "late"
_SHARED = "shared"
_UNREAD = "unread"
"""The state of a file whose first fault came after its split. It has no digests until the next file needs them."""
_CLEAN = "clean"
"""The state and the sender of a file without a fault so far. Under its own sender it would slow every search."""
Cell = tuple[bytes, bytes]
"""The digests of the meaning and of the format of a cell."""

REASON: Final = f"""coalesce((SELECT error FROM delivery WHERE message = m.id AND {IS_TO_RECIPIENT}
AND (state = 'dead' OR {WAS_REPLACED})), m.reason)"""
"""Why a step or a target has refused the part `m`."""
_REASON_AND_TRACE = f"SELECT {REASON}, m.trace FROM message m WHERE m.id = ?"
_TRACE = "SELECT trace FROM message WHERE id = ?"
_BAD = f"""SELECT part, id, reason, trace FROM message m WHERE parent = ? AND made = 'part' AND +state = 'quarantined'
AND NOT {HAS_RECIPIENTS} ORDER BY part"""
# The key begins with the digest of the first good row, and ends with the name of the file.
# `sha256` has the line and reason of the first bad row.
_SAVE = "INSERT OR IGNORE INTO ledger (scope, key, sha256, message, state, expires) VALUES (?, ?, ?, ?, ?, ?)"
_OF_SENDER = "scope IN (SELECT value FROM json_each(?2))"
_KEY = opened("l.key")
_BY_ROW = f"""SELECT l.message FROM json_each(?1) j CROSS JOIN ledger l ON l.{_OF_SENDER} AND l.key > j.value || '/'
AND l.key < j.value || '0' WHERE l.expires > ?3 ORDER BY l.expires DESC LIMIT ?4"""
_SEALED_BY_ROW = f"""SELECT message FROM ledger l WHERE {_OF_SENDER} AND expires > ?3
AND substr({_KEY}, 1, {2 * DIGEST_BYTES}) IN (SELECT value FROM json_each(?1)) ORDER BY expires DESC LIMIT ?4"""
"""Sealed keys have no ranges. This decrypts each key once, not once for each row of the file."""
_BY_REASON = f"""SELECT message FROM ledger WHERE instr(?1, {opened("sha256")}) AND {_OF_SENDER} AND expires > ?3
ORDER BY expires DESC LIMIT ?4"""
_BY_NAME = f"""SELECT message FROM ledger l WHERE {_OF_SENDER} AND expires > ?3
ORDER BY substr({_KEY}, -length(?1)) = ?1 DESC, expires DESC LIMIT ?4"""
_HAS_RELEASED = f"""SELECT 1 FROM message p JOIN message m ON m.parent = p.id
WHERE p.id = {ROW_OF_UID} AND m.made = 'part'
AND m.state NOT IN ('quarantined', 'unmatched', 'dropped') LIMIT 1"""
_OF_FILE = f"message = ? AND {IS_KEY}"
_READ = f"SELECT state = 'piece', answer_body FROM ledger WHERE {_OF_FILE}"
_NO_PIECE = f"SELECT state, expires FROM ledger WHERE message = ?1 AND {IS_KEY} AND state <> 'piece'"
_FIRST_PIECE = f"{_NO_PIECE} AND scope < ?2 UNION ALL {_NO_PIECE} AND scope > ?2 LIMIT 1"
"""The two ranges leave out the scope of the further pieces, which has an entry for each refused row."""
_REWRITE = f"UPDATE ledger SET answer_body = ? WHERE {_OF_FILE}"
_ADD_PIECE = """INSERT OR IGNORE INTO ledger (scope, key, message, state, answer_body, expires)
VALUES (?, ?, ?, 'piece', ?, ?)"""
_HANDLED = """SELECT id FROM message WHERE id IN (SELECT value FROM json_each(?))
AND state NOT IN ('quarantined', 'unmatched', 'dropped', 'dead', 'superseded')"""
_WAITING = f"""SELECT 1 FROM message m WHERE id IN (SELECT value FROM json_each(?))
AND (state IN ('open', 'quarantined', 'unmatched', 'dead') OR {WAS_REPLACED}
OR EXISTS (SELECT 1 FROM delivery WHERE message = m.id AND {WAS_REPLACED})) LIMIT 1"""
_FILE_OF_PART = f"""SELECT part.part, m.id, m.uid, m.route, {inherited.SOURCE} FROM message part
JOIN message m ON m.id = part.parent WHERE part.id = ? AND m.made = 'source'"""
_IS_SHARED = f"""SELECT 1 FROM delivery WHERE message = ?1 AND id <> ?2 AND {IS_TO_RECIPIENT} AND state <> 'superseded'
UNION ALL SELECT 1 FROM message WHERE parent = ?1 AND made IN ('route', 'event') LIMIT 1"""
_IS_PARKED_WITHOUT_TURN = """SELECT 1 FROM message m WHERE id = ? AND state = 'unmatched'
AND NOT EXISTS (SELECT 1 FROM turn WHERE message = m.id)"""
_UNREAD_FILES = f"SELECT message FROM ledger WHERE scope IN (SELECT value FROM json_each(?)) AND state = '{_UNREAD}'"


class FaultyFile(Struct, frozen=True):
    """What the store remembers of a file with bad rows, or of one whose split ended early (`is_cut_off`), to recognise
    its corrected copy.
    """

    uid: str
    row: int
    name: str
    digests: bytes
    bad: dict[int, int]
    """The row in the store of each bad part, by its number."""
    is_cut_off: bool
    handled: frozenset[int] = frozenset()
    """The bad rows, and the file's own row, that were corrected since then."""
    earlier: dict[int, int] = {}
    """For a returned row that is still bad: the row that it was meant to correct."""
    likenesses: bytes = b""
    """See `SplitFile`."""
    cells: Sequence[list[Cell]] = ()
    """See `SplitFile`."""
    is_parked: bool = False
    """Its rows were parked, not sent."""
    resembled_by: str = ""
    """The uid of the last file that was parked because of this one."""
    is_decided: bool = False
    """An operator has released one of its rows."""
    late: int = 0
    """How many rows at the end of `bad` have failed after the split. The sender may not have got those back."""
    shared: frozenset[int] = frozenset()
    """The rows that one target has refused, and that have other recipients."""
    returned: bytes = b""
    """The line and the reason of the first late fault, by which its returned row is found."""
    places: Sequence[str] = ()
    """The places of the first bad rows that are not corrected yet, for a person."""


def split_digests(digests: bytes) -> Iterator[bytes]:
    """Yields the digest of each row from the joined digests. A list of them would need seven times the memory."""
    return (digests[at : at + DIGEST_BYTES] for at in range(0, len(digests), DIGEST_BYTES))


def sender_of(route: str, source: Mapping[str, Any]) -> str:
    """Returns the key under which faulty files are compared: their route and their folder. A file in another folder is
    of another sender, and corrects nothing.
    """
    return f"{route}:{Path(str(source.get('path', '/'))).absolute().parent}"


def _letters(text: bytes) -> bytes:
    """The ASCII letters and digits of a text: they are the same in any encoding and quoting."""
    return re.sub(rb"[^A-Za-z0-9]", b"", text)


def _returned_text(reason: str, trace: bytes) -> bytes:
    """Returns the letters and digits of a bad row's line number and reason, by which that row is recognised when its
    sender returns it.
    """
    line = part_line(trace) or ""
    return _letters(f"{line}{reason[:100]}".encode("ascii", "replace").partition(b"?")[0])


def _entry_name(name: str) -> str:
    """Returns the name under which the table `ledger` has the faulty files of one route and folder, or the entries of
    one file. It differs from the uid, whose entries get the sender's reply.
    """
    return f"faulty:{name}"


def save_file(transaction: Transaction, progress: StageProgress, file: SplitFile) -> None:
    """Marks the bad rows that this file corrects, and remembers the file if it has faults itself."""
    db = transaction.db
    message = progress.message
    if not (file.digests or file.replaced or file.corrects or file.resembles):
        return
    for row in file.replaced:
        if file.corrects:
            _park_as_corrected(transaction, row, file)
        else:
            _end_corrected(transaction, row, file)
    bad = {part: row for part, row, _, _ in db.execute(_BAD, (message.row,))}
    earlier: dict[int, int] = {}
    original = None if file.corrects else _file_of(db, file.replaced)
    if original is not None:
        earlier = {bad[part]: row for part, row in enumerate(original.bad.values(), 1) if part in bad}
    if not (file.corrects and bad):
        _save_handled(db, list(set(file.replaced).difference(earlier.values())))
    if file.corrects:
        _forget(db, file.corrects)
    resembled = read_file(db, file.resembles) if file.resembles else None
    if resembled is not None:
        _update(db, msgspec.structs.replace(resembled, resembled_by=message.uid))
    is_cut_off = progress.state == "quarantined"
    if not file.digests:
        return
    own = read_file(db, message.uid)
    # It was released after it broke off. Saved as a clean file, it would not be found when its sender corrects it too.
    if (is_cut_off or not bad) and own is not None and own.digests:
        longer = msgspec.structs.replace(own, digests=file.digests, likenesses=file.likenesses, cells=file.cells)
        _update(db, msgspec.structs.replace(longer, bad=own.bad | bad, handled=own.handled - {message.row}))
        return
    faulty = FaultyFile(
        message.uid,
        message.row,
        file.name,
        file.digests,
        bad,
        is_cut_off,
        earlier=earlier,
        likenesses=file.likenesses,
        cells=file.cells,
        is_parked=bool(file.resembles),
    )
    if own is not None and not own.digests:  # rows were refused while the split went on
        _forget(db, own.uid)
        late = len(own.bad.keys() - bad.keys())
        faulty = msgspec.structs.replace(faulty, bad=bad | own.bad, late=late, shared=own.shared, returned=own.returned)
    sender = sender_of(message.route, message.source) if faulty.bad or is_cut_off else _CLEAN
    _save(db, sender, faulty, transaction.now + file.lifetime_s)


def _end_corrected(transaction: Transaction, row: int, file: SplitFile) -> None:
    """Marks a bad row as corrected, and ends its dead letters, because its returned copy has come back. That is
    certain, since returned rows name their originals.
    """
    if was_overwritten(transaction.db, row):
        return  # its mark may be the only trace of the newer value
    reason = f"corrected by the file {file.name!r}"
    change_held(transaction, row, "unmatched", f"{reason}: discard it", cause="corrected")
    supersede_refused(transaction, row, reason)
    if select_value(transaction.db, _IS_PARKED_WITHOUT_TURN, (row,)):
        set_mark(transaction.db, row, is_message=True, is_outdated=True)


def _park_as_corrected(transaction: Transaction, row: int, file: SplitFile) -> None:
    """Parks a bad row that a whole file seems to correct. That is a guess, so the reason advises no discard."""
    whole = transaction.db.execute(_FILE_OF_PART, (row,)).fetchone()
    cause: Cause = "seems-corrected"
    if whole is not None:
        *_, source = whole
        if not is_same_name(file_name(unpack_values(source)), file.name):
            cause = "resembled"
    change_held(transaction, row, "unmatched", describe_correction(file.name), cause=cause)
    supersede_refused(transaction, row, f"corrected by the file {file.name!r}")


def describe_correction(name: str) -> str:
    """Returns the reason for parking a bad row that the later file of this name seems to correct."""
    return f"the later file {name!r} seems to correct it. Compare the two files"


def is_same_name(earlier: str, later: str) -> bool:
    """Whether two files have one name. Senders on Windows do not keep the capitals."""
    return earlier.casefold() == later.casefold()


def _forget(db: sqlite3.Connection, uid: str) -> None:
    db.execute(f"DELETE FROM ledger WHERE {_OF_FILE}", (_entry_name(uid),))


def _save(db: sqlite3.Connection, sender: str, file: FaultyFile, expires: float) -> None:
    first = next((item for part, item in enumerate(split_digests(file.digests), 1) if part not in file.bad), b"")
    first_bad = db.execute(f"{_BAD} LIMIT 1", (file.row,)).fetchall() if file.bad else ()
    returned = next((_returned_text(reason, trace) for _, _, reason, trace in first_bad), file.returned or None)
    name = stored_name(db, (_entry_name(sender), f"{first.hex()}/{file.uid}{_key_ending(file.name)}"))
    state = _CLEAN if sender == _CLEAN else "open" if file.digests else _UNREAD
    if db.execute(_SAVE, (*name, returned, _entry_name(file.uid), state, expires)).rowcount:
        _update(db, file)


def add_refusal(transaction: Transaction, delivery: StoredDelivery) -> None:
    """Adds the row that a target has refused to the bad rows of its file."""
    if delivery.made != "part" or is_request(delivery.nr):
        return
    try:
        rows = DeliveryRows.of(delivery.values)
        if rows is None or rows.layout is None:
            other = select_value(transaction.db, _IS_SHARED, (delivery.message, delivery.row))
            add_late_fault(transaction, delivery.message, is_shared=bool(other or (rows and rows.others)), returns=True)
    except sqlite3.Error:
        raise  # the transaction may have ended
    except Exception as error:  # the outcome must be saved, or the row would be sent again and again
        log.error(
            "%s is not remembered as a bad row, so its corrected file may repeat rows", delivery.uid, exc_info=error
        )


def add_late_fault(transaction: Transaction, row: int, *, is_shared: bool = False, returns: bool = False) -> None:
    """Records a part that a step or a target has refused after the split as a bad row of its file.

    The part gets a ledger entry of its own, because rewriting a large file for each refused row would take quadratic
    time. With `returns` the source returns it at its first refusal, unless it has other recipients.
    """
    db = transaction.db
    if (whole := db.execute(_FILE_OF_PART, (row,)).fetchone()) is None:
        return
    part, whole_row, uid, route, packed = whole
    source = unpack_values(packed)
    entry = _entry_name(uid)
    if not file_name(source):
        return
    name = stored_name(db, (entry, f"{_LATE}/{part}"))
    sender = sender_of(route, source)
    found = db.execute(_FIRST_PIECE, (entry, name[0])).fetchone()
    state, expires = found or (_UNREAD, transaction.now + UNREAD_LIFETIME_S)
    returned = _returned_text(*db.execute(_REASON_AND_TRACE, (row,)).fetchone())
    if found is None:
        _save(db, sender, FaultyFile(uid, whole_row, file_name(source), b"", {}, False, returned=returned), expires)
    added = db.execute(_ADD_PIECE, (*name, entry, pack((_SHARED if is_shared else _LATE, part, row)), expires + 1))
    if added.rowcount and returns and not is_shared:
        unreturned_rows.add(transaction, receiving_source(source, route), uid, row)
    file = read_file(db, uid) if state == _CLEAN else None
    if file is not None:
        _forget(db, uid)
        _save(db, sender, msgspec.structs.replace(file, returned=returned), expires)


def find_unread(db: sqlite3.Connection, sender: str) -> list[str]:
    """The uids of the faulty files that have no digests yet."""
    return [entry.removeprefix(_entry_name("")) for (entry,) in db.execute(_UNREAD_FILES, (_scopes(db, sender),))]


def save_digests(transaction: Transaction, sender: str, uid: str, rows: SplitFile) -> None:
    """Saves the row digests of a faulty file that had none, because its first fault came after its split. If `rows` has
    none either, the file is forgotten.
    """
    db = transaction.db
    file = read_file(db, uid)
    if file is None or file.digests:
        return
    _forget(db, uid)
    if rows.digests:
        file = msgspec.structs.replace(file, digests=rows.digests, likenesses=rows.likenesses, cells=rows.cells)
        _save(db, sender, file, transaction.now + rows.lifetime_s)


def _key_ending(name: str) -> str:
    return f"/{name.casefold().encode(errors='replace').hex()}"


def _update(db: sqlite3.Connection, file: FaultyFile) -> None:
    """Rewrites the stored record of a faulty file, in pieces of PIECE_BYTES. The further pieces expire after the first,
    so that a file is found whole or not at all.
    """
    entry = _entry_name(file.uid)
    long_fields = {}
    if len(file.digests) > PIECE_BYTES:  # packing would copy them
        long_fields = {"digests": file.digests, "likenesses": file.likenesses}
        file = msgspec.structs.replace(file, digests=b"", likenesses=b"")
    packed = pack(file)
    db.execute(f"DELETE FROM ledger WHERE {_OF_FILE} AND state = 'piece'", (entry,))
    db.execute(_REWRITE, (packed[:PIECE_BYTES], entry))
    expires = select_value(db, f"SELECT max(expires) + 1 FROM ledger WHERE {_OF_FILE}", (entry,))
    for field, value in {_PACKED: packed, **long_fields}.items():
        for at in range(PIECE_BYTES if field == _PACKED else 0, len(value), PIECE_BYTES):
            name = stored_name(db, (entry, f"{field}/{at:010}"))
            db.execute(_ADD_PIECE, (*name, entry, pack((field, at, value[at : at + PIECE_BYTES])), expires))


def _join_pieces(db: sqlite3.Connection, uid: str) -> FaultyFile | None:
    """Assembles the record of a faulty file from its pieces in the ledger, or returns None. Each further piece names
    its place, because sealed keys have no order.
    """
    fields = defaultdict[str, BytesIO](BytesIO)
    has_first = False
    late: dict[str, dict[int, int]] = {_LATE: {}, _SHARED: {}}
    for is_further, stored in db.execute(_READ, (_entry_name(uid),)):
        field, at, piece = msgspec.msgpack.decode(stored) if is_further else (_PACKED, 0, stored)
        has_first = has_first or not is_further
        if field in late:
            late[field][at] = piece
            continue
        fields[field].seek(at)
        fields[field].write(piece)
    if not has_first:
        return None
    file = msgspec.msgpack.decode(fields.pop(_PACKED).getvalue(), type=FaultyFile)
    file = msgspec.structs.replace(file, **{field: value.getvalue() for field, value in fields.items()})
    bad = file.bad | dict(sorted((late[_LATE] | late[_SHARED]).items()))
    shared = file.shared.union(late[_SHARED].values())
    return msgspec.structs.replace(file, bad=bad, late=file.late + len(bad) - len(file.bad), shared=shared)


def is_settled(db: sqlite3.Connection, uid: str) -> bool:
    """Whether a faulty file no longer awaits a corrected copy: its only faults were rows refused after its split, and
    none of them waits any more.

    The next file is a new list then, however alike. A row that has made writes waits for the correction that inherits
    them.
    """
    file = _join_pieces(db, uid)
    if file is None or file.is_cut_off or file.late < len(file.bad):
        return False
    rows = [row for row in file.bad.values() if row not in file.handled]
    if db.execute(_WAITING, (msgspec.json.encode(rows).decode(),)).fetchone():
        return False
    return not any(has_written(db, row) or has_pruned_writes(db, row) for row in rows)


def has_bad_parts(db: sqlite3.Connection, row: int) -> bool:
    """Whether a part of this message is quarantined."""
    return db.execute(f"{_BAD} LIMIT 1", (row,)).fetchone() is not None


def is_in_returned_order(db: sqlite3.Connection, rows: Iterable[int], head: bytes, *, is_whole: bool) -> bool:
    """Whether the lines and reasons of these bad rows are in this order in the head of a returned file. Only the last
    ones may be missing, and only if the head is not the whole file."""
    query = _REASON_AND_TRACE
    letters = _letters(head)
    places = [letters.find(_returned_text(*found)) for row in rows for found in db.execute(query, (row,)).fetchall()]
    seen = places if is_whole else places[: sum(at >= 0 for at in places)]
    return all(a < b for a, b in pairwise([-1, *seen]))


def _file_of(db: sqlite3.Connection, rows: Sequence[int]) -> FaultyFile | None:
    """The faulty file that has these bad rows."""
    query = "SELECT p.uid FROM message m JOIN message p ON p.id = m.parent WHERE m.id = ?"
    found = select_value(db, query, (rows[0],)) if rows else None
    return None if found is None else read_file(db, found)


def _save_handled(db: sqlite3.Connection, rows: Sequence[int]) -> None:
    """Marks these bad rows as corrected by a later file, in the record of their faulty file, so that this is still
    known when they are discarded.
    """
    while (file := _file_of(db, rows)) is not None:
        _update(db, msgspec.structs.replace(file, handled=file.handled.union(rows)))
        rows = [file.earlier[row] for row in rows if row in file.earlier]


def has_files(db: sqlite3.Connection, sender: str) -> bool:
    """Whether any faulty file of this sender is remembered."""
    query = "SELECT 1 FROM ledger WHERE scope IN (SELECT value FROM json_each(?)) LIMIT 1"
    return db.execute(query, (_scopes(db, sender),)).fetchone() is not None


def _scopes(db: sqlite3.Connection, sender: str) -> str:
    return msgspec.json.encode(scope_forms(db, _entry_name(sender))).decode()


def find_by_rows(db: sqlite3.Connection, sender: str, digests: bytes, now: float) -> list[str]:
    """The uids of the newest faulty files whose first good row is one of these."""
    query = _SEALED_BY_ROW if cipher_of(db).is_on else _BY_ROW
    return _find(db, query, msgspec.json.encode({item.hex() for item in split_digests(digests)}).decode(), sender, now)


def find_by_name(db: sqlite3.Connection, sender: str, name: str, now: float) -> list[str]:
    """The uids of the newest faulty files. Files of this name come first."""
    return _find(db, _BY_NAME, _key_ending(name), sender, now)


def find_by_reason(db: sqlite3.Connection, sender: str, head: bytes, now: float) -> list[str]:
    """Returns the uids of the newest faulty files that a returned file may correct: the line and reason of their first
    bad row are in its `head`.
    """
    letters = _letters(head)
    return _find(db, _BY_REASON, letters, sender, now) if b"reason" in letters else []


def _find(db: sqlite3.Connection, query: str, wanted: str | bytes, sender: str, now: float) -> list[str]:
    found = db.execute(query, (wanted, _scopes(db, sender), now, MAX_COMPARED_FILES))
    return [entry.removeprefix(_entry_name("")) for (entry,) in found]


def read_file(db: sqlite3.Connection, uid: str) -> FaultyFile | None:
    """The faulty file with this uid; None when it is not remembered."""
    file = _join_pieces(db, uid)
    if file is None:
        return None
    rows = msgspec.json.encode([*file.bad.values(), *([file.row] if file.is_cut_off else [])]).decode()
    handled = file.handled.union(row for (row,) in db.execute(_HANDLED, (rows,)))
    is_decided = file.is_decided or db.execute(_HAS_RELEASED, (file.resembled_by,)).fetchone() is not None
    unsent = [(part, row) for part, row in file.bad.items() if row not in handled]
    places = [name_part(part, select_value(db, _TRACE, (row,))) for part, row in unsent[:MAX_NAMED_ROWS]]
    places += ["and more"] * (len(unsent) > MAX_NAMED_ROWS)
    return msgspec.structs.replace(file, handled=handled, is_decided=is_decided, places=places)
