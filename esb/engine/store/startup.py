"""The start of a store, before it is used: checks the file, counts the work that was in progress, and detects a jump of
the clock."""

import asyncio
import logging
import sqlite3
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from importlib.metadata import version
from pathlib import Path

from msgspec import Struct

from esb.clock import Clock, SystemClock
from esb.engine.store import crash_history, earlier_messages, restored_copy
from esb.engine.store.crash_history import Suspect
from esb.engine.store.encryption import resealing
from esb.engine.store.encryption.key_records import StoreKeys, read_keys
from esb.engine.store.outbox import engine_queries, transitions
from esb.engine.store.outbox.rows import RowNumbers
from esb.engine.store.outbox.transaction import RunTransaction, Transaction
from esb.engine.store.parts import dividing, older_parts
from esb.engine.store.sqlite import open_checks
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.inflight_journal import (
    MAX_CRASHES,
    NO_ROUTE,
    InflightJournal,
    decode_row,
    encode_key,
    is_deadly,
    mark_route,
)
from esb.errors import StoreCorrupt, describe
from esb.groups import group_pairs

log = logging.getLogger("esb.store")

CRASH_MEMORY_S = frozendict({"claim": 7 * 86400.0, "body": 3600.0, "member": 90 * 86400.0, "active": 7 * 86400.0})
"""Seconds for which a crash counts against the item that was in progress."""
MIN_CLOCK_JUMP_S = 3600.0
"""Seconds by which the clock must differ to count as a jump."""
TOLERATED_STEP_BACK_S = 10.0
"""Seconds by which a clock may go back without consequence."""
MAX_DOWNTIME_S = 30 * 86400.0
"""A longer downtime is more likely a wrong clock, when the machine cannot measure it because it was restarted."""

_VERSION = version("esb")
_BOOT_ID_FILE = Path("/proc/sys/kernel/random/boot_id")
_POISONED = "poison: the process died {n} times during the delivery"
_COUNT_CRASH = """UPDATE delivery SET crashes = crashes + 1, maybe_sent = 1, note = '' WHERE id = ? AND state = 'due'
RETURNING id, crashes, batch, target"""
_WITH_BATCH = """SELECT ? UNION SELECT id FROM delivery WHERE batch = ? AND batch <> ''
AND state IN ('due', 'forwarded', 'parked', 'dead') AND target = ?"""
_OF_DELIVERY = """SELECT d.target, m.route, d.state = 'parked' FROM delivery d JOIN message m ON m.id = d.message
WHERE d.id = ? AND d.state IN ('due', 'parked')"""


class StartReport(Struct, frozen=True, kw_only=True):
    """What opening the store has found: how the last run ended, crashes, a jump of the clock, and waiting
    deliveries.
    """

    clean: bool
    """Whether the last run ended cleanly."""
    check_later: bool
    clock_jump: float
    """Seconds that the wall clock jumped while the store was closed."""
    poisoned: int
    node: str
    generation: int
    unsure_until: float
    """Attempts before this time may have left no record: the store was restored, or the machine went down."""
    crashes: Mapping[tuple[str, str], int]
    waiting: Mapping[str, tuple[int, int]]
    keys: StoreKeys


def begin_run(
    db: sqlite3.Connection, folder: Path, journal: InflightJournal, clock: Clock, numbers: RowNumbers
) -> StartReport:
    """Prepares the store for a new run: checks the file, counts a crash for the work that was in progress, and reports
    the findings.

    From now on the end of the run counts as unclean until it is recorded as clean. Raises StoreCorrupt. The file is
    then kept, and nothing is accepted.
    """
    file = folder / open_checks.DATABASE_NAME
    clean = db.execute("SELECT clean FROM node").fetchone()[0]
    small = file.stat().st_size <= open_checks.MAX_CHECK_BYTES
    if not clean:
        log.warning("esb was not shut down properly%s", "; checking the database" if small else "")
        finding = open_checks.check_integrity(db) if small else ""
        if finding:
            raise StoreCorrupt(f"{file} is damaged: {finding}. esb has not changed it")
    if lost := open_checks.find_lost_rows(db, journal.committed):
        raise StoreCorrupt(
            f"{file} is older than what was committed ({lost}): its -wal file is missing, or an older copy was put in"
            f" its place. Put the newer file back. To continue without the lost data, remove {folder / 'inflight'}",
            code="S531",
        )
    jump = _clock_jump(db, clock)
    db.execute("BEGIN IMMEDIATE")
    resealing.begin(db)
    transaction = Transaction(db, numbers, clock.now())
    poisoned = _count_crashes(transaction, journal)
    _divide_older_parts(transaction)
    earlier_messages.save_last_earlier(db)
    _shift_due_times(transaction)
    if not clean and db.execute("SELECT boot FROM node").fetchone()[0] not in (None, _boot_id()):
        count_crashes(transaction, (), [("machine", "")])  # the journal of the work in progress is not synced
        restored_copy.forget_questions(transaction)
        crash_history.save_end(transaction, suspects=(), routes=())
    elif not clean:
        _save_end(transaction, journal)
    restored_copy.start_copy(transaction, folder)
    save_clock(transaction)
    db.execute("UPDATE node SET clean = 0, written_by = ?", (_VERSION,))
    transaction.entries.write(db)
    db.execute("COMMIT")
    if transaction.removed_files:
        BodyFiles(folder / "bodies", durable=True).remove(transaction.removed_files)
    restored_copy.save_file_numbers(folder)
    node, generation = db.execute("SELECT id, generation FROM node").fetchone()
    restored = min(generation + 1, transaction.now)  # the generation of a copy is the second of its first start
    went_down = db.execute("SELECT coalesce(max(at), 0) FROM crash WHERE kind = 'machine'").fetchone()[0]
    return StartReport(
        clean=bool(clean),
        check_later=not clean and not small,
        clock_jump=jump,
        poisoned=poisoned,
        node=node,
        generation=generation,
        unsure_until=max(went_down, restored),
        crashes=_read_crashes(db, clock.now()),
        waiting=engine_queries.waiting_by_target(db),
        keys=read_keys(db),
    )


