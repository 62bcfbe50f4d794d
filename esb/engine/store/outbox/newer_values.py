"""Keeps a resent message from overwriting newer data at its target, such as a later price of the same article.

This is the guard for newer values. A held delivery is checked when it is sent again. A held message has none yet, and
its keys may come from requests or from a million rows. So its release only marks it, and its deliveries are checked in
the commit that makes them.
"""

import json
import sqlite3
import sys
from collections.abc import Collection, Mapping, Sequence
from copy import copy
from functools import cache, cached_property, partial
from itertools import chain
from typing import Any, Final, NamedTuple

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.ways import receivers_of
from esb.engine.store.journeys import delivery_id
from esb.engine.store.old_records import HOURLY_HOURS
from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.accounting import PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.ages import Age, age_reader, original_of, read_originals
from esb.engine.store.outbox.facts import IS_NO_SLIP, IS_TO_RECIPIENT, is_request
from esb.engine.store.outbox.home_records import read_claims
from esb.engine.store.outbox.missed_corrections import MissedCorrections
from esb.engine.store.outbox.moved_targets import follow_move, with_moved
from esb.engine.store.outbox.other_values import HOME_MOVED, OtherValues, add_others
from esb.engine.store.outbox.outdated_marks import has_mark, was_overwritten
from esb.engine.store.outbox.record_keys import RecordKeys, Write
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.outbox.transaction import Transaction, iter_deliveries
from esb.engine.store.outbox.value_index import NEWER, ValueIndex, WriteVerdict
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.errors import with_hint
from esb.message.csv.joined_rows import ANY_KEY

HOME_CUT_OFF: Final = "its home has accepted other messages while it waited at the broker"
UNCORRECTED: Final = "its caller was corrected later"

_CELLS: Final = Columns(
    "d.id, d.target, d.nr, d.round, d.state, d.order_key, d.line, d.message, m.uid, m.parent, m.part, m.route"
)
_FROM: Final = f"SELECT {_CELLS} FROM delivery d JOIN message m ON m.id = d.message"
_LISTED: Final = "IN (SELECT value FROM json_each(?))"
_KEYED: Final = f"d.target {_LISTED} AND (d.order_key IS NULL OR d.{IS_NO_SLIP})"
_TO_JUDGE: Final = f"""{_FROM} WHERE d.id {_LISTED} AND {_KEYED}
AND (d.line IS NULL OR d.state IN ('dead', 'parked') OR ?) ORDER BY d.id"""
_ORDER_UNKNOWN: Final = f"""SELECT id, uid, route FROM message JOIN message_facts f USING (id)
WHERE id {_LISTED} AND +state = 'quarantined' AND f.cause = 'order-unknown'"""
_UNEDITED: Final = f"""{_FROM} WHERE d.id {_LISTED} AND +d.state IN ('dead', 'parked') AND d.edited IS NULL
AND d.{IS_TO_RECIPIENT}"""
_IS_UNSENT: Final = f"SELECT state IN {HELD_STATES} OR state = 'dropped' FROM message WHERE id = ?"
_PRUNED_SINCE: Final = f"""SELECT 1 FROM account WHERE hour >= ? AND book = 'deliveries' AND name = ?
AND entry = '{PRUNED_PREFIX}delivered' LIMIT 1"""


class Planned(NamedTuple):
    """The content of a delivery that a retry or replay would create, for checking beforehand whether it would overwrite
    newer data.
    """

    target: str
    order_key: str | None
    body: bytes
    values: Mapping[str, str]


class Outdated(NamedTuple):
    """The finding that sending a delivery or message would, or may, overwrite a newer value."""

    id: str
    newer: str
    """The id of the delivery with the newer value. Empty if only a mark is left of it, or another node may have it."""
    doubt: str = ""
    """The reason why the overwriting is not certain."""
    is_needless: bool = False
    """It is held, and all its values are outdated."""
    has_arrived: bool = True
    """False while a newer value is on its way, and may still fail."""
    replaced: int = 1
    """The number of its values if newer ones have replaced them all, and 0 if only some."""

    @property
    def warning(self) -> str:
        if self.doubt == UNCORRECTED:
            return f"{self.id} lacks the correction of {self.newer}, its caller. Correct it too"
        if self.doubt:
            return f"sending {self.id} may overwrite a newer value: {self.doubt}"
        advice = f"to keep the newer value, discard {self.id}" if self.is_needless and self.has_arrived else ""
        whose = f", that of {self.newer}" if self.newer else ""
        return with_hint(f"sending {self.id} overwrites a newer value of its key{whose}", advice)

    @classmethod
    def of_mark(cls, name: str) -> Outdated:
        """Returns the finding for a held message or delivery that the store has already flagged as outdated, because
        all its targets have got newer data.
        """
        return cls(id=name, newer="", is_needless=True)


