"""The accounting of messages and deliveries.

Each entry is written in the transaction of the change that it counts, so that every accepted message can be traced to
its end.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterable, Mapping

from msgspec import Struct

from esb.engine.store.parts.registry import count_rows_of
from esb.engine.store.sqlite.bulk_insert import BulkInsert

KIND_ENTRIES = frozendict(
    source="accepted",
    part="made part",
    gathered="made gathered",
    replay="made replay",
    route="made route",
    call="made call",
    tap="made tap",
    event="made event",
)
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
PROBED_MESSAGES = "probed messages"
"""The book that counts pruned probe messages."""
PROBED_DELIVERIES = "probed deliveries"
"""The book that counts their deliveries."""
EVIDENCE_BOOK = "evidence"
"""The book that repeats the entries of evidence, which is stored like a message, so that figures can leave it out."""
IS_PROBE = "caller >= 'esb-probe ' AND caller < 'esb-probe!'"
"""The condition of the index on probe messages, word for word: SQLite uses the index only then."""

Entry = tuple[str, str, int, str]
"""The key of a count: its book, the route or target, the hour, and the kind or state that is counted."""


def hour_of(created: float) -> int:
    """Returns the hour under which a message that was created at this time is counted."""
    return int(created) // 3600


class AccountingEntries(Struct, eq=False):
    """The accounting entries and backlog changes of one transaction, summed up before they are written."""

    sums: dict[Entry, int] = {}
    waiting: dict[str, list[int]] = {}
    """By target: the change in the number and in the bytes of its waiting deliveries."""

    def add_message(self, route: str, created: float, entry: str, n: int = 1) -> None:
        """Counts `n` messages of a route under a kind or an end state."""
        self.add(("messages", route, hour_of(created), entry), n)

    def add_delivery(self, target: str, created: float, entry: str, n: int = 1) -> None:
        """Counts `n` deliveries to a target. `created` is the time at which their messages were accepted."""
        self.add(("deliveries", target, hour_of(created), entry), n)

    def add(self, key: Entry, n: int = 1) -> None:
        """Adds `n` to the count with this key, which may belong to any book of the accounting."""
        self.sums[key] = self.sums.get(key, 0) + n

    def change_state(self, target: str, created: float, size: int, before: str, after: str, rows: int = 1) -> None:
        """Counts a delivery's change from one state to another; a change back writes the reverse. A part has many
        `rows`.
        """
        if before in WAITING_STATES:
            if after not in WAITING_STATES:
                self.add_waiting(target, rows=-rows, size=-size)
                self.add_delivery(target, created, after, rows)
            return
        self.add_delivery(target, created, before, n=-rows)
        if after in WAITING_STATES:
            self.add_waiting(target, rows=rows, size=size)
        else:
            self.add_delivery(target, created, after, rows)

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
    """The sums of the messages of one route, or of the deliveries to one target."""

    book: str
    name: str
    entries: Mapping[str, int]
    came: int
    """How many were accepted, made or planned."""
    closed: int
    """How many have ended."""
    left: int
    """How many are open or waiting."""

    @property
    def balanced(self) -> bool:
        return self.came == self.closed + self.left


class AccountingCheck(Struct, frozen=True):
    """The result of comparing the accounting with a recount of the rows: the sums, and the differences."""

    sums: tuple[AccountSums, ...]
    differences: tuple[str, ...]
    """A line for each entry whose recount, plus the pruned rows, is not its sum."""

    @property
    def balanced(self) -> bool:
        return not self.differences and all(account.balanced for account in self.sums)


def check_accounting(db: sqlite3.Connection, since: float | None = None) -> AccountingCheck:
    """Compares the sums with a recount: of all rows, or of the rows created on that day and later (old entries are kept
    by day).

    Call it inside one read transaction.
    """
    hour = -1 if since is None else hour_of(since) // 24 * 24
    written, pruned = _read_sums(db, hour)
    start = 0.0 if since is None else hour * HOUR_S
    counted = count_rows(db, start)
    received: Counts = Counter()
    by_state: Counts = Counter()
    unfinished: Counts = Counter()
    for key, count in counted.items():
        _, _, state = key
        if state:
            by_state[key] = count
        else:
            received[key] = count
        if state == "open" or state in WAITING_STATES:
            unfinished[key] = count
    differences = (*_compare_received(written, pruned, received), *_compare_states(written, pruned, by_state))
    return AccountingCheck(sums=tuple(_build_sums(written, unfinished)), differences=differences)


def check_accounting_now(db: sqlite3.Connection, since: float | None = None) -> AccountingCheck:
    """Checks the accounting in a read transaction of its own."""
    db.execute("BEGIN")
    try:
        return check_accounting(db, since)
    finally:
        db.execute("ROLLBACK")


def totals_balance(db: sqlite3.Connection) -> bool:
    """Whether each target's planned deliveries equal its ended plus its waiting ones, by the running totals.

    No row is counted, so that the cost does not grow with the store.
    """
    query = f"""SELECT 1 FROM (SELECT name, iif(entry IN {PLANNED_ENTRIES}, n, -n) AS n FROM account_total
    WHERE book = 'deliveries' AND entry IN {(*PLANNED_ENTRIES, *ENDED_STATES)}
    UNION ALL SELECT target, -rows FROM waiting) GROUP BY name HAVING sum(n) <> 0"""
    return not db.execute(query).fetchall()


Counts = Counter[tuple[str, str, str]]
"""Counts by book, route or target, and kind or state."""


def _read_sums(db: sqlite3.Connection, hour: int) -> tuple[Counts, Counts]:
    """Returns the sums of the entries from this hour on: those of all rows, and those of the pruned ones."""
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
    """Counts the stored messages by route and state, and the deliveries by target and state. The state "" has the
    total.
    """
    counted: Counts = Counter()
    messages = f"SELECT route, state, {count_rows_of('m.id')} FROM message m WHERE accepted_at >= ? GROUP BY 1, 2"
    deliveries = f"SELECT target, state, {count_rows_of('d.message')} FROM delivery d GROUP BY 1, 2"
    if since:
        deliveries = f"""SELECT d.target, d.state, {count_rows_of("m.id")} FROM delivery d
        JOIN message m ON m.id = d.message WHERE m.accepted_at >= ? GROUP BY 1, 2"""
    delivery_parameters = (since,) if since else ()
    queries = [("messages", messages, (since,)), ("deliveries", deliveries, delivery_parameters)]
    for book, query, parameters in queries:
        for name, state, n in db.execute(query, parameters):
            counted[(book, name, state)] += n
            counted[(book, name, "")] += n
    return counted


def _compare_received(written: Counts, pruned: Counts, received: Mapping[tuple[str, str, str], int]) -> Iterable[str]:
    """Compares the received counts with all rows, pruned ones included."""
    names = {(book, name) for book, name, _ in (*written, *received)}
    for book, name in sorted(names):
        entries = tuple(KIND_ENTRIES.values()) if book == "messages" else PLANNED_ENTRIES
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
                _, name, state = key
                recount = f"{counted[key]} found, {pruned[key]} pruned"
                yield f"{book} of {name}: {written[key]} recorded as {state}, {recount}"


def _build_sums(written: Counts, unfinished: Mapping[tuple[str, str, str], int]) -> Iterable[AccountSums]:
    """Yields the sums of each route and target."""
    named: dict[tuple[str, str], dict[str, int]] = {}
    for (book, name, entry), n in (*written.items(), *unfinished.items()):
        if n:
            named.setdefault((book, name), {})[entry] = n
    for (book, name), entries in sorted(named.items()):
        received: Iterable[str] = KIND_ENTRIES.values() if book == "messages" else PLANNED_ENTRIES
        closed = CLOSED_STATES if book == "messages" else ENDED_STATES
        waiting = ("open",) if book == "messages" else WAITING_STATES
        yield AccountSums(
            book=book,
            name=name,
            entries=entries,
            came=sum(entries.get(kind, 0) for kind in received),
            closed=sum(entries.get(state, 0) for state in closed),
            left=sum(entries.get(state, 0) for state in waiting),
        )
