"""Recognises the messages without an id that a broker returns (R2).

Each such message leaves a mark in the ledger, under `SOURCE;rROW:`. These keys count up, so they cost an ordinary
message little. They are read only for a returned message, which is then one of three things:

- the same as a stored one that esb could not acknowledge, and gets its id;
- equal to another stored one, and is held;
- new, because each equal message has returned already in this session, or there is none.

The broker's flag says only that it has tried before. The equal message in the store may as well be an earlier twin,
whose acknowledgement has arrived. Nothing tells these two apart, and taking a twin for a repeat would lose it.
"""

import struct
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from esb.engine.store.encryption.key_names import SOURCE_ID_SCOPE
from esb.engine.store.outbox.idempotency.ledger import ENTRY, FIND_ENTRY, SAVE_ENTRIES, KeyRow
from esb.engine.store.outbox.idempotency.pending_edits import ID_CELL, UID_CELL, end_message
from esb.engine.store.outbox.idempotency.source_ids import SOURCE_ID_LIFETIME_S
from esb.engine.store.outbox.rows import PendingWrite
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Stored
from esb.plugin.sightings import DIGEST_BYTES, Sighting

COMPARED_MESSAGES: Final = 10_000
"""A returned message is compared with so many of the newest messages of its source."""

_PACKED_MARK: Final = struct.Struct(">16sQQ")
_NEWEST_MARKS: Final = f"""SELECT key, sha256 FROM ledger
WHERE scope = '{SOURCE_ID_SCOPE}' AND key > ? AND key < ? ORDER BY key DESC LIMIT {COMPARED_MESSAGES}"""
_RENEW_MARK: Final = f"UPDATE ledger SET sha256 = ?, expires = ? WHERE scope = '{SOURCE_ID_SCOPE}' AND key = ?"

_CURE: Final = "esb can tell if the sender gives each message an ID, or if the route has once"
_EQUALS_STORED: Final = (
    "the broker has returned it, and it equals message {uid}. "
    "If the sender never publishes equal messages, discard them all"
)
_IN_OTHER_STORE: Final = (
    "the broker has returned it, and another node or worker may have stored it. "
    "It may also be new, so look for it at the target before you discard it"
)


class _Mark(NamedTuple):
    """The entry in the ledger that records the last arrival of a stored message."""

    content: bytes
    session: int
    token: int
    key: str


class _Arrival(NamedTuple):
    """A message without an id that is about to be stored."""

    pending_write: PendingWrite
    sighting: Sighting
    source: str
    content: bytes


class _Match(NamedTuple):
    """A returned message, and the equal stored one that it may repeat."""

    arrival: _Arrival
    mark: _Mark


class Returns(Struct):
    """The findings about the returned messages of a batch."""

    same: set[PendingWrite] = set()
    """The messages that are stored already. They have their outcome."""
    doubts: dict[PendingWrite, str] = {}
    """The messages to hold, each with its finding."""


def compare(transaction: Transaction, pending_writes: Sequence[PendingWrite]) -> Returns:
    """Compares the returned and the resubmitted messages of a batch with the newest messages of their sources."""
    by_source: defaultdict[str, list[_Arrival]] = defaultdict(list)
    for arrival in _list_arrivals(pending_writes):
        if arrival.sighting.has_returned or arrival.sighting.is_retry:
            by_source[arrival.source].append(arrival)
    returns = Returns()
    for source, arrivals in by_source.items():
        _compare_with_marks(transaction, arrivals, _read_marks(transaction, source), returns)
    return returns


def register(transaction: Transaction, fresh: Sequence[PendingWrite], returns: Returns) -> None:
    """Saves the marks of the messages that are inserted, and holds those that may be duplicates."""
    expires = transaction.now + SOURCE_ID_LIFETIME_S
    rows: list[KeyRow] = []
    for pending_write, sighting, source, content in _list_arrivals(fresh):
        row = pending_write.messages[0][ID_CELL]
        uid = pending_write.messages[0][UID_CELL]
        mark = _PACKED_MARK.pack(content, sighting.session, sighting.token)
        # The colon tells the triggers of the ledger that the index of uids does not lead to this key.
        rows.append((SOURCE_ID_SCOPE, f"{source};r{row:012d}:", mark, uid, row, expires, "done"))
        if pending_write in returns.doubts:
            reason = f"possible duplicate: {returns.doubts[pending_write]}. {_CURE}"
            end_message(transaction, pending_write, position=0, state="quarantined", reason=reason, cause="returned")
            pending_write.outcome = Stored(uid=uid, is_own_message=True, state="quarantined", message=row)
    SAVE_ENTRIES.insert(transaction.db, rows)


