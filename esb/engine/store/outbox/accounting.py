"""The accounting of messages and deliveries. Each entry is written in the transaction of the change that it counts, so
that every accepted message can be traced to its end."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable, Mapping

from msgspec import Struct

from esb.engine.store.sqlite.bulk_insert import BulkInsert

ORIGIN_ENTRIES = {
    "source": "accepted",
    "part": "made part",
    "gathered": "made gathered",
    "replay": "made replay",
    "route": "made route",
    "call": "made call",
    "tap": "made tap",
    "event": "made event",
}
"""The accounting entry for each way that a message can come in. A message made of others and one that was absorbed by
others have separate entries."""
CLOSED_STATES = ("done", "quarantined", "unmatched", "dropped", "dead", "expired", "split", "gathered", "superseded")
PLANNED_ENTRIES = ("planned", "adopted")
ENDED_STATES = ("delivered", "dead", "expired", "dropped", "superseded", "adopted away")
WAITING_STATES = ("due", "parked", "forwarded")
PRUNED_PREFIX = "pruned "
HOUR_S = 3600.0

_WRITE = BulkInsert("account (book, name, hour, entry, n)", "ON CONFLICT DO UPDATE SET n = n + excluded.n")
_WAIT = BulkInsert(
    "waiting (target, rows, bytes)",
    "ON CONFLICT DO UPDATE SET rows = rows + excluded.rows, bytes = bytes + excluded.bytes",
)

PROBE_CALLER = "esb-probe "
"""Prefix of the caller of every probe message, and of all messages made of it."""
PROBED_MESSAGES, PROBED_DELIVERIES = "probed messages", "probed deliveries"
"""Books that count pruned probe messages and their deliveries."""
IS_PROBE = "caller >= 'esb-probe ' AND caller < 'esb-probe!'"
"""The condition of the index on probe messages, word for word: SQLite uses the index only then."""

Entry = tuple[str, str, int, str]


def hour_of(created: float) -> int:
    """The hour of an entry: that in which the counted message was created."""
    return int(created) // 3600


class AccountingEntries(Struct, eq=False):
    """The accounting entries and backlog changes of one transaction, summed up before they are written."""

    sums: dict[Entry, int] = {}
    waiting: dict[str, list[int]] = {}

    def add_message(self, route: str, created: float, entry: str, n: int = 1) -> None:
        self.add(("messages", route, hour_of(created), entry), n)

    def add_delivery(self, target: str, created: float, entry: str, n: int = 1) -> None:
        self.add(("deliveries", target, hour_of(created), entry), n)

    def add(self, key: Entry, n: int = 1) -> None:
        """Adds to an entry of any book."""
        self.sums[key] = self.sums.get(key, 0) + n

    def change_state(self, target: str, created: float, size: int, before: str, after: str) -> None:
        """Counts a delivery's change from one state to another; a change back writes the reverse."""
        if before in WAITING_STATES:
            if after not in WAITING_STATES:
                self.add_waiting(target, -1, -size)
                self.add_delivery(target, created, after)
            return
        self.add_delivery(target, created, before, -1)
        if after in WAITING_STATES:
            self.add_waiting(target, 1, size)
        else:
            self.add_delivery(target, created, after)

    def add_waiting(self, target: str, rows: int, size: int) -> None:
        """Adds to the number and bytes of deliveries that wait for this target; negative numbers subtract."""
        counts = self.waiting.get(target)
        if counts is None:
            self.waiting[target] = [rows, size]
        else:
            counts[0] += rows
            counts[1] += size

    def write(self, db: sqlite3.Connection) -> None:
        """Writes the sums into the transaction; the backlog changes stay here for the counts in memory."""
        _WRITE.insert(db, [(*key, n) for key, n in self.sums.items() if n])
        _WAIT.insert(db, [(target, *counts) for target, counts in self.waiting.items() if any(counts)])


def add_pruned_probe(entries: AccountingEntries, book: str, name: str, hour: int, state: str, n: int = 1) -> None:
    """Counts a pruned probe message, so that the figures go on leaving it out."""
    entries.add((book, name, hour, state), n)


class AccountSums(Struct, frozen=True):
    """The sums of one route or target: the counts of received, ended and open items."""

    book: str
    name: str
    entries: Mapping[str, int]
    came: int
    closed: int
    left: int

    @property
    def balanced(self) -> bool:
        return self.came == self.closed + self.left


class AccountingCheck(Struct, frozen=True):
    """The accounting compared with a recount. `differences` names every entry whose recount (plus the pruned rows) is
    not its sum."""

    sums: tuple[AccountSums, ...]
    differences: tuple[str, ...]

    @property
    def balanced(self) -> bool:
        return not self.differences and all(item.balanced for item in self.sums)


