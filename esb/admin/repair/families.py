"""Reads a message with all that it has caused: its deliveries, its copies, and its messages in other routes.

Each part of a split is the head of a family of its own, so that a large file is never in memory.
"""

import json
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from functools import cache, partial
from itertools import batched
from pathlib import Path
from typing import Any, Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.message_queries import last_action_times
from esb.admin.store.replay import IS_SELECTED, bind_selection
from esb.config.model import Config
from esb.dry_run.successors import is_successor
from esb.engine.routing.request_builders import builds_request
from esb.engine.staged.resume import read_body
from esb.engine.staged.row_parts import divide_part
from esb.engine.store.config_changes import read_history
from esb.engine.store.journeys import DELIVERY_CAUSE, MESSAGE_CAUSE
from esb.engine.store.notice_table import require_named_alone
from esb.engine.store.outbox.accounting import IS_PROBE, PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.engine_queries import definition
from esb.engine.store.outbox.facts import is_request
from esb.engine.store.outbox.other_stores import OtherStore, list_other_stores
from esb.engine.store.outbox.rows import ENDED_IN_PLANNING, unpack_keys, unpack_values
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.parts.registry import count_rows_of, require_alone
from esb.engine.store.parts.stored_part import keys_of_rows
from esb.engine.store.reader import open_reader
from esb.engine.store.records import BusinessKeys, SentRecord, StoredDelivery
from esb.engine.store.sqlite.body_file import BodyFile, body_file_of
from esb.engine.store.sqlite.body_table import file_of, folder_of
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged.open_messages import messages_with_answers, stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.staged.step_requests import read_sender_answer
from esb.errors import BodyDamaged, StoreError
from esb.message.built_request import BuiltRequest
from esb.message.csv.joined_rows import UNSTORED_KEY, DeliveryRows, Layout, read_part_rows
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY, UNEDITED_KEY, VARIABLES_KEY

BATCH_BYTES: Final = 1_000_000
"""No further family is read with others that have this size."""
MEMBER_KINDS: Final = ("route", "tap", "event")
RESPONSE_KEYS: Final = (RESPONSE_ROUTE_KEY, VARIABLES_KEY)

_LISTED: Final = "IN (SELECT value FROM json_each({}))"
_HEADS: Final = f"""SELECT m.id FROM message m WHERE m.id > :after AND {{}}
AND m.made NOT IN ('tap', 'event', 'call') AND NOT ({IS_PROBE}) AND {IS_SELECTED} ORDER BY m.id LIMIT :limit"""
_IS_NAMED: Final = """m.id IN (WITH RECURSIVE made (id) AS (SELECT value FROM json_each(:named) UNION
SELECT c.id FROM made JOIN message c ON c.parent = made.id) SELECT id FROM made)"""
_END: Final = Columns(f"""m.state, {MESSAGE_CAUSE} AS cause, m.{ENDED_IN_PLANNING} AS is_held, m.edited, m.parent,
m.reason, m.keys""")
_SENT: Final = Columns(f"d.id, d.target, d.nr, d.state, {DELIVERY_CAUSE} AS cause, d.edited, d.ended_at")
_MEMBERS: Final = f"SELECT id FROM message WHERE parent = ? AND part IS NULL AND made IN {MEMBER_KINDS} ORDER BY id"
_PARTS: Final = "SELECT id FROM message WHERE parent = ? AND made = 'part'"
_STORED_ROWS: Final = f"SELECT {count_rows_of('m.id')} FROM message m WHERE parent = ? AND made = 'part'"
_MAY_BE_UNDELIVERED: Final = f"""WITH RECURSIVE later (id) AS ({_PARTS} UNION
SELECT c.id FROM later JOIN message c ON c.parent = later.id)
SELECT 1 FROM later JOIN message m USING (id) WHERE m.state <> 'done' OR m.made = 'event' LIMIT 1"""
_PRUNED: Final = f"""SELECT DISTINCT name FROM account WHERE book = 'messages' AND hour IN (?, ?)
AND entry GLOB '{PRUNED_PREFIX}*'"""
_VERSION: Final = f"""SELECT m.id, m.body, m.edited, d.id, d.edited FROM message m
LEFT JOIN delivery d ON d.message = m.id WHERE m.id {_LISTED.format("?")} ORDER BY 1, 4"""


