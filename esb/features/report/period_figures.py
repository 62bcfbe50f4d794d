"""The figures of the messages that were accepted from one hour on, without probe messages. Counts come from the
accounting, which outlives the messages; causes, times and cases come from the rows that are still there."""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from esb.config.contracts.waivers import broken_rules
from esb.engine.store.encryption.statements import opened
from esb.engine.store.old_records import HOURLY_HOURS
from esb.engine.store.outbox.accounting import (
    EVIDENCE_BOOK,
    IS_PROBE,
    PROBED_DELIVERIES,
    PROBED_MESSAGES,
    PRUNED_PREFIX,
    hour_of,
)
from esb.engine.store.outbox.rows import IS_HELD, unpack_values
from esb.engine.store.parts.registry import count_rows_of, rows_of
from esb.features.quality.daily_figures import BOOK, REFUSED
from esb.features.report.buckets import DELAY_BOUNDS_S

_NEVER: Final = 2**53
_IN_PERIOD = f"m.accepted_at >= :since AND NOT ({IS_PROBE})"
_ENTRIES = """SELECT book, name, entry, sum(n) FROM account WHERE hour >= :since / 3600 AND hour < :until / 3600
GROUP BY 1, 2, 3"""
_PROBES = f"""SELECT '{PROBED_MESSAGES}', route, state, count(*) FROM message WHERE {IS_PROBE}
AND +accepted_at >= :since AND +accepted_at < :until GROUP BY 2, 3
UNION ALL SELECT '{PROBED_DELIVERIES}', d.target, d.state, count(*) FROM message m CROSS JOIN delivery d
ON d.message = m.id WHERE {IS_PROBE} AND +m.accepted_at >= :since AND +m.accepted_at < :until GROUP BY 2, 3"""
_FAILED_ATTEMPTS = f"""SELECT target, code, count(DISTINCT id), sum(tries), sum(is_held AND following IS NULL),
sum(max(0, coalesce(following, ended) - started)) FROM (
SELECT d.id, d.target, a.code, a.at - a.ms / 1000 AS started, a.n - lag(a.n, 1, 0) OVER tried AS tries,
lead(a.at - a.ms / 1000) OVER tried AS following, d.state IN ('dead', 'parked') AS is_held,
iif(d.state IN ('due', 'forwarded', 'dead', 'parked'), :now, coalesce(d.ended_at, a.at)) AS ended
FROM attempt a CROSS JOIN delivery d ON d.id = a.delivery CROSS JOIN message m ON m.id = d.message
WHERE {_IN_PERIOD} WINDOW tried AS (PARTITION BY a.delivery ORDER BY a.n)) GROUP BY 1, 2"""
"""An attempt costs the time until the next one. Of very many attempts only some are stored; their numbers count all."""
_HELD_UNTRIED = f"""SELECT d.target, d.state || ' without an attempt', count(*), 0, count(*), sum(:now - m.accepted_at)
FROM delivery d CROSS JOIN message m ON m.id = d.message WHERE d.state IN ('dead', 'parked') AND {_IN_PERIOD}
AND NOT EXISTS (SELECT 1 FROM attempt WHERE delivery = d.id) GROUP BY 1, 2"""
_HELD_MESSAGES = f"""SELECT route, state, trace, :now - accepted_at FROM message m INDEXED BY message_held
WHERE {IS_HELD} AND {_IN_PERIOD}
AND (state <> 'dead' OR NOT EXISTS (SELECT 1 FROM delivery WHERE message = m.id))"""
_BUCKET = " ".join(f"WHEN seconds <= {bound} THEN {number}" for number, bound in enumerate(DELAY_BOUNDS_S))
_DELAYS = f"""SELECT target, CASE {_BUCKET} ELSE {len(DELAY_BOUNDS_S)} END, sum(rows), sum(rows * seconds) FROM (
SELECT d.target, {rows_of("m.id")} AS rows, max(0, d.ended_at - coalesce(nullif(d.since, 0), m.accepted_at)) AS seconds
FROM message m CROSS JOIN delivery d ON d.message = m.id WHERE {_IN_PERIOD} AND d.state = 'delivered') GROUP BY 1, 2"""
_DECISIONS = f"""SELECT route, {opened("trace")}, {count_rows_of("m.id")} FROM message m WHERE {_IN_PERIOD}
AND instr({opened("trace")}, CAST('cases' AS BLOB)) GROUP BY 1, 2"""


class Cause(Struct, frozen=True):
    """One kind of failure at a route or a target. `affected` counts messages or deliveries, `held` the ones that wait
    for an operator. `seconds` is the time that all of them have lost."""

    place: str
    cause: str
    affected: int
    attempts: int
    held: int
    seconds: float


