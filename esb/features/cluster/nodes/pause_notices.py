"""Turns stored pauses into notices for the group. A bus that runs alone makes none."""

import sqlite3

from esb.engine.pauses import BEFORE_ALL
from esb.engine.peers import CONNECTION_PREFIX, GroupNotice
from esb.engine.register.saved_positions import LEFT_BEHIND
from esb.engine.store.pause_table import read_pause_time, read_pauses
from esb.engine.store.records import StoredPause
from esb.engine.store.restored_copy import RESTORE_ACTOR

PAUSE_PREFIXES = frozendict({"target": "", "route": "", "connection": CONNECTION_PREFIX})
"""The scopes of the pauses that hold for the group, and how their names begin in a notice."""


def read_operator_pauses(db: sqlite3.Connection) -> dict[StoredPause, GroupNotice]:
    """Reads the pauses that operators have set in this store, each with the notice that tells other nodes of it.

    The notice has the time of the pause, because a later resume in the group must win.
    """
    found = {}
    for pause in read_pauses(db):
        if pause.scope in PAUSE_PREFIXES and pause.by not in ("bus", RESTORE_ACTOR):
            at = read_pause_time(db, pause) or BEFORE_ALL
            name = PAUSE_PREFIXES[pause.scope] + pause.name
            found[pause] = GroupNotice(pause.scope, name, at, True, pause.reason, pause.until, pause.by, pause.cause)
    return found


def read_rereading_pauses(db: sqlite3.Connection) -> list[GroupNotice]:
    """A notice for each route that is paused because it would read everything again. No member keeps such a notice:
    the pause can end by a change of the configuration, which each member makes at its own time."""
    pauses = [pause for pause in read_pauses(db) if pause.cause == LEFT_BEHIND]
    return [
        GroupNotice("route", pause.name, BEFORE_ALL, True, pause.reason, None, "bus", LEFT_BEHIND) for pause in pauses
    ]
