"""Finds the stored messages that no plan of another message makes again: responses, copies of dead letters, and the
results of aggregations. A comparison takes them from the store."""

import json
import sqlite3
from collections.abc import Collection
from typing import Final

from esb.dry_run.replan import Replanner
from esb.engine.store.outbox.accounting import IS_PROBE
from esb.engine.store.staged.stages import OpenMessage

_NEWEST: Final = f"""SELECT id FROM message WHERE id > ? AND made IN ('route', 'gathered') AND NOT ({IS_PROBE})
AND route IN (SELECT value FROM json_each(?)) ORDER BY id DESC LIMIT ?"""


def routes_with_successors(replanner: Replanner) -> set[str]:
    """The routes that get responses or dead letters, or aggregate other messages than the parts of one."""
    planners = replanner.planners
    recipients = [to for planner in planners.values() for to in planner.spec.recipients]
    found = {name for to in recipients for name in (to.response, to.dead_letters) if name is not None}
    # A route that only makes the copies is unchanged, and so has no planner here.
    found.update(name for route in replanner.config.routes.values() for name in route.dead_copy_routes)
    return found | {
        name
        for name, planner in planners.items()
        if any(step.kind == "fold" and not step.step.of_parts for step in planner.route.steps)
    }


def read_successors(db: sqlite3.Connection, routes: Collection[str], after: int, limit: int) -> list[int]:
    """Returns the newest row IDs above `after` of messages in these routes that may be responses, copies of dead
    letters or results of aggregations.
    """
    return [row for (row,) in db.execute(_NEWEST, (after, json.dumps(sorted(routes)), limit))] if routes else []


def is_successor(row: OpenMessage) -> bool:
    """Whether a stored message is the result of an aggregation, or came from a delivery of its parent, as a response or
    the copy of a dead letter does. The id of a delivery begins with that of its message.
    """
    return row.made == "gathered" or str(row.source.get("delivery")).startswith(f"{row.parent}.")