class NewerValues:
    """Checks whether resending old messages or deliveries would overwrite newer data at their targets. An instance
    serves one action, such as a release or a replay.

    Make the first check outside a transaction: see `ValueIndex`.
    """

    def __init__(self, config: Config, depth: int = sys.maxsize) -> None:
        self.records = RecordKeys(config)
        self.index = ValueIndex(self.records, depth)
        self.others = OtherValues(self.records, depth)
        self.targets = list(self.records.targets)
        """The targets that overwrite."""
        self.exact_targets = [name for name, records in self.records.targets.items() if records.replaces]
        """The targets where a key names a record, and a later value replaces an earlier one."""
        self.left_alone: list[str] = []
        """The ids of the items that `reenter` has not sent."""

    def of_lists(self) -> NewerValues:
        """Returns a copy that checks only the targets at which each delivery replaces a complete list, such as all rows
        of a table.
        """
        guard = copy(self)
        guard.targets = list(filter(self.takes_lists, self.records.targets))
        return guard

    def takes_lists(self, target: str) -> bool:
        return target in self.records.targets and self.records.targets[target].list_key is not None

    def judge(
        self, db: sqlite3.Connection, name: str, writes: Sequence[Write], is_held: bool = True
    ) -> Outdated | None:
        """Checks whether the record changes (`writes`) of one message or delivery may overwrite newer data at their
        targets. Returns a finding with the id `name` if so, else None.
        """
        verdicts = add_others(writes, self.index.judge(db, writes), self.others.judge(db, writes))
        return _sum_up(name, verdicts, is_held=is_held)

    def find(
        self,
        db: sqlite3.Connection,
        rows: Sequence[int],
        *,
        are_new: bool = False,
        replanned: Mapping[int, Planned] = {},
        age: Age | None = None,
    ) -> dict[int, Outdated]:
        """Returns a finding, by row, for each of these stored deliveries whose sending may overwrite newer data at its
        target.

        A delivery that has kept its position in the queue of its order key is before the waiting values, unless it has
        only just got that position (`are_new`). `replanned` has the contents that a replay gives them, and `age`
        replaces their own places in the order of arrival.
        """
        deliveries = {it.id: it for it in self._read_guarded(db, rows, are_new=are_new)}
        age_of = age_reader(db)
        writes: dict[int, list[Write]] = {}
        with_other_keys = set()
        with_other_content = set()
        for stored in iter_deliveries(db, deliveries):
            own_age = age or age_of(stored.message)
            before = writes[stored.row] = self.records.of_delivery(db, stored, own_age)
            if stored.row in replanned:
                _, order_key, body, values = replanned[stored.row]
                values = {**stored.values, **values}
                target = self._receiver_of(db, stored)
                after = self.records.of_output(target, values, body, own_age, order_key or stored.order_key)
                writes[stored.row] = after or before
                if [(it.key, it.detail) for it in before] != [(it.key, it.detail) for it in writes[stored.row]]:
                    with_other_keys.add(stored.row)
                if [it.content for it in before] != [it.content for it in writes[stored.row]]:
                    with_other_content.add(stored.row)
        self.index.load(db, chain.from_iterable(writes.values()))
        for row, own in writes.items():
            delivery = deliveries[row]
            if delivery.state != "delivered" and not is_request(delivery.nr):
                writes[row] = self.records.targets[self._receiver_of(db, delivery)].widen(own)
        others = self.others.judge(db, chain.from_iterable(writes.values()))
        # New deliveries are judged in their order: a newer value behind them in the line is no obstacle.
        behind = set(writes)
        originals_of = cache(partial(read_originals, db))
        outdated: dict[int, Outdated] = {}
        for row, own in writes.items():
            delivery = deliveries[row]
            original = original_of(originals_of(delivery.parent), delivery.part) if delivery.part else None
            verdicts = self.index.judge_loaded(db, own, ignored=behind if are_new else _unless_delivered(delivery))
            is_correction = delivery.state == "delivered" and row in with_other_content
            if is_correction:
                verdicts = self._clear_agreeing(db, own, verdicts)
            verdicts = add_others(own, verdicts, others)
            if is_correction:
                verdicts = _as_correction(verdicts)
            if _are_equal(verdicts):
                behind.remove(row)
                continue
            if _keeps_position(delivery, self._receiver_of(db, delivery)) and not are_new:
                # Only a request, another line or another store can have passed it.
                verdicts = add_others(own, [it if it.has_arrived else NEWER for it in verdicts], others)
            finding = _sum_up(_name(delivery), verdicts, is_held=delivery.state != "delivered")
            trusts_mark = not are_new and row not in with_other_keys and (finding is None or finding.doubt)
            if trusts_mark and has_mark(db, row, is_message=False):
                outdated[row] = Outdated.of_mark(_name(delivery))
            elif finding:
                outdated[row] = finding
            elif original and self._has_pruned_successor(db, original, age_of(original), own, behind):
                doubt = "the row that it corrects is outdated, and later values are pruned"
                outdated[row] = Outdated(id=_name(delivery), newer="", doubt=doubt)
            if row not in outdated:
                behind.remove(row)
        doubted = {} if are_new else self.find_left_behind(db, rows) | self._find_uncorrected_deliveries(db, rows)
        return doubted | outdated

    def _clear_agreeing(
        self, db: sqlite3.Connection, writes: Sequence[Write], verdicts: Sequence[WriteVerdict]
    ) -> list[WriteVerdict]:
        """Clears the suspicion against old upserts whose resending would change none of the newer data.

        Changes the verdict "unknown" to "newer" for each upsert whose columns have the same values in all later writes.
        """
        cleared = []
        for write, verdict in zip(writes, verdicts, strict=True):
            is_harmless = verdict.kind == "unknown" and self.index.agrees_with_later(db, write)
            cleared.append(NEWER if is_harmless else verdict)
        return cleared

    def _find_uncorrected_deliveries(self, db: sqlite3.Connection, rows: Sequence[int]) -> dict[int, Outdated]:
        held = list(map(_CELLS.read, db.execute(_UNEDITED, (json.dumps(rows),))))
        found = self.find_uncorrected(db, [delivery.message for delivery in held])
        return {it.id: found[it.message]._replace(id=_name(it)) for it in held if it.message in found}

    def find_uncorrected(self, db: sqlite3.Connection, messages: Sequence[int]) -> dict[int, Outdated]:
        """Finds the messages that still have uncorrected data: a called route made them, and an operator edited the
        calling message afterwards. Returns the findings by row.
        """
        corrections = MissedCorrections(db)
        found = {}
        for row in messages:
            caller = corrections.find_caller(row)
            if caller:
                uid = select_value(db, "SELECT uid FROM message WHERE id = ?", (row,))
                found[row] = Outdated(id=uid, newer=caller, doubt=UNCORRECTED)
        return found

    def _read_guarded(self, db: sqlite3.Connection, rows: Sequence[int], *, are_new: bool) -> list[Any]:
        targets = with_moved(db, self.records.config, self.targets)
        found = db.execute(_TO_JUDGE, (json.dumps(rows), json.dumps(targets), are_new)).fetchall()
        return [it for it in map(_CELLS.read, found) if self._is_judged(db, it)]

    def _is_judged(self, db: sqlite3.Connection, delivery: Any) -> bool:
        target = self._receiver_of(db, delivery)
        if is_request(delivery.nr):  # one to a collection would hold its message for the value of any other record
            return target in self.exact_targets
        return self._is_guarded(target, delivery.order_key)

    def _receiver_of(self, db: sqlite3.Connection, delivery: Any) -> str:
        return follow_move(db, self.records.config, delivery.target)

    def _is_guarded(self, target: str, order_key: str | None) -> bool:
        """Whether a delivery with this target and order key must be checked for overwriting newer data.

        A delayed delivery is not: it has no order key, because it is meant to come after later ones.
        """
        if target not in self.targets:
            return False
        has_lines = self.records.config.targets[target].overwrites is not None
        return order_key is not None or (target in self.exact_targets and not has_lines)

    def _has_pruned_successor(
        self, db: sqlite3.Connection, original: int, age: Age, writes: Sequence[Write], ignored: Collection[int]
    ) -> bool:
        """Whether a rejected row that its sender has corrected may overwrite newer data whose message is already
        deleted from the store.

        The evidence is that the rejected row (`original`) is flagged as outdated, and not by an earlier correction. The
        index lacks the values that an older version of esb has pruned. While all later values are stored, the flag says
        nothing: the correction may have another key.
        """
        targets = with_moved(db, self.records.config, [writes[0].target]) if writes else []
        if not any(was_overwritten(db, original, target) for target in targets):
            return False
        if not any(_has_pruned_since(db, target, age) for target in targets):
            return False
        verdicts = self._index_of_originals.judge(db, [write._replace(age=age) for write in writes], ignored)
        return all(verdict.kind == "newer" for verdict in verdicts)

    @cached_property
    def _index_of_originals(self) -> ValueIndex:
        """A second index of the newest values, for checking whether the rejected rows that senders have corrected were
        outdated. So `find` keeps the values that it has loaded into the first.
        """
        return ValueIndex(self.records)

    def find_left_behind(self, db: sqlite3.Connection, rows: Sequence[int]) -> dict[int, Outdated]:
        """Finds the deliveries that may be outdated because another cluster node has taken over their target since
        their messages arrived here.

        Only that node, the new home of the target, knows the later values.
        """
        ends = _read_departures(db)
        if not ends:
            return {}
        age_of = age_reader(db)
        outdated = {}
        for delivery in self._read_guarded(db, rows, are_new=True):
            received_row = age_of(delivery.message)[0]
            if received_row <= ends.get(f"target {self._receiver_of(db, delivery)}", 0):
                outdated[delivery.id] = Outdated(id=_name(delivery), newer="", doubt=HOME_MOVED)
        return outdated

    def find_unknown_order(self, db: sqlite3.Connection, messages: Sequence[int]) -> dict[int, Outdated]:
        """Finds the held messages that may overwrite newer data because their node accepted other messages while they
        waited at the broker (`order unknown`). Returns the findings by row.

        The index takes such a message for the newest, because it was stored last.
        """
        config = self.records.config
        graph = RouteGraph(config.routes)
        return {
            row: Outdated(id=uid, newer="", doubt=HOME_CUT_OFF)
            for row, uid, route in db.execute(_ORDER_UNKNOWN, (json.dumps(messages),))
            if set(self.targets).intersection(receivers_of(config, graph.reached([route])))
        }

    def find_planned(
        self,
        db: sqlite3.Connection,
        plans: Mapping[int, tuple[str, Sequence[Planned]]],
        *,
        part: int | None = None,
        marked: Collection[int] = (),
        is_correction: bool = False,
    ) -> list[Outdated]:
        """Checks whether the deliveries that stored messages would get, if processed again, may overwrite newer data.
        Returns a finding for each such message.

        `plans` has, by the row of each message, its id and those deliveries. With `part` they are those of the row with
        that number, in a part of many rows. The messages in the rows `marked` have the mark of `outdated_marks.py`,
        which decides where the index does not. With `is_correction` the plans replace delivered contents, and are
        judged as `find` judges those.
        """
        age_of = age_reader(db)
        writes: dict[str, list[Write]] = {}
        with_others = set()
        for row, (uid, outputs) in plans.items():
            age = age_of(row) if part is None else (*age_of(row)[:-1], part)
            writes[uid] = []
            for target, order_key, body, values in outputs:
                own = self.records.of_output(target, values, body, age, order_key)
                if own and self._is_guarded(target, order_key):
                    if not is_correction:
                        own = self.records.targets[target].widen(own)
                    writes[uid] += [it._replace(age=(*it.age, sys.maxsize)) for it in own]  # its parts are not newer
                else:
                    with_others.add(uid)
        self.index.load(db, chain.from_iterable(writes.values()))
        others = self.others.judge(db, chain.from_iterable(writes.values()))
        findings = []
        for row, (uid, _) in plans.items():
            verdicts = self.index.judge_loaded(db, writes[uid], ignored=())
            if is_correction:
                verdicts = self._clear_agreeing(db, writes[uid], verdicts)
            verdicts = add_others(writes[uid], verdicts, others)
            if not select_value(db, _IS_UNSENT, (row,)):
                verdicts = _as_correction(verdicts)
            finding = _sum_up(uid, verdicts, is_held=uid not in with_others)
            is_decided = finding.is_needless if finding else _are_equal(verdicts)
            if row in marked and not is_decided:
                finding = Outdated.of_mark(uid)
            if finding:
                findings.append(finding)
        return findings

    def has_later(self, db: sqlite3.Connection, message: int) -> bool:
        """Whether any target that replaces records has got data that came in after this message, whatever its key.

        Always true for a file of rejected rows that their sender has sent back, because each of its rows has its own
        place in the order of arrival.
        """
        originals = read_originals(db, message)
        age_of = age_reader(db)
        oldest = min(originals, default=message)
        age = (*age_of(oldest), sys.maxsize)
        writes = [Write(target, ANY_KEY, age) for target in self.targets]
        return self.judge(db, name="", writes=writes) is not None or bool(originals)

    def hold_outdated(self, transaction: Transaction, due: list[StoredDelivery]) -> list[StoredDelivery]:
        """Dead-letters the deliveries that this transaction has created from old messages, if they would overwrite
        newer data.

        Returns `due` without them, and with the deliveries that they had blocked.
        """
        outdated = self.find(transaction.db, transaction.repaired, are_new=True)
        for row, finding in outdated.items():
            reason = f"outdated: it {'may' if finding.doubt else 'would'} overwrite a newer value"
            if finding.newer:
                reason += f", that of {finding.newer}"
            released = transitions.hold_back(transaction, row, reason)
            due = [*due, *released]
        return [delivery for delivery in due if delivery.row not in outdated]


