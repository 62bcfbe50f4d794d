"""Checks whether a resent message would overwrite newer data that another worker process or cluster node has sent."""

import sqlite3
import sys
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import cache, cached_property, partial
from typing import Final

from esb.config.model import Config
from esb.config.route_groups import find_home_groups
from esb.engine.store.outbox.accounting import PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.ages import Age, LateArrival
from esb.engine.store.outbox.home_records import HomeClaim, read_claims
from esb.engine.store.outbox.moved_targets import with_moved
from esb.engine.store.outbox.other_stores import OtherStore, find_age, list_other_stores, read_time
from esb.engine.store.outbox.record_keys import RecordKeys, Write
from esb.engine.store.outbox.value_index import NEWER, ValueIndex, WriteVerdict, keys_of
from esb.engine.store.sqlite.selects import select_value
from esb.errors import StoreError

HOME_MOVED: Final = "the home of its route has moved to another node"
HOME_ELSEWHERE: Final = "another node may have later values, as the home of its target"
UNREADABLE: Final = "the store of another worker cannot be read"
PRUNED: Final = "another worker has sent later values, which are pruned"

_PRUNED_SINCE: Final = f"""SELECT 1 FROM account WHERE book = 'deliveries' AND name = :target
AND (hour >= :hour OR hour = :hour / 24 * 24) AND entry = '{PRUNED_PREFIX}delivered' LIMIT 1"""
"""Old entries are merged into the first hour of their day."""

Findings = Iterable[tuple[Write, WriteVerdict]]


class OtherValues:
    """Checks the writes of one repair against the newer values that other workers or nodes may have sent.

    It reads all stores of the machine, because a repair may have sent a value from any of them. Another node cannot be
    read, so the verdict on its values is "unknown".
    """

    def __init__(self, records: RecordKeys, depth: int = sys.maxsize) -> None:
        self._records = records
        self._depth = depth
        self._indexes: dict[OtherStore, ValueIndex] | None = None

    def judge(
        self, db: sqlite3.Connection, writes: Iterable[Write], known_until: float = 0.0
    ) -> dict[Write, WriteVerdict]:
        """Checks whether another worker or node has, or may have, sent newer values for the records of these writes,
        and returns a verdict for each such write. Deliveries that have ended by `known_until` do not count.
        """
        keyed = list(filter(keys_of, writes))
        if not keyed:
            return {}
        found: dict[Write, WriteVerdict] = {}
        for write, verdict in (*self._ask_homes(db, keyed), *self._ask_stores(db, keyed, known_until)):
            found[write] = _choose_graver(found.get(write, NEWER), verdict)
        return found

    def find_home_doubt(self, claims: Mapping[str, HomeClaim], resource: str, row: int) -> str:
        """Says why another node may have later messages for a resource than the one in this row; "" if none has."""
        claim = claims.get(resource)
        if claim is None:
            return ""
        if claim.departure and row <= claim.departure.last_message:
            return HOME_MOVED
        is_before_arrival = claim.arrival is not None and row <= claim.arrival
        return HOME_ELSEWHERE if is_before_arrival or (claim.is_elsewhere and resource in self._with_home) else ""

    @cached_property
    def _with_home(self) -> set[str]:
        """The resources, such as targets, that must be owned by one node (their home) in the present configuration. A
        stored claim does not show that, because it outlasts the need for it, and the group.
        """
        return {resource for group in find_home_groups(self._records.config).values() for resource in group.resources}

    def _ask_homes(self, db: sqlite3.Connection, writes: Sequence[Write]) -> Findings:
        claims = read_claims(db)
        for write in writes:
            doubt = self.find_home_doubt(claims, f"target {write.target}", write.age[0])
            if doubt:
                yield write, WriteVerdict("unknown", doubt=doubt)

    def _ask_stores(self, db: sqlite3.Connection, writes: Sequence[Write], known_until: float) -> Findings:
        """Yields a verdict for each write that a value in another worker's store has, or may have, overtaken."""
        if self._indexes is None:
            stores = list_other_stores(db, self._records.config)
            self._indexes = {store: ValueIndex(self._records, self._depth) for store in stores}
        time_of = cache(partial(read_time, db))
        for store, index in self._indexes.items():
            times = {write: _find_time(write.age, time_of) for write in writes}
            try:
                with store.reading() as other:
                    later = _find_later(other, index, times, _EndedRows(other, known_until) if known_until else ())
                    found = [*later, *_find_pruned(other, self._records.config, times)]
            except StoreError:
                found = [(write, WriteVerdict("unknown", doubt=UNREADABLE)) for write in writes]
            for write, verdict in found:
                yield write, _doubt_without_time(db, write, verdict)