def check_accounting(db: sqlite3.Connection, since: float | None = None) -> AccountingCheck:
    """Compares the sums with a recount: of all rows, or of the rows created on that day and later (old entries are kept
    by day). Call it inside one read transaction."""
    hour = -1 if since is None else hour_of(since) // 24 * 24
    written, pruned = _read_sums(db, hour)
    counted = count_rows(db, 0.0 if since is None else hour * 3600.0)
    received = {key: counted.pop(key) for key in list(counted) if key[2] == ""}
    differences = [*_compare_received(written, pruned, received), *_compare_states(written, pruned, counted)]
    left = {key: n for key, n in counted.items() if key[2] in ("open", *WAITING_STATES)}
    return AccountingCheck(tuple(_build_sums(written, left)), tuple(differences))


def check_accounting_now(db: sqlite3.Connection, since: float | None = None) -> AccountingCheck:
    """Checks the accounting in a read transaction of its own."""
    db.execute("BEGIN")
    try:
        return check_accounting(db, since)
    finally:
        db.execute("ROLLBACK")


def totals_balance(db: sqlite3.Connection) -> bool:
    """Whether each target's planned deliveries equal its ended plus its waiting ones, by the running totals. No row is
    counted, so that the cost does not grow with the store."""
    query = f"""SELECT 1 FROM (SELECT name, iif(entry IN {PLANNED_ENTRIES}, n, -n) AS n FROM account_total
    WHERE book = 'deliveries' AND entry IN {(*PLANNED_ENTRIES, *ENDED_STATES)}
    UNION ALL SELECT target, -rows FROM waiting) GROUP BY name HAVING sum(n) <> 0"""
    return not db.execute(query).fetchall()


Counts = Counter[tuple[str, str, str]]


def _read_sums(db: sqlite3.Connection, hour: int) -> tuple[Counts, Counts]:
    written: Counts = Counter()
    pruned: Counts = Counter()
    rows = db.execute(
        "SELECT book, name, entry, sum(n) FROM account"
        " WHERE hour >= ? AND book IN ('messages', 'deliveries') GROUP BY 1, 2, 3",
        (hour,),
    )
    for book, name, entry, n in rows:
        if entry.startswith(PRUNED_PREFIX):
            pruned[(book, name, entry.removeprefix(PRUNED_PREFIX))] += n
        else:
            written[(book, name, entry)] += n
    return written, pruned


def count_rows(db: sqlite3.Connection, since: float = 0.0) -> Counts:
    """Counts the rows by state, and under "" all of them."""
    counted: Counts = Counter()
    messages = "SELECT route, state, count(*) FROM message WHERE accepted_at >= ? GROUP BY 1, 2"
    deliveries = "SELECT target, state, count(*) FROM delivery GROUP BY 1, 2"
    if since:
        deliveries = """SELECT d.target, d.state, count(*) FROM delivery d JOIN message m ON m.id = d.message
        WHERE m.accepted_at >= ? GROUP BY 1, 2"""
    for book, query, given in (("messages", messages, (since,)), ("deliveries", deliveries, (since,) if since else ())):
        for name, state, n in db.execute(query, given):
            counted[(book, name, state)] += n
            counted[(book, name, "")] += n
    return counted


def _compare_received(written: Counts, pruned: Counts, received: Mapping[tuple[str, str, str], int]) -> Iterable[str]:
    """Compares the received counts with all rows, pruned ones included."""
    names = {(book, name) for book, name, _ in (*written, *received)}
    for book, name in sorted(names):
        entries = tuple(ORIGIN_ENTRIES.values()) if book == "messages" else PLANNED_ENTRIES
        expected = sum(written[(book, name, entry)] for entry in entries)
        removed = sum(n for key, n in pruned.items() if key[:2] == (book, name))
        counted = received.get((book, name, ""), 0)
        if expected != counted + removed:
            yield f"{book} of {name}: {expected} recorded, {counted} found, {removed} pruned"


def _compare_states(written: Counts, pruned: Counts, counted: Counts) -> Iterable[str]:
    """Compares each end state with the rows that ended so."""
    for book, closed in (("messages", CLOSED_STATES), ("deliveries", ENDED_STATES)):
        keys = {key for key in (*written, *pruned, *counted) if key[0] == book and key[2] in closed}
        for key in sorted(keys):
            if written[key] != counted[key] + pruned[key]:
                yield (
                    f"{book} of {key[1]}: {written[key]} recorded as {key[2]}, {counted[key]} found, "
                    f"{pruned[key]} pruned"
                )


def _build_sums(written: Counts, left: Mapping[tuple[str, str, str], int]) -> Iterable[AccountSums]:
    named: dict[tuple[str, str], dict[str, int]] = {}
    for (book, name, entry), n in (*written.items(), *left.items()):
        if n:
            named.setdefault((book, name), {})[entry] = n
    for (book, name), entries in sorted(named.items()):
        received: Iterable[str] = ORIGIN_ENTRIES.values() if book == "messages" else PLANNED_ENTRIES
        closed = CLOSED_STATES if book == "messages" else ENDED_STATES
        rest = ("open",) if book == "messages" else WAITING_STATES
        counts = (sum(entries.get(key, 0) for key in keys) for keys in (received, closed, rest))
        yield AccountSums(book, name, entries, *counts)
