"""Limits the groups of held items that differ only in the words of a target."""

import sqlite3
from typing import Final

from esb.engine.store.outbox.rows import fingerprint
from esb.message.refusal_words import cause_mark

MAX_GROUPS_BY_WORDS: Final = 20
_GROUPS: Final = """SELECT DISTINCT fingerprint FROM held_group
WHERE state IN ('dead', 'parked', 'quarantined', 'unmatched') AND route = ? AND target = ?"""


def choose_group(db: sqlite3.Connection, route: str, target: str, reason: str, prefix: str = "") -> str:
    """Returns the fingerprint for an item that is held now. A message has no `target`.

    Answers with a name in them would make a group for each item. So further answers share one group, whose fingerprint
    has nothing of the words. It is also the group of the items that a release up to 2.0 has held.
    """
    own = fingerprint(reason, prefix)
    shared = own.removesuffix(cause_mark(reason))
    if shared == own:
        return own
    groups = [name for (name,) in db.execute(_GROUPS, (route, target)) if name.startswith(f"{shared} (")]
    return own if own in groups or len(groups) < MAX_GROUPS_BY_WORDS else shared
