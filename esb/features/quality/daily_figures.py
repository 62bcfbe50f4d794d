"""The data quality of each route and source by day: the counts of received, refused, quarantined and repaired
messages."""

import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from esb.config.contracts.waivers import broken_rules
from esb.engine.store.outbox.accounting import PROBED_MESSAGES, hour_of
from esb.engine.store.outbox.rows import IS_HELD, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.uid_index import row_of
from esb.engine.store.staged import inherited
from esb.message.source_names import receiving_source, source_name

BOOK: Final = "quality"
"""The accounting book of these counts. It is no part of the recount."""
ACCEPTED = "accepted"
DUPLICATE = "duplicates"
REFUSED = "refused"
MAX_QUARANTINED: Final = 50_000
"""The newest quarantined messages whose broken rules are counted."""

_COUNTS = f"""SELECT name, hour / 24, entry, sum(CASE book WHEN '{PROBED_MESSAGES}' THEN -n ELSE n END) FROM account
WHERE hour >= ? AND (book = '{BOOK}'
OR (book IN ('messages', '{PROBED_MESSAGES}') AND entry = 'accepted')
OR (book = 'messages' AND entry IN ('split', 'made part', 'made route', 'made call', 'made event', 'made tap')))
GROUP BY 1, 2, 3"""
_HELD = f"""SELECT route, accepted_at, trace, {inherited.SOURCE} FROM message m INDEXED BY message_held
WHERE {IS_HELD} AND state = 'quarantined' AND accepted_at >= ?
ORDER BY id DESC LIMIT ?"""
_MENDED = f"""SELECT route, accepted_at, {inherited.SOURCE} FROM message m
WHERE state NOT IN ('quarantined', 'dropped') AND accepted_at >= ?
AND id IN (SELECT {row_of("substr(action.object, 9)")} FROM action WHERE at >= ?
AND what IN ('release', 'waive') AND object LIKE 'message %')"""


class DayFigures(Struct, frozen=True, kw_only=True):
    """One route on one day (UTC, in days since the epoch). Of a route with several sources, each source from the second
    on has figures of its own, under its name.

    `rules` counts quarantined messages by the rule they broke, "" for other reasons. `repaired` were quarantined, and
    went on after a person had repaired or waived something. `items` are all that could have been quarantined: the
    parts of a split message in its place, and messages from other routes too.
    """

    route: str
    day: int
    accepted: int
    refused: int
    duplicates: int
    repaired: int
    items: int
    rules: Mapping[str, int]

    @property
    def quarantined(self) -> int:
        return sum(self.rules.values())


def add_counts(transaction: Transaction, counts: Mapping[tuple[str, str], int]) -> None:
    """Adds duplicates and refusals to the current hour."""
    for (route, entry), n in counts.items():
        key = (BOOK, route, hour_of(transaction.now), entry)
        transaction.entries.add(key, n)


def read_days(db: sqlite3.Connection, since: float) -> list[DayFigures]:
    """The figures of each route and source, for each day since then on which something came."""
    first = hour_of(since) // 24
    begin = first * 86_400.0
    counts: Counter[tuple[str, int, str]] = Counter()
    for route, day, entry, n in db.execute(_COUNTS, (first * 24,)):
        counts[route, day, entry] = n
        if entry not in (DUPLICATE, REFUSED):
            counts[route, day, "items"] += -n if entry == "split" else n
    for route, accepted_at, source in db.execute(_MENDED, (begin, begin)):
        for name in _names(route, source):
            counts[name, int(accepted_at) // 86_400, "repaired"] += 1
    rules: dict[tuple[str, int], Counter[str]] = {}
    for route, accepted_at, trace, source in db.execute(_HELD, (begin, MAX_QUARANTINED)):
        broken = broken_rules(unpack_values(trace))
        for name in _names(route, source):
            rules.setdefault((name, int(accepted_at) // 86_400), Counter())[broken[0] if broken else ""] += 1
    return [
        DayFigures(
            route=route,
            day=day,
            rules=rules.get((route, day), {}),
            **{name: counts[route, day, name] for name in (ACCEPTED, REFUSED, DUPLICATE, "repaired", "items")},
        )
        for route, day in sorted({(route, day) for route, day, _ in counts} | set(rules))
    ]


def _names(route: str, source: bytes | None) -> Sequence[str]:
    """The names under which a message counts: its route, and its source where that is not the first."""
    name = receiving_source(unpack_values(source), route)
    return (route,) if name == source_name(route, 0) else (route, name)
