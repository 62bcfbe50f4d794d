"""Releases the messages that wait for their turn behind one whose configuration can no longer be built.

Each of them would be parked when its turn comes, so that a key with a thousand messages would need a thousand releases.
"""

import sqlite3
from typing import Final

from esb.engine.store.outbox.facts import PLAN_AGAIN, TURN_PREFIX
from esb.engine.store.outbox.turns import lines_of
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.inherited import CONFIG_HASH

_LOST_CONFIG: Final = f"SELECT {CONFIG_HASH} FROM message m WHERE m.id = ? AND m.cause = 'no-table'"
_RELEASE: Final = f"""UPDATE message AS m SET stage = '{TURN_PREFIX}{PLAN_AGAIN}'
WHERE m.id IN (SELECT message FROM turn WHERE line = ? AND key = ?) AND m.stage GLOB '{TURN_PREFIX}*'
AND {CONFIG_HASH} = ?"""


def release_followers(db: sqlite3.Connection, row: int) -> None:
    """Lets the running configuration plan the followers of this message, if the message is parked as "no-table".

    Its followers are the later messages of its `order_by` key that the same configuration has accepted.
    """
    config_hash = select_value(db, _LOST_CONFIG, (row,))
    if config_hash:
        db.executemany(_RELEASE, [(*line, config_hash) for line in lines_of(db, [row])])