class SentRequest(Struct, frozen=True):
    """The request that a target built for a delivery. If none was `recorded`, it has the stored configuration that ran
    when the delivery ended, so that the request can be built again.
    """

    recorded: BuiltRequest | None = None
    config_hash: str = ""
    definition: bytes | None = None


class Sent(Struct, frozen=True):
    """One round of a stored delivery: the first sending, or a repeat. `edited_at` is set if a person has written its
    body.
    """

    delivery: StoredDelivery
    state: str
    cause: str
    edited_at: float | None
    is_replaced: bool
    """An edit or a repair has given it another body."""
    file: BodyFile | None
    request: SentRequest
    position: int | None = None
    """Set where this stands for one row of the delivery, with the body of that row."""

    @property
    def is_withdrawn(self) -> bool:
        return self.state == "superseded" and self.cause == "replayed"

    @property
    def is_given_up(self) -> bool:
        return self.state in ("dropped", "expired")

    @property
    def is_open(self) -> bool:
        """Whether the delivery waits or is held."""
        return self.state in ("due", "forwarded", "parked", "dead")

    @property
    def is_unsent(self) -> bool:
        """Whether the delivery waits or is held in this store, and cannot have reached its target."""
        return self.state in ("due", "parked", "dead") and not (self.delivery.maybe_sent or self.delivery.crashes)

    def read_body(self) -> bytes | None:
        """Returns the body of the delivery, or None if it is deleted or damaged. Raises OSError."""
        try:
            return self.delivery.content if self.file is None else self.file.read()
        except BodyDamaged:
            return None

    def read_rows(self, layout: Layout) -> Sequence[bytes | None]:
        """Splits the body of a delivery with several rows into the body of each row. Gives None for each if the body is
        deleted or damaged.
        """
        try:
            return layout.divide(self.read_body() or b"")
        except BodyDamaged:
            return [None] * len(layout.sizes)

    def is_round_of(self, other: StoredDelivery) -> bool:
        own = self.delivery
        return (own.message, own.target, own.nr) == (other.message, other.target, other.nr)


def find_last(rounds: Sequence[Sent]) -> Sent:
    """Returns the latest sending of a delivery that may have been sent several times. A repeat that was given up does
    not count, because the target then still has the sending before it.
    """
    return next((sent for sent in reversed(rounds) if not (sent.delivery.round and sent.is_given_up)), rounds[-1])


class FamilyMember(Struct, frozen=True, kw_only=True):
    """A stored message with its deliveries and the messages made of it, as a repair reads it. `asked` names the targets
    of its requests.
    """

    message: OpenMessage
    parent: int | None
    keys: BusinessKeys
    state: str
    cause: str
    has_reason: bool
    is_held: bool
    is_edited: bool
    is_refused: bool
    sent: Sequence[Sent]
    asked: frozenset[str]
    children: Sequence[FamilyMember]
    store: Path

    @property
    def key_texts(self) -> dict[str, str]:
        return {name: value if isinstance(value, str) else ", ".join(value) for name, value in self.keys.items()}

    def with_children(self) -> Iterator[FamilyMember]:
        yield self
        for child in self.children:
            yield from child.with_children()


class Family(Struct, frozen=True, kw_only=True):
    """A message (the `head`) with its deliveries, copies and messages in other routes, which are compared and repaired
    together.
    """

    head: FamilyMember
    ancestors: Sequence[FamilyMember]
    """The messages of which the head was made, the first one first."""
    pruned_routes: frozenset[str]
    """The routes that have lost messages of that time."""
    lost_rows: int
    """The rows of a split that are no longer stored."""
    version: object
    is_cut: bool = False
    """Its ancestors are left out, because their steps cannot run again."""

    @property
    def routes(self) -> tuple[str, ...]:
        """The routes that the message has passed: those of the messages that it was made from, followed by its own."""
        return tuple(member.message.route for member in (*self.ancestors, self.head))

    def head_of(self, member: FamilyMember) -> FamilyMember:
        """Returns the top message to which a copy or another derived message belongs: the family's main message. The
        main message and each of its split rows are their own top message.
        """
        return member if member.message.row == self.head.message.row else self.head


