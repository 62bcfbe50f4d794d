"""Migrates the messages that may have passed a `resequence` step up to release 0.6.

Such a message did not record that the step had counted its number, so after a release it was a duplicate of itself. The
migration saves the little that is known in its decision log.
"""

import json
import sqlite3
from contextlib import suppress
from typing import Final

from esb.engine.store.encryption.key_records import read_current_cipher
from esb.engine.store.encryption.sealing import iter_stored, open_cell, run_sealed
from esb.engine.store.outbox.rows import pack, unpack_values
from esb.errors import StoreCorrupt
from esb.message.cipher import Cipher

_MAY_BE_COUNTED: Final = """WITH sequenced AS MATERIALIZED
(SELECT route, json_group_array(DISTINCT step) AS steps FROM state WHERE step GLOB 'resequence*' GROUP BY route)
SELECT id, reason, trace, steps FROM sequenced CROSS JOIN message USING (route) WHERE cause <> 'duplicate' AND id IN
(SELECT id FROM held WHERE target = ''
UNION SELECT id FROM message WHERE stage <> '' AND (stage = 'release' OR stage GLOB 'remote:*'))"""
_LATE: Final = "late: number "


def convert(db: sqlite3.Connection, cipher: Cipher) -> None:
    """Records in the decision log of older messages that they may have passed a `resequence` step, as `known_to` or
    else as `held_in`.
    """
    current = read_current_cipher(db, cipher)
    for row, reason, trace, listed in iter_stored(db, _MAY_BE_COUNTED, ()):
        with suppress(StoreCorrupt):  # each query of the row reports the damage
            decisions = unpack_values(open_cell(cipher, trace) or None)
            if "known_to" in decisions:
                continue
            steps = json.loads(listed)
            if len(steps) == 1 and cipher.open_text(reason).startswith(_LATE):
                decisions["known_to"] = steps
            else:
                decisions["held_in"] = decisions.get("step", "")
            run_sealed(db, "UPDATE message SET trace = ? WHERE id = ?", (current.seal(pack(decisions)), row))
