"""Warns if the correction of a held message cannot reach the messages that a route which it has called has passed
on.
"""

import sqlite3
from collections.abc import Iterator, Sequence

from esb.admin.store.dead_letter_queries import DeadLetter
from esb.engine.store.staged.final_answers import read_earlier_requests
from esb.engine.store.staged.passed_work import has_joined_group, has_unfinished_successor
from esb.message.part_names import Names


def warn_of_passed_work(db: sqlite3.Connection, letters: Sequence[DeadLetter], names: Names) -> list[str]:
    """Warns of each edited message whose correction comes too late for a route that it has called: that route has
    already split, gathered or handed over the old content.
    """
    corrected = [item for item in letters if item.edited and not item.target]
    return [
        f"the correction of {item.id} does not reach what {names.shown('target', target)} has split, gathered or "
        f"handed over. Correct those messages too. The trace of the message lists them"
        for item in corrected
        for target in dict.fromkeys(_list_passing_routes(db, item.row))
    ]


def _list_passing_routes(db: sqlite3.Connection, caller: int) -> Iterator[str]:
    for request in read_earlier_requests(db, caller):
        if request.called is None or request.done:
            continue
        if has_joined_group(db, request.called) or has_unfinished_successor(db, request.called):
            yield request.target
        yield from _list_passing_routes(db, request.called)
