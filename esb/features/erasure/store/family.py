"""Finds the messages that have data of a subject. Never writes.

A message is the subject's own when it has the key with no other value, or is made of own messages only. It is shared
when it may have other people's data too: the file of which a part has the key, or a group with one such member.
"""

import sqlite3
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

from msgspec import Struct

from esb.admin.store import message_queries
from esb.engine.store.evidence import BATCH_FIELD, EVIDENCE_KEY
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.rows import HELD_STATES, unpack_keys, unpack_values
from esb.engine.store.parts.registry import require_alone
from esb.engine.store.records import BusinessKeys
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited
from esb.engine.store.staged.key_owners import KEY_OWNER_PREFIX, forwarded_id
from esb.errors import StoreError
from esb.features.erasure.store.subject import Subject
from esb.features.erasure.store.tokens import Tokens
from esb.groups import group_by
from esb.message.csv.joined_rows import PartRows, read_part_rows
from esb.message.values.value_rules import usual_spellings

MAX_SEARCHED_BYTES: Final = 64_000_000
"""A larger body without the key is not searched for the value."""

_MEMBER = """SELECT m.id, m.uid, m.made, m.route, m.state, m.parent, m.keys, f.gathered_into, f.cause
FROM message m LEFT JOIN message_facts f ON f.id = m.id"""
_CONTENT = f"""SELECT {inherited.HEADERS}, {inherited.SOURCE}, {body_table.content()}, b.size FROM message m
LEFT JOIN body b ON b.id IN (m.body, m.edited) WHERE m.id = ?"""
_WITHOUT_KEYS = f"""{_MEMBER} WHERE (m.state IN {(*HELD_STATES, "dropped")} OR m.stage <> '')
AND m.made IN ('source', 'route', 'part')"""
_GATHERED_PARTS = f"{_MEMBER} JOIN message p ON p.id = m.parent WHERE p.parent = ? AND m.made = 'gathered'"
_TO_KEY_OWNER = f"SELECT target, nr, round FROM delivery WHERE message = ? AND target GLOB '{KEY_OWNER_PREFIX}*'"


class Sources(Struct, frozen=True):
    """What the search for a subject needs to know of the configuration, with the files of the bodies.

    - `keyed_routes` has, for each key, the routes whose messages get it, there or in a later route.
    - `splitting_routes` has, for each key, the routes whose parts get it.
    - `subscribers` are the routes that read topics, and `referring` those that replace bodies by references.
    - With `has_evidence` a message may have evidence in another store.
    - `answering_by_place` are the targets with `each`.
    - The key 100.0 is the key 100, except for the `text_keys`, which may be declared texts.
    - `late_keys` are computed for rows that were stored without them.
    """

    bodies: BodyFiles
    keyed_routes: dict[str, set[str]] = {}
    subscribers: Collection[str] = ()
    referring: Collection[str] = ()
    has_evidence: bool = False
    splitting_routes: dict[str, set[str]] = {}
    answering_by_place: Collection[str] = ()
    text_keys: Collection[str] = ()
    late_keys: Mapping[int, BusinessKeys] = {}
    tokens: Tokens = Tokens()

    def spellings_of(self, subject: Subject) -> set[str]:
        """The texts under which the subject's key may be stored, with their tokens and hashes."""
        texts = subject.spellings.union(() if subject.name in self.text_keys else usual_spellings(subject.value))
        return texts | self.tokens.compute(texts)


class RelatedMessage(NamedTuple):
    """A stored message, as the search for a subject sees it. `values` are its values of the subject's key, or None when
    it has no key of that name.
    """

    row: int
    uid: str
    made: str
    route: str
    state: str
    parent: int | None
    values: frozenset[str] | None
    gathered_into: str
    is_erased: bool