def _divide_older_parts(transaction: Transaction) -> None:
    """Gives each waiting or held row in a part of a release up to 1.0 a message of its own."""
    for message in older_parts.take_over(transaction):
        try:
            dividing.divide(transaction, message)
        except dividing.UNDIVIDABLE as error:
            log.warning("a part of many rows stays one message, because it cannot be read: %s", describe(error))


def _count_crashes(transaction: Transaction, journal: InflightJournal) -> int:
    deliveries = [decode_row(mark) for kind, mark in journal.left_over if kind == "delivery"]
    others = {(kind, mark.hex()) for kind, mark in journal.left_over if kind != "delivery"}
    parked = count_crashes(transaction, deliveries, others)
    if parked:
        log.error("%d deliveries are parked: the process died several times while they were sent", parked)
    return parked


def _save_end(transaction: Transaction, journal: InflightJournal) -> None:
    """Saves an unclean end with its suspects. A fault is blamed on a step rather than on a delivery, which mostly
    waits.
    """
    in_steps = _list_suspect_routes(transaction, journal)
    has_other_fault = journal.has_fault and not in_steps
    rows = [decode_row(mark) for kind, mark in journal.left_over if kind == "delivery"]
    deliveries = [(row, *found) for row in rows for found in transaction.db.execute(_OF_DELIVERY, (row,))]
    by_target = group_pairs((target, (row, is_parked)) for row, target, _, is_parked in deliveries)
    is_proven = has_other_fault and len(by_target) == 1
    targets = [
        Suspect(scope="target", name=name, blamed=frozenset(str(row) for row, parked in sent if parked or is_proven))
        for name, sent in by_target.items()
    ]
    routes = {int(one.name) for one in in_steps if one.blamed or journal.has_fault}
    if has_other_fault:
        routes = {mark_route(str(route)) for _, _, route, _ in deliveries} or {NO_ROUTE}
    crash_history.save_end(transaction, suspects=[*in_steps, *targets], routes=routes)


def _list_suspect_routes(transaction: Transaction, journal: InflightJournal) -> list[Suspect]:
    """Returns the routes that had a message in a step. Call it after the crash has been counted."""
    counts = _read_crashes(transaction.db, transaction.now)
    by_route = group_pairs((step.route, (item, step)) for item, step in journal.left_in_steps.items())
    is_proven = journal.has_fault and len(by_route) == 1
    least = 1 if len(journal.left_in_steps) == 1 else MAX_CRASHES  # a bus with several messages in steps is busy
    suspects = []
    for route, items in by_route.items():
        repeated = [key for (kind, key), step in items if counts[kind, key.hex()] >= max(step.blamed_from, least)]
        blamed = [key for (_, key), _ in items] if is_proven else repeated
        is_receiving = any(step.is_receiving for _, step in items)
        suspects.append(
            Suspect(scope="route", name=route, blamed=frozenset(map(bytes.hex, blamed)), is_receiving=is_receiving)
        )
    return suspects


def _clock_jump(db: sqlite3.Connection, clock: Clock) -> float:
    """Seconds that the wall clock moved more than time went by; 0 when it did not, or when that is unknown."""
    seen, boot, up = db.execute("SELECT seen, boot, up FROM node").fetchone()
    if seen is None:
        return 0.0
    elapsed: float = clock.now() - seen
    if isinstance(clock, SystemClock) and boot is not None and boot == _boot_id():
        jump = elapsed - (_uptime_s() - up)
        return jump if abs(jump) > MIN_CLOCK_JUMP_S else 0.0
    return elapsed if elapsed < -MIN_CLOCK_JUMP_S or elapsed > MAX_DOWNTIME_S else 0.0


