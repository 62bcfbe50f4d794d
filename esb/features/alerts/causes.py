"""The causes of held items: the groups that `esb held` lists, with the names that a notification may have."""

import hashlib
import sqlite3
from collections import Counter
from typing import Final

from esb.admin.access.redactor import Redactor
from esb.admin.api.merge_rules import Identity, Latest
from esb.admin.api.name_fields import RouteName, SubjectName
from esb.admin.messages.message_words import format_name
from esb.admin.serializers import format_time
from esb.admin.store.dead_letter_queries import group_dead_letters
from esb.admin.store.held_causes import MAX_CAUSES, MAX_NAME_CHARS, CauseNames, name_cause
from esb.config.model import Config
from esb.config.pseudonyms import build_mask
from esb.engine.store.journeys import join_keys
from esb.engine.store.outbox.rows import marking_damage
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged.replies import UID_LENGTH
from esb.features.alerts.records import HELD_QUEUES
from esb.redaction import one_line

_NEWEST: Final = Columns(f"m.keys, b.sha256, {body_table.content()}")
_READ_NEWEST: Final = f"SELECT {_NEWEST} FROM message m LEFT JOIN body b ON b.id = m.body WHERE m.id = {ROW_OF_UID}"


class HeldCause(CauseNames):
    """A group of held items with one cause, as an alert names it.

    `id` is a hash, because the name of a group has words of its reason. The names are those of the newest item, and
    `key` is its masked business key. Its `digest` stays the same when it comes again.
    """

    id: Identity[str]
    subject: SubjectName
    route: RouteName
    key: str
    digest: str
    condition: str
    count: int
    last: Latest[str]


def read_causes(db: sqlite3.Connection, config: Config) -> list[HeldCause]:
    """The newest causes of each route and target, without outdated items."""
    groups = [(kind, group) for kind, queue in HELD_QUEUES for group in group_dead_letters(db, queue)]
    groups = [(kind, group) for kind, group in groups if group.count > group.outdated]
    mask = build_mask(config)
    redactor = Redactor(config)
    found: list[HeldCause] = []
    counts = Counter[str]()
    for kind, group in sorted(groups, key=lambda item: -item[1].last):
        subject = f"target.{group.target}" if group.target else f"route.{group.route}"
        counts[subject] += 1
        if counts[subject] <= MAX_CAUSES:
            rows = marking_damage(db.execute(_READ_NEWEST, (group.example[:UID_LENGTH],))).fetchall()
            if not rows:
                continue
            newest = _NEWEST.read(rows[0])
            keys = redactor.redact_keys(group.route, join_keys(newest.keys))
            found.append(
                {
                    **name_cause(db, group.example, mask),
                    "id": hashlib.sha256(f"{kind} {group.fingerprint}".encode(errors="replace")).hexdigest()[:12],
                    "subject": subject,
                    "route": group.route,
                    "key": one_line(format_name(keys), MAX_NAME_CHARS),
                    "digest": hashlib.sha256(newest.data or newest.sha256 or b"").hexdigest()[:6],
                    "condition": kind,
                    "count": group.count - group.outdated,
                    "last": format_time(group.last),
                }
            )
    return found