class PeriodFigures(Struct, frozen=True, kw_only=True):
    """The figures of one store for the period of a report.

    `routes` and `targets` have the accounting entries by name; `pruned` is the number of deleted rows. `first` is the
    hour of the oldest message that the store has ever had. `delays` has for each target the number and the seconds of
    its deliveries, by the index of their bound in `DELAY_BOUNDS_S`. `cases` counts by route and case.
    """

    first: float | None
    routes: Mapping[str, Counter[str]]
    targets: Mapping[str, Counter[str]]
    causes: Sequence[Cause]
    delays: Mapping[str, Mapping[int, tuple[int, float]]]
    cases: Counter[tuple[str, str]]


def period_start(since: float, now: float) -> int:
    """Rounds `since` down to the start of an entry of the accounting: to the hour, or for older times to the day."""
    hour = hour_of(since)
    return (hour if hour - hour % 24 >= hour_of(now) - HOURLY_HOURS else hour - hour % 24) * 3600


def read_period(db: sqlite3.Connection, since: int, now: float) -> PeriodFigures:
    """Reads one store's figures for the report, from the time `since` on, which `period_start` has rounded."""
    given = {"since": since, "now": now}
    routes, targets = read_counts(db, since, _NEVER)
    causes = [
        Cause(f"target.{target}", *figures)
        for query in (_FAILED_ATTEMPTS, _HELD_UNTRIED)
        for target, *figures in db.execute(query, given)
    ]
    delays: dict[str, dict[int, tuple[int, float]]] = defaultdict(dict)
    for target, bucket, count, seconds in db.execute(_DELAYS, given):
        delays[target][bucket] = count, seconds
    cases: Counter[tuple[str, str]] = Counter()
    for route, trace, count in db.execute(_DECISIONS, given):
        cases.update({(route, case): count for case in unpack_values(trace).get("cases", ())})
    first = db.execute("SELECT min(hour) * 3600 FROM account WHERE book = 'messages' AND hour > 0").fetchone()[0]
    causes += _causes_of_messages(db.execute(_HELD_MESSAGES, given))
    return PeriodFigures(first=first, routes=routes, targets=targets, causes=causes, delays=delays, cases=cases)


def read_counts(
    db: sqlite3.Connection, since: int, until: int
) -> tuple[dict[str, Counter[str]], dict[str, Counter[str]]]:
    """The accounting entries of routes and of targets, from one `period_start` to another."""
    given = {"since": since, "until": until}
    return _count_entries(db.execute(_ENTRIES, given).fetchall(), db.execute(_PROBES, given).fetchall())


def _count_entries(
    entries: Collection[tuple[str, str, str, int]], stored_probes: Collection[tuple[str, str, str, int]]
) -> tuple[dict[str, Counter[str]], dict[str, Counter[str]]]:
    routes: dict[str, Counter[str]] = defaultdict(Counter)
    targets: dict[str, Counter[str]] = defaultdict(Counter)
    books = {"messages": routes, "deliveries": targets}
    probed = {PROBED_MESSAGES: (routes, "accepted"), PROBED_DELIVERIES: (targets, "planned")}
    for book, name, entry, count in entries:
        if book in books:
            books[book][name]["pruned" if entry.startswith(PRUNED_PREFIX) else entry] += count
        elif book in probed:
            probed[book][0][name]["pruned"] -= count
        elif book == EVIDENCE_BOOK:
            routes[name][entry] -= count
        elif (book, entry) == (BOOK, REFUSED) and "." not in name:  # a name with a dot stands for one source
            routes[name][REFUSED] += count
    for book, name, state, count in (*entries, *stored_probes):
        if book in probed:
            counts, arrival = probed[book]
            counts[name].subtract({arrival: count, state: count})
    return routes, targets


def _causes_of_messages(rows: Iterator[tuple[str, str, bytes | None, float]]) -> list[Cause]:
    """Held messages by the error code and the rule that they broke. Their reasons quote values."""
    waits: dict[tuple[str, str], list[float]] = defaultdict(list)
    for route, state, trace, seconds in rows:
        decision = unpack_values(trace or None)
        where = next(iter(broken_rules(decision)), decision.get("step", ""))
        word = "parked" if state == "unmatched" else state
        code = next((item.get("code", "") for item in decision.get("errors", ())), "")
        waits[route, f"{code} {word}: {where}".strip(": ")].append(max(0, seconds))
    return [
        Cause(f"route.{route}", cause, len(each), 0, len(each), sum(each)) for (route, cause), each in waits.items()
    ]