def select_heads(db: sqlite3.Connection, which: Selection, table: str | None, after: int, limit: int) -> list[int]:
    """Returns the row IDs of the selected messages from which a comparison may start, the oldest first. Copies, events
    and calls are left out. `table` is the beginning of a configuration's hash.
    """
    require_named_alone(db, which.fingerprint)
    named = filter(None, (find_row(db, name[:36]) for name in which.ids))
    heads = json.dumps(list(map(FamilyReader(db).find_head, named)))
    given = bind_selection(which) | {"named": heads, "table": table, "after": after, "limit": limit}
    rows = [row for (row,) in db.execute(_HEADS.format(_IS_NAMED if which.ids else "1"), given).fetchall()]
    require_alone(db, rows, limit)
    return rows


def read_families(db: sqlite3.Connection, rows: Sequence[int], config: Config) -> tuple[list[Family], int]:
    """Reads the messages with these row IDs, each with all that it has caused, until `BATCH_BYTES` are reached. Also
    returns how many of the IDs were read.
    """
    families = []
    size = 0
    with closing(FamilyReader(db, config, list_other_stores(db, config))) as reader:
        for count, row in enumerate(rows, 1):
            family = reader.read_family(row)
            if family is not None:
                families.append(family)
                size += family.head.message.size
            if size >= BATCH_BYTES:
                return families, count
    return families, len(rows)


def read_version(db: sqlite3.Connection, row: int) -> object:
    """Returns a value that changes when the message in this row, or anything that it has caused, gets or loses a
    message, a delivery or a body.
    """
    rows = [row]
    for parent in rows:  # the list grows
        rows += [child for (child,) in db.execute(_MEMBERS, (parent,)).fetchall()]
    return db.execute(_VERSION, (json.dumps(rows),)).fetchall()


def read_split_rows(whole: FamilyMember) -> Iterator[OpenMessage]:
    """The rows of a split message that are still stored and readable. Blocks."""
    with open_reader(whole.store, seconds=600.0) as reader:
        rows = reader.query(lambda db: [row for (row,) in db.execute(_PARTS, (whole.message.row,))])
        for batch in batched(rows, 50, strict=False):
            for part in filter(has_body, reader.query(stored_messages, batch, partial(body_file_of, whole.store))):
                with suppress(BodyDamaged):
                    yield from divide_part(part, read_body(part)) or [part]


def read_split_members(whole: FamilyMember) -> Iterator[FamilyMember]:
    """The rows of a split message that are still stored and readable, each with its deliveries. Blocks."""
    with open_reader(whole.store, seconds=600.0) as reader:
        rows = reader.query(lambda db: [row for (row,) in db.execute(_PARTS, (whole.message.row,))])
        for batch in batched(rows, 50, strict=False):
            for family in reader.query(_read_batch, batch):
                with suppress(BodyDamaged):
                    yield from divide_head(family)


def _read_batch(db: sqlite3.Connection, rows: Sequence[int]) -> list[Family]:
    return list(filter(None, map(FamilyReader(db).read_family, rows)))


def are_all_rows_done(whole: FamilyMember) -> bool:
    """Whether each row of a split message is still stored, and has been delivered, also by later routes. Blocks.

    A row that was published does not count, because a subscriber may still hold it.
    """
    with open_reader(whole.store, seconds=600.0) as reader:
        stored = reader.query(select_value, _STORED_ROWS, (whole.message.row,))
        undelivered = reader.query(lambda db: db.execute(_MAY_BE_UNDELIVERED, (whole.message.row,)).fetchall())
    return stored == whole.message.parts_done and not undelivered


def has_body(message: OpenMessage) -> bool:
    return message.body is not None or message.body_file is not None


def part_of(member: FamilyMember) -> int | None:
    """For a split row that has got a message of its own, returns the row ID of the part that it came from; else
    None.
    """
    rows = DeliveryRows.of(member.sent[0].delivery.values) if member.sent else None
    return (rows.part_row or None) if rows else None


def is_made_by_steps(message: OpenMessage) -> bool:
    """Whether a message is derived from another one, as a split part or an event is, so that the steps of that message
    have decided on its body.
    """
    if message.made == "source":
        return "event" in message.source and "topic" in message.source
    return message.made in ("part", *MEMBER_KINDS) and not is_successor(message)


def _has_ancestor(member: FamilyMember) -> bool:
    return not member.is_edited and is_made_by_steps(member.message)