class _EndedRows:
    """A container of the row numbers of the deliveries that had ended by a given time. Each test queries the store."""

    def __init__(self, db: sqlite3.Connection, at: float) -> None:
        self._db = db
        self._at = at

    def __contains__(self, row: object) -> bool:
        return bool(select_value(self._db, "SELECT ended_at <= ? FROM delivery WHERE id = ?", (self._at, row)))


def add_others(
    writes: Sequence[Write], own: Sequence[WriteVerdict], others: Mapping[Write, WriteVerdict]
) -> list[WriteVerdict]:
    """Merges two checks for overwriting newer data: that of this store (`own`), and that of other workers and nodes.
    Returns the graver verdict for each write.
    """
    if not others:
        return list(own)
    return [_choose_graver(verdict, others.get(write, NEWER)) for write, verdict in zip(writes, own, strict=True)]


def _choose_graver(*verdicts: WriteVerdict) -> WriteVerdict:
    return max(verdicts, key=lambda it: (it.kind != "newer", not it.is_equal, it.kind == "outdated", not it.is_weak))


def _find_time(age: Age, time_of_row: Callable[[int], float]) -> float:
    late = LateArrival.of(age)
    return late.as_of if late else time_of_row(age[0])


def _find_later(
    other: sqlite3.Connection, index: ValueIndex, times: Mapping[Write, float], ignored: Container[int]
) -> Findings:
    """Returns a verdict for each write that would, or may, overwrite newer data in another worker's deliveries."""
    ages = {at: find_age(other, at) for at in set(times.values())}
    asked = {}
    for write, at in times.items():
        age = ages[at]
        if age is not None:
            late = LateArrival.of(write.age)
            asked[write] = write._replace(age=late.age_after(age[0]) if late else age)
    verdicts = index.judge(other, list(asked.values()), ignored)
    return [(write, verdict) for write, verdict in zip(asked, verdicts, strict=True) if verdict is not NEWER]


def _find_pruned(other: sqlite3.Connection, config: Config, times: Mapping[Write, float]) -> Findings:
    """Finds the resent writes that may overwrite newer data, because another worker's store has pruned the evidence.

    It yields the verdict "unknown" for each write whose target has had later deliveries that the other store has
    pruned. A store keeps the keys of pruned values only for its own older items.
    """

    @cache
    def has_pruned(target: str, hour: int) -> bool:
        names = with_moved(other, config, [target])
        return any(select_value(other, _PRUNED_SINCE, {"target": name, "hour": hour}) for name in names)

    for write, at in times.items():
        if has_pruned(write.target, hour_of(at)):
            yield write, WriteVerdict("unknown", doubt=PRUNED)


def _doubt_without_time(db: sqlite3.Connection, write: Write, verdict: WriteVerdict) -> WriteVerdict:
    """Weakens the verdict "outdated" from another worker's store to "unknown", if the message that dates the write is
    already deleted.

    The time of that message is only estimated, so its order with another store's values is uncertain.
    """
    if LateArrival.of(write.age):
        return verdict
    if verdict.kind != "outdated" or select_value(db, "SELECT 1 FROM message WHERE id = ?", write.age[:1]):
        return verdict
    return verdict._replace(kind="unknown", doubt=f"{verdict.newer} may have come later")
