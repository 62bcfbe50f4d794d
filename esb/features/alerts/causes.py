"""The causes of held items: the groups that `esb held` lists, with the names that a notification may have."""

import hashlib
import sqlite3
from collections import Counter

from esb.admin.api.merge_rules import Identity, Latest
from esb.admin.api.name_fields import SubjectName
from esb.admin.serializers import format_time
from esb.admin.store.dead_letter_queries import group_dead_letters
from esb.admin.store.held_causes import MAX_CAUSES, CauseNames, name_cause
from esb.features.alerts.records import HELD_QUEUES
from esb.message.masking import Mask


class HeldCause(CauseNames):
    """A group of held items with one cause, as an alert names it.

    `id` is a hash, because the name of a group has words of its reason. The names are those of the newest item.
    """

    id: Identity[str]
    subject: SubjectName
    condition: str
    count: int
    last: Latest[str]


def read_causes(db: sqlite3.Connection, mask: Mask) -> list[HeldCause]:
    """The newest causes of each route and target, without outdated items."""
    groups = [(kind, group) for kind, queue in HELD_QUEUES for group in group_dead_letters(db, queue)]
    groups = [(kind, group) for kind, group in groups if group.count > group.outdated]
    found: list[HeldCause] = []
    counts = Counter[str]()
    for kind, group in sorted(groups, key=lambda item: -item[1].last):
        subject = f"target.{group.target}" if group.target else f"route.{group.route}"
        counts[subject] += 1
        if counts[subject] <= MAX_CAUSES:
            found.append(
                {
                    **name_cause(db, group.example, mask),
                    "id": hashlib.sha256(f"{kind} {group.fingerprint}".encode(errors="replace")).hexdigest()[:12],
                    "subject": subject,
                    "condition": kind,
                    "count": group.count - group.outdated,
                    "last": format_time(group.last),
                }
            )
    return found