class Family(Struct, frozen=True):
    """The stored messages with one person's data, by their rows: the person's `own`, and those `shared` with other
    people.

    `links` lead another store to the messages that it has made of these. `wholes` are the rows of split messages of
    which the person's parts are known.
    """

    own: dict[int, RelatedMessage] = {}
    shared: dict[int, RelatedMessage] = {}
    wholes: set[int] = set()
    links: set[str] = set()


def find_family(db: sqlite3.Connection, sources: Sources, subject: Subject) -> Family:
    """All messages of the subject."""
    search = FamilySearch(db, sources, subject)
    search.add_keyed()
    return search.finish()


class FamilySearch:
    """Collects the messages of a subject. It goes from the messages with the key up to their ancestors, and then down
    to all that was made of these.
    """

    def __init__(self, db: sqlite3.Connection, sources: Sources, subject: Subject) -> None:
        self._db = db
        self._sources = sources
        self._subject = subject
        self._spellings = sources.spellings_of(subject)
        self._splitting = sources.splitting_routes.get(subject.name, ())
        self._family = Family()
        self._upward: list[RelatedMessage] = []
        self._downward: list[RelatedMessage] = []
        self._followed: set[str] = set()
        self._own_members: Counter[str] = Counter()

    def add_keyed(self) -> None:
        """Starts the search with the messages that have the person's business key.

        It also adds those that contain the value and have not got their keys.
        """
        name = self._subject.name
        keyed = [
            message.row
            for value in self._spellings
            for message in message_queries.messages(self._db, key=f"{name}={value}", limit=-1)
        ]
        keyed_late = [
            row
            for row, keys in self._sources.late_keys.items()
            if not self._spellings.isdisjoint(_as_set(keys.get(name)) or ())
        ]
        for row in (*keyed, *keyed_late):
            for member in filter(self._has_value, self._read("WHERE m.id = ?", row)):
                self._add_with_ancestors(member, is_own=True)
        if routes := self._sources.keyed_routes.get(name):
            for member in self._select(_WITHOUT_KEYS):
                lacks_key = member.route in (self._splitting if member.made == "part" else routes)
                if lacks_key and member.values is None and self._names_value(member):
                    self._add_with_ancestors(member, is_own=False)
                    if member.route in self._splitting:
                        self._family.wholes.add(member.row)

    def add_known(self, own: Iterable[int], shared: Iterable[int], wholes: Iterable[int]) -> None:
        """Adds the messages that an earlier search has found, by their rows, without the messages that they were made
        from.
        """
        self._family.wholes.update(wholes)
        for rows, is_own in ((own, True), (shared, False)):
            for member in (member for row in rows for member in self._read("WHERE m.id = ?", row)):
                self._add(member, is_own=is_own)

    def follow(self, link: str) -> None:
        """Adds the messages that a reference `KIND:UID`, as from the search in another store, leads to. Unknown kinds
        are ignored.
        """
        if link in self._followed:
            return
        self._followed.add(link)
        kind, _, uid = link.partition(":")
        if kind in ("own-event", "shared-event"):
            for member in self._subscribed.get(uid, ()):
                self._add_copy(member, is_own=kind == "own-event")
        if kind in ("own-evidence", "shared-evidence"):
            for piece in message_queries.messages(self._db, key=f"{EVIDENCE_KEY}={uid}", limit=-1):
                for member in self._read("WHERE m.id = ?", piece.row):
                    self._add(member, is_own=kind == "own-evidence" and BATCH_FIELD not in self._source_of(member.row))
        if kind in ("own", "shared", "origin"):
            for member in self._read(f"WHERE m.id = {ROW_OF_UID}", uid):
                if kind == "origin":
                    self._add_with_ancestors(member, is_own=False)
                else:
                    self._add_copy(member, is_own=kind == "own")

    def finish(self) -> Family:
        """Follows the found messages to their ancestors and to all that was made of them, and returns the result.

        Ancestors come first: they decide which parts of a split message are of other people.
        """
        while self._upward or self._downward:
            if self._upward:
                self._add_ancestors(self._upward.pop())
            else:
                self._add_successors(self._downward.pop())
        require_alone(self._db, [*self._family.own, *self._family.shared])
        return self._family

    def _add(self, member: RelatedMessage, *, is_own: bool) -> None:
        own = self._family.own
        shared = self._family.shared
        is_own = is_own and (member.values or frozenset()) <= self._spellings and not self._has_others(member)
        is_own = is_own and not self._may_have_unkeyed_rows(member)
        if member.row in own or (member.row in shared and not is_own):
            return
        shared.pop(member.row, None)
        (own if is_own else shared)[member.row] = member
        self._downward.append(member)
        if is_own and member.gathered_into:
            self._own_members[member.gathered_into] += 1

    def _add_with_ancestors(self, member: RelatedMessage, *, is_own: bool) -> None:
        self._add(member, is_own=is_own)
        if (mark := f"up:{member.row}") not in self._followed:
            self._followed.add(mark)
            self._upward.append(member)

    def _add_copy(self, member: RelatedMessage, *, is_own: bool) -> None:
        """Adds a message that is derived from one already found, unless it is only another person's."""
        if self._has_value(member):
            self._add(member, is_own=True)
        elif member.values is None or (is_own and member.made != "part") or self._names_value(member):
            self._add(member, is_own=is_own)

    def _link(self, link: str) -> None:
        self._family.links.add(link)
        self.follow(link)

    def _add_ancestors(self, member: RelatedMessage) -> None:
        ancestors = [] if member.parent is None else self._read("WHERE m.id = ?", member.parent)
        members = self._gathered.get(member.uid) if member.made == "gathered" else None
        if members:
            ancestors = [item for item in members if self._has_value(item) or self._names_value(item)]
            ancestors = ancestors or [item for item in members if item.values is None]
        elif member.made == "part" and member.parent is not None:
            self._family.wholes.add(member.parent)
        elif member.made == "source":
            event = self._source_of(member.row).get("event")
            if event:
                self._link(f"origin:{event}")
        for ancestor in ancestors:
            self._add_with_ancestors(ancestor, is_own=False)

    def _add_successors(self, member: RelatedMessage) -> None:
        is_own = member.row in self._family.own
        kind = "own" if is_own else "shared"
        has_known_parts = not is_own and member.row in self._family.wholes
        has_only_value = member.values is not None and member.values <= self._spellings
        for child in self._read("WHERE m.parent = ?", member.row):
            if child.made == "part" and has_known_parts and child.values is None:
                if not self._is_of_another(child) and (has_only_value or self._names_value(child)):
                    self._add(child, is_own=False)
            elif child.made != "gathered":
                self._add_copy(child, is_own=is_own)
            elif member.state != "gathered":  # it has the headers of this message, and the items of others
                self._add(child, is_own=is_own and member.state == "split")
        if has_known_parts:  # its message has the reason of a part that failed
            for made in filter(self._names_value, self._select(_GATHERED_PARTS, member.row)):
                self._add(made, is_own=False)
        if member.gathered_into:
            for made in self._read(f"WHERE m.id = {ROW_OF_UID}", member.gathered_into):
                count = self._source_of(made.row).get("gathered", {}).get("count")
                self._add(made, is_own=self._own_members[made.uid] == count)
        if self._sources.has_evidence and member.made != "tap":
            self._link(f"{kind}-evidence:{member.uid}")
        if member.made == "event":
            self._link(f"{kind}-event:{member.uid}")
        for target, nr, round_ in self._db.execute(_TO_KEY_OWNER, (member.row,)).fetchall():
            self._link(f"{kind}:{forwarded_id(delivery_id(member.uid, target, nr, round_))}")

    def _has_value(self, member: RelatedMessage) -> bool:
        return not self._spellings.isdisjoint(member.values or ())

    def _may_have_unkeyed_rows(self, member: RelatedMessage) -> bool:
        """Whether a part with the key may also have rows without it, which may be other people's.

        Rows with and without a key share a part if the route got that key later.
        """
        rows = None if member.values is None else self._rows_of(member)
        return rows is not None and self._subject.name not in rows.keys

    def _rows_of(self, member: RelatedMessage) -> PartRows | None:
        query = "SELECT trace FROM message WHERE id = ?"
        return read_part_rows(select_value(self._db, query, (member.row,))) if member.made == "part" else None

    def _has_others(self, member: RelatedMessage) -> bool:
        """Whether a message has data of other people whatever its key: its parts get keys of their own, or it is a
        copy of a group with such members."""
        if member.made not in ("part", "gathered") and member.route in self._splitting:
            return True
        ancestor = member
        while ancestor.made not in ("part", "gathered") and ancestor.parent is not None:
            found = self._read("WHERE m.id = ?", ancestor.parent)
            if not found or found[0].row in self._family.own:
                return False
            ancestor = found[0]
        if ancestor.made != "gathered" or (ancestor is member and member.values is None):
            return False
        count: int | None = self._source_of(ancestor.row).get("gathered", {}).get("count")
        return count != sum(map(self._is_of_subject, self._gathered.get(ancestor.uid, ())))

    def _is_of_subject(self, member: RelatedMessage) -> bool:
        return self._names_value(member) if member.values is None else member.values <= self._spellings

    def _is_of_another(self, part: RelatedMessage) -> bool:
        """Whether a part of a split message is another person's: it was handed to a route in which it has that one's
        key.
        """
        keyed = [child for child in self._read("WHERE m.parent = ?", part.row) if child.values is not None]
        return bool(keyed) and not any(map(self._has_value, keyed))

    def _names_value(self, member: RelatedMessage) -> bool:
        """Whether the value that identifies the person occurs in a message's headers, source fields or body.

        A part of a split message with another person's key is judged by its key alone.
        """
        if member.made == "part" and member.values is not None:
            return False
        return any(
            self._subject.is_in([unpack_values(headers), unpack_values(source), data])
            or (file is not None and size <= MAX_SEARCHED_BYTES and self._file_names_value(file))
            for headers, source, data, file, size in self._db.execute(_CONTENT, (member.row,)).fetchall()
        )

    def _file_names_value(self, file: str) -> bool:
        try:
            return self._subject.is_in(self._sources.bodies.read(file))
        except StoreError:  # it was pruned just now
            return False

    def _source_of(self, row: int) -> dict[str, Any]:
        return unpack_values(select_value(self._db, f"SELECT {inherited.SOURCE} FROM message m WHERE id = ?", (row,)))

    @cached_property
    def _gathered(self) -> dict[str, list[RelatedMessage]]:
        """The messages that were aggregated, by the uid of the message that they were combined into."""
        return group_by(self._select(f"{_MEMBER} WHERE m.state = 'gathered'"), lambda member: member.gathered_into)

    @cached_property
    def _subscribed(self) -> dict[str, list[RelatedMessage]]:
        """The messages of subscribers, by the uid of their event."""
        query = f"{_MEMBER} WHERE m.made = 'source' AND m.route = ?"
        members = (member for route in self._sources.subscribers for member in self._select(query, route))
        return group_by(members, lambda member: str(self._source_of(member.row).get("event")))

    def _read(self, condition: str, value: object) -> list[RelatedMessage]:
        return list(self._select(f"{_MEMBER} {condition}", value))

    def _select(self, query: str, *values: object) -> Iterator[RelatedMessage]:
        for row, uid, made, route, state, parent, keys, gathered_into, cause in self._db.execute(query, values):
            found = {**self._sources.late_keys.get(row, {}), **unpack_keys(keys)}.get(self._subject.name)
            yield RelatedMessage(row, uid, made, route, state, parent, _as_set(found), gathered_into, cause == "erased")


def _as_set(value: str | Sequence[str] | None) -> frozenset[str] | None:
    """Returns the values of a business key as a set, or None if it has none. An empty value names nobody."""
    return frozenset(filter(None, [value] if isinstance(value, str) else value or ())) or None