def find_known_digests(transaction: Transaction, source: str, digests: set[bytes]) -> set[bytes]:
    """Returns those digests of sightings that the newest messages of a source have."""
    return digests & {mark.content[:DIGEST_BYTES] for mark in _read_marks(transaction, source)}


def _list_arrivals(pending_writes: Iterable[PendingWrite]) -> list[_Arrival]:
    """Lists the messages of a batch that a broker has given without an id: those with a `Sighting`.

    Where a message has an idempotency key, that key decides alone.
    """
    arrivals = []
    for pending_write in pending_writes:
        acceptance = pending_write.acceptance
        if acceptance is not None and acceptance.sighting is not None and acceptance.key is None:
            content = acceptance.sighting.digest + acceptance.payload[:8]
            arrivals.append(_Arrival(pending_write, acceptance.sighting, acceptance.source, content))
    return arrivals


def _read_marks(transaction: Transaction, source: str) -> list[_Mark]:
    """Returns the marks of a source's newest messages, the newest first."""
    marks = []
    for key, packed in transaction.db.execute(_NEWEST_MARKS, (f"{source};r", f"{source};s")):
        marks.append(_Mark._make((*_PACKED_MARK.unpack(packed), key)))
    return marks


def _compare_with_marks(
    transaction: Transaction, arrivals: Sequence[_Arrival], marks: Sequence[_Mark], returns: Returns
) -> None:
    """Decides about the arrivals of one source, and adds the findings to `returns`."""
    by_token = {(mark.content, mark.token): mark for mark in reversed(marks)}
    returned = []
    resubmitted = set()
    for arrival in arrivals:
        mark = by_token.get((arrival.content, arrival.sighting.token))
        if mark is not None:
            resubmitted.add(mark.key)
            _renew(transaction, mark, arrival.sighting)
            arrival.pending_write.outcome = _as_duplicate(transaction, mark)
            returns.same.add(arrival.pending_write)
        elif arrival.sighting.has_returned:
            returned.append(arrival)
            if arrival.sighting.may_be_elsewhere:
                returns.doubts[arrival.pending_write] = _IN_OTHER_STORE
    for arrival, mark in _find_matches(returned, marks, taken=resubmitted):
        _renew(transaction, mark, arrival.sighting)
        first = _as_duplicate(transaction, mark)
        returns.doubts[arrival.pending_write] = _EQUALS_STORED.format(uid=first.uid)


def _find_matches(returned: Sequence[_Arrival], marks: Sequence[_Mark], taken: set[str]) -> list[_Match]:
    """Pairs returned messages with equal stored ones, apart from those whose keys are `taken`.

    A stored message comes at most once in a session, so a second equal message of that session is another one.
    """
    by_content: defaultdict[bytes, list[_Mark]] = defaultdict(list)
    for mark in marks:
        by_content[mark.content].append(mark)
    candidates: dict[tuple[bytes, int], list[_Mark]] = {}
    matches = []
    for arrival in returned:
        sighting = arrival.sighting
        equal = by_content[arrival.content]
        name = (arrival.content, sighting.session)
        if name not in candidates:
            earlier = [mark for mark in reversed(equal) if mark.session != sighting.session]
            candidates[name] = [mark for mark in earlier if mark.key not in taken]
        if candidates[name]:
            matches.append(_Match(arrival, candidates[name].pop()))
    return matches


def _renew(transaction: Transaction, mark: _Mark, sighting: Sighting) -> None:
    """Records that the message of a mark has come again."""
    packed = _PACKED_MARK.pack(mark.content, sighting.session, sighting.token)
    transaction.db.execute(_RENEW_MARK, (packed, transaction.now + SOURCE_ID_LIFETIME_S, mark.key))


def _as_duplicate(transaction: Transaction, mark: _Mark) -> Stored:
    """Returns the outcome for a repeat of the message that has left this mark."""
    entry = ENTRY.read(transaction.db.execute(FIND_ENTRY, (SOURCE_ID_SCOPE, mark.key)).fetchone())
    return Stored(uid=entry.message, duplicate=True, state=entry.state, answer=entry.answer_body, message=entry.row)