def _shift_due_times(transaction: Transaction) -> None:
    """Moves due times when the clock was set back, so that nothing waits longer than planned."""
    seen = transaction.db.execute("SELECT seen FROM node").fetchone()[0]
    back = 0.0 if seen is None else seen - transaction.now
    if back > TOLERATED_STEP_BACK_S:
        log.warning("the clock was set back by %.0f s: waiting times are adjusted", back)
        transaction.db.execute(
            "UPDATE delivery SET due = max(due - ?, ?) WHERE state = 'due' AND due > ?",
            (back, transaction.now, transaction.now),
        )
        transaction.db.execute(
            "UPDATE state SET due = max(due - ?, ?) WHERE due > ?", (back, transaction.now, transaction.now)
        )


def _boot_id() -> str | None:
    return _BOOT_ID_FILE.read_text().strip() if _BOOT_ID_FILE.exists() else None


def _uptime_s() -> float:
    """Seconds since the machine was started, sleep included: no wall clock changes it."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def save_clock(transaction: Transaction) -> None:
    """Saves the time, and the machine's own uptime with it."""
    transaction.db.execute("UPDATE node SET seen = ?, boot = ?, up = ?", (transaction.now, _boot_id(), _uptime_s()))


def mark_clean_end(transaction: Transaction) -> None:
    """Records the clean end; the last transaction of a run."""
    save_clock(transaction)
    transaction.db.execute("UPDATE node SET clean = 1")


def count_crashes(transaction: Transaction, deliveries: Sequence[int], others: Collection[tuple[str, str]]) -> int:
    """Counts a crash for everything that was in progress when the process died; returns how many deliveries are parked
    for it now. A batch is parked whole, also when its members have different counts: the rest would get another id."""
    counted = [row for number in deliveries for row in transaction.db.execute(_COUNT_CRASH, (number,)).fetchall()]
    parked = 0
    for number, crashes, batch, target in counted:
        if is_deadly(crashes, ("active", encode_key(number).hex()) in others):
            rows = [row for (row,) in transaction.db.execute(_WITH_BATCH, (number, batch, target))]
            parked += transitions.park_deliveries(transaction, rows, _POISONED.format(n=crashes), "poison")
    transaction.db.executemany(
        "INSERT INTO crash (kind, key, n, at) VALUES (?, ?, 1, ?)"
        " ON CONFLICT (kind, key) DO UPDATE SET n = n + 1, at = excluded.at",
        [(kind, key, transaction.now) for kind, key in others],
    )
    return parked


def _read_crashes(db: sqlite3.Connection, now: float) -> dict[tuple[str, str], int]:
    """The recent crashes, by the kind and the key of the item that was in progress."""
    return {
        (kind, key): n
        for kind, seconds in CRASH_MEMORY_S.items()
        for key, n in db.execute("SELECT key, n FROM crash WHERE kind = ? AND at >= ?", (kind, now - seconds))
    }


class Crashes:
    """The counts of recent crashes, by the item that was in progress, as they were found when the store was opened."""

    def __init__(self, start: StartReport, clock: Clock, write: RunTransaction) -> None:
        self._counts = dict(start.crashes)
        self._was_clean = start.clean
        self._clock = clock
        self._opened_at = clock.now()
        self._write = write

    def count(self, kind: str, key: str | bytes) -> int:
        """How often the process has lately died while this source message id, body or group member was in progress."""
        if not self._counts or self._clock.now() - self._opened_at > CRASH_MEMORY_S[kind]:
            return 0
        return self._counts.get((kind, encode_key(key).hex()), 0)

    def note_refusal(self, route: str) -> None:
        """Queues the notice that a message of this route was refused because of its crashes."""
        saving = self._write(partial(crash_history.save_refusal, route=mark_route(route)))
        asyncio.ensure_future(saving).add_done_callback(_log_unsaved_refusal)

    def is_before_crash(self, at: float) -> bool:
        """Whether the last run crashed, and the time `at` is before the start of this run."""
        return not self._was_clean and at <= self._opened_at

    async def forget(self, work_id: str) -> None:
        """Clears the crash count of a message in planning. After its release the count begins anew."""
        item = ("claim", encode_key(work_id).hex())

        def delete(transaction: Transaction) -> None:
            transaction.db.execute("DELETE FROM crash WHERE kind = ? AND key = ?", item)

        if self._counts.pop(item, None) is not None:
            await self._write(delete)


def _log_unsaved_refusal(saving: asyncio.Future[None]) -> None:
    if not saving.cancelled() and saving.exception() is not None:
        log.error("the notice of a refused message could not be saved: %s", saving.exception())