def _keeps_position(delivery: Any, target: str) -> bool:
    """Whether a held delivery is still ahead of the waiting deliveries with its order key. One that was moved to
    another target goes behind the deliveries there.
    """
    return delivery.line is not None and delivery.target == target


def _unless_delivered(delivery: Any) -> tuple[int, ...]:
    """Returns the delivery rows that the check for newer data must ignore: this delivery's own, unless it is delivered.

    The later rows of a part replace its earlier ones only once they have arrived.
    """
    return () if delivery.state == "delivered" else (delivery.id,)


def _are_equal(verdicts: Sequence[WriteVerdict]) -> bool:
    return bool(verdicts) and all(verdict.is_equal for verdict in verdicts)


def _as_correction(verdicts: Sequence[WriteVerdict]) -> list[WriteVerdict]:
    """Makes the correction of a delivered record count as outdated even if it equals the newer data, by clearing
    `is_equal` in its verdicts.

    Otherwise a second run would send the older values that equal those which the first run has corrected.
    """
    return [verdict._replace(is_equal=False) for verdict in verdicts]


def _sum_up(name: str, verdicts: Sequence[WriteVerdict], *, is_held: bool) -> Outdated | None:
    """Combines the checks of all records that one message or delivery writes into one finding. Returns None if no write
    may overwrite newer data.
    """
    replaced = [verdict for verdict in verdicts if verdict.kind == "outdated"]
    certain = [verdict for verdict in replaced if not verdict.is_equal]
    if certain:
        are_all_replaced = len(replaced) == len(verdicts)
        is_needless = is_held and are_all_replaced
        has_arrived = all(verdict.has_arrived for verdict in replaced)
        count = len(verdicts) if are_all_replaced else 0
        return Outdated(name, newer=certain[0].newer, is_needless=is_needless, has_arrived=has_arrived, replaced=count)
    doubts = [verdict for verdict in verdicts if verdict.kind == "unknown" and not verdict.is_equal]
    if not doubts:
        return None
    strongest = min(doubts, key=lambda verdict: verdict.is_weak)
    return Outdated(id=name, newer=strongest.newer, doubt=strongest.doubt)