class FamilyReader:
    """Reads a batch of stored messages, each with its ancestors and all deliveries and messages that it has caused.

    It reads common ancestors only once. With `config` it also reads the requests that its targets have built. The
    ancestors of subscribers are looked for in the `others` too.
    """

    def __init__(self, db: sqlite3.Connection, config: Config | None = None, others: Sequence[OtherStore] = ()) -> None:
        self._targets = {} if config is None else config.targets
        self._read_definition = cache(partial(definition, db))
        self._db = db
        self._store = folder_of(db)
        self._read_edits = cache(partial(last_action_times, db, "edit"))
        self._read_ancestor = cache(self._read_member)
        self._read_pruned = cache(self._read_pruned_routes)
        self._other_stores = others

    def close(self) -> None:
        """Ends the connections to other stores."""
        self._other_stores = ()

    def find_head(self, row: int) -> int:
        member = self._read_ancestor(row)
        owner = None if member is None else self._find_owner(member)
        return row if owner is None else self.find_head(owner)

    def read_family(self, row: int) -> Family | None:
        """Reads a message with its ancestors and all that it has caused. None if the message is gone, or belongs to the
        family of another one.
        """
        version = read_version(self._db, row)  # first, so that a change during the reading outdates it
        head = self._read_ancestor(row)
        if head is None or self._find_owner(head) is not None:
            return None
        return Family(
            head=head,
            ancestors=self._list_ancestors(head),
            pruned_routes=self._read_pruned(hour_of(head.message.accepted_at)),
            lost_rows=sum(self._count_lost_rows(member.message) for member in head.with_children()),
            version=version,
        )

    def read_round(self, row: int) -> Iterator[Sent]:
        """Yields the delivery in this row, unless it is gone."""
        cells = self._db.execute(f"SELECT {_SENT} FROM delivery d WHERE d.id = ?", (row,)).fetchall()
        return self._read_sent(list(map(_SENT.read, cells)))

    def _find_owner(self, member: FamilyMember) -> int | None:
        is_member = member.message.made in MEMBER_KINDS and not is_successor(member.message)
        owner = member.parent if is_member else None
        return owner if owner and select_value(self._db, "SELECT 1 FROM message WHERE id = ?", (owner,)) else None

    def _list_ancestors(self, member: FamilyMember) -> list[FamilyMember]:
        members = self._with_parents(member)
        while published := self._find_event_of(members[0]):
            members = published + members
        return members[:-1]

    def _with_parents(self, member: FamilyMember) -> list[FamilyMember]:
        row = member.parent if _has_ancestor(member) and member.message.made != "source" else None
        parent = self._read_ancestor(row) if row else None
        return [member] if parent is None else [*self._with_parents(parent), member]

    def _find_event_of(self, member: FamilyMember) -> list[FamilyMember]:
        """Returns the published event from which a subscriber's message was made, after the messages that led to that
        event. The publisher may have had another worker.
        """
        if member.message.made != "source" or not _has_ancestor(member):
            return []
        uid = str(member.message.source["event"])
        return self._read_event(uid) or self._read_event_elsewhere(uid)

    def _read_event(self, uid: str) -> list[FamilyMember]:
        row = find_row(self._db, uid)
        event = self._read_ancestor(row) if row else None
        return [] if event is None else self._with_parents(event)

    def _read_event_elsewhere(self, uid: str) -> list[FamilyMember]:
        for store in self._other_stores:
            found: list[FamilyMember] = []
            with suppress(StoreError), store.reading() as other:  # the comparison names a message without its ancestor
                found = FamilyReader(other)._read_event(uid)
            if found:
                return found
        return []

    def _read_member(self, row: int) -> FamilyMember | None:
        db = self._db
        end = _END.read(db.execute(f"SELECT {_END} FROM message m WHERE id = ?", (row,)).fetchone())
        messages = messages_with_answers(db, [row], partial(file_of, db))
        if end is None or not messages:
            return None
        query = f"SELECT {_SENT} FROM delivery d WHERE d.message = ? ORDER BY +d.id"
        deliveries = list(map(_SENT.read, db.execute(query, (row,)).fetchall()))
        children = [self._read_member(child) for (child,) in db.execute(_MEMBERS, (row,)).fetchall()]
        answer = read_sender_answer(db, row) if end.state == "dropped" else None
        return FamilyMember(
            message=messages[0],
            store=self._store,
            parent=end.parent,
            keys=unpack_keys(end.keys),
            state=end.state,
            cause=end.cause,
            has_reason=bool(end.reason),
            is_held=bool(end.is_held),
            is_edited=end.edited is not None,
            is_refused=answer is not None and answer.status >= 400,
            sent=list(self._read_sent([item for item in deliveries if not is_request(item.nr)])),
            asked=frozenset(item.target for item in deliveries if is_request(item.nr)),
            children=[child for child in children if child and not is_successor(child.message)],
        )

    def _read_sent(self, deliveries: Sequence[Any]) -> Iterator[Sent]:
        by_row = {item.id: item for item in deliveries}
        for stored in read_deliveries(self._db, by_row):
            cells = by_row[stored.row]
            may_be_edited = cells.edited is not None and UNEDITED_KEY not in stored.values
            edited_at = self._read_edits().get(f"delivery {stored.id}") if may_be_edited else None
            yield Sent(
                stored,
                state=cells.state,
                cause=cells.cause,
                edited_at=edited_at,
                is_replaced=cells.edited is not None,
                file=None if stored.body_file is None else file_of(self._db, stored.body_file),
                request=self._read_request(stored, cells.ended_at),
            )

    def _read_request(self, sent: StoredDelivery, ended_at: float | None) -> SentRequest:
        if not builds_request(self._targets.get(sent.target)):
            return SentRequest()
        packed = select_value(self._db, "SELECT record FROM sent WHERE delivery = ?", (sent.row,))
        recorded = None if packed is None else msgpack.decode(packed, type=SentRecord).request
        if recorded is not None and not recorded.compared:  # the note of a batch, or changed by an erasure
            recorded = None
        changes = read_history(self._db, 1, ended_at) if recorded is None and ended_at is not None else []
        if not changes:
            return SentRequest(recorded)
        name = changes[0].plan.after
        return SentRequest(config_hash=name, definition=self._read_definition(name))

    def _read_pruned_routes(self, hour: int) -> frozenset[str]:
        """Returns the routes whose messages of this hour have been pruned, in part or whole. Old entries of the
        accounting are kept under the first hour of their day.
        """
        return frozenset(name for (name,) in self._db.execute(_PRUNED, (hour, hour // 24 * 24)).fetchall())

    def _count_lost_rows(self, whole: OpenMessage) -> int:
        if not whole.parts_done:
            return 0
        delivered, duplicates = unpack_values(whole.trace or None).get(UNSTORED_KEY, (0, 0))
        if whole.route not in self._read_pruned(hour_of(whole.accepted_at)):
            return int(delivered)
        parts = self._db.execute("SELECT trace FROM message WHERE parent = ? AND made = 'part'", (whole.row,))
        joined = (read_part_rows(trace) for (trace,) in parts)
        stored = sum(1 if rows is None else len(rows.index_steps) for rows in joined)
        return max(0, whole.parts_done - int(duplicates) - stored)


def divide_head(family: Family) -> list[FamilyMember]:
    """Divides a stored message that holds several rows of a split into one message for each row, as if each were stored
    alone.

    Any other main message of a family is returned as it is. Raises BodyDamaged and OSError.
    """
    head = family.head
    joined = read_part_rows(head.message.trace)
    if joined is None or not has_body(head.message):
        return [head]
    messages = divide_part(head.message, read_body(head.message))
    shares = [_divide_sent(sent, len(messages)) for sent in head.sent]
    rows = []
    for at, message in enumerate(messages):
        sent = [share[at] for share in shares if at in share]
        rows.append(replace(head, message=message, sent=sent, keys=keys_of_rows(head.keys, joined, range(at, at + 1))))
    return rows


def _divide_sent(sent: Sent, count: int) -> dict[int, Sent]:
    """Divides a stored delivery with several rows of a split into one delivery for each row, by position. A row that
    was moved to a message of its own counts as dropped here, until that message says more.
    """
    rows = DeliveryRows.of(sent.delivery.values)
    if rows is None or rows.layout is None:
        return dict.fromkeys(range(count), replace(sent, delivery=replace(sent.delivery, content=None), file=None))
    bodies = sent.read_rows(rows.layout)
    shares = {}
    for at in rows.sent_positions():
        shares[at] = replace(sent, delivery=replace(sent.delivery, content=bodies[at]), file=None, position=at)
    if not sent.delivery.round:
        shares |= {at: replace(sent, state="dropped", position=at) for at in rows.left}
    return shares