def sort_by_age(db: sqlite3.Connection, rows: Sequence[int]) -> list[int]:
    """Sorts these delivery rows by the arrival of their messages, the oldest first."""
    age_of = age_reader(db)
    cursor = db.execute(f"{_FROM} WHERE d.id {_LISTED}", (json.dumps(rows),))
    deliveries = sorted(map(_CELLS.read, cursor), key=lambda delivery: (age_of(delivery.message), delivery.id))
    return [delivery.id for delivery in deliveries]


def _has_pruned_since(db: sqlite3.Connection, target: str, age: Age) -> bool:
    """Whether deliveries to this target that came after a message may already be deleted from the store. `age` is the
    place of that message in the order of arrival.
    """
    accepted_at = select_value(db, "SELECT accepted_at FROM message WHERE id = ?", age[:1])
    now = select_value(db, "SELECT accepted_at FROM message ORDER BY id DESC LIMIT 1")
    if accepted_at is None or hour_of(now) - hour_of(accepted_at) >= HOURLY_HOURS:
        return True
    return bool(select_value(db, _PRUNED_SINCE, (hour_of(accepted_at), target)))


def _name(delivery: Any) -> str:
    return delivery_id(delivery.uid, delivery.target, delivery.nr, delivery.round)


def _read_departures(db: sqlite3.Connection) -> dict[str, int]:
    """Returns the targets, routes and other resources that another cluster node has taken over, each with the row of
    this node's last message at that time.
    """
    return {resource: claim.departure.last_message for resource, claim in read_claims(db).items() if claim.departure}
