"""Keeps the signed bytes and the receipts that prove an exchange with a partner.

Each piece is stored like a tapped copy of its message. So it is encrypted, backed up, erased and pruned with it. Where
another worker or node has the message, the piece stands alone, and its key names the message. So does the piece of a
batch, whose key also names each of its messages.
"""

import asyncio
import gzip
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.outbox.accounting import EVIDENCE_BOOK, KIND_ENTRIES, hour_of
from esb.engine.store.outbox.rows import PendingWrite, add_messages
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, NewMessage
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged import inherited
from esb.engine.store.store import Store
from esb.message.ids import derived_uid

EVIDENCE_KEY: Final = "evidence_of"
"""The business key of a piece of evidence. Its value is the id of the message."""
NAME_FIELD: Final = "evidence"
"""The field of `source` with the name of the piece."""
BATCH_FIELD: Final = "batch"
"""The field of `source` with the id of the batch, if the piece is of one."""
_MESSAGE = f"SELECT coalesce(root, id), route, caller, {inherited.CONFIG_HASH} FROM message m WHERE id = ?"


class Evidence(Struct, frozen=True, kw_only=True):
    """A piece of evidence for a message of a route. `subject` are the bytes that it is about.

    For a batch, `message_id` is its own id, and `joined` has those of its messages.
    """

    message_id: str
    route: str
    name: str
    content: bytes
    subject: bytes
    joined: Sequence[str] = ()


async def keep_evidence(store: Store, evidence: Evidence) -> None:
    """Stores a piece of evidence, and returns when it is on disk.

    Of those with one name and subject, the first is kept.

    It is packed, so that no view shows a hidden value in it. Raises StoreError.
    """
    digest = await asyncio.to_thread(lambda: sha256(evidence.subject).hexdigest())
    uid = derived_uid(evidence.message_id, NAME_FIELD, evidence.name, digest)
    if await store.query(find_row, uid) is not None:
        return
    packed = await asyncio.to_thread(gzip.compress, evidence.content, 1)
    of_batch = {BATCH_FIELD: evidence.message_id} if evidence.joined else {}
    new = NewMessage(
        uid=uid,
        made="tap",
        route=evidence.route,
        accepted_at=store.clock.now(),
        body=NewBody(data=packed, size=len(packed), media="application/gzip"),
        source={NAME_FIELD: evidence.name, **of_batch},
        keys={EVIDENCE_KEY: [evidence.message_id, *evidence.joined]},
    )
    written = await store.body_rows.write_large(new)
    is_new = await store.write(partial(_insert, new=written, message_id=evidence.message_id))
    if not is_new and written.body.file is not None:
        store.bodies.remove([written.body.file])


def _insert(transaction: Transaction, new: NewMessage, message_id: str) -> bool:
    """Inserts a piece of evidence below its message, if this store has that. Returns False if the piece is known."""
    db = transaction.db
    if find_row(db, new.uid) is not None:
        return False
    parent = find_row(db, message_id)
    root = None
    if parent is not None:
        root, route, caller, config_hash = db.execute(_MESSAGE, (parent,)).fetchone()
        new = replace(new, route=route, caller=caller, config_hash=config_hash)
    pending_write = PendingWrite(None, None)
    add_messages(pending_write, (new,), transaction.numbers, transaction.now, parent=parent, root=root)
    transaction.insert([pending_write])
    for entry in (KIND_ENTRIES[new.made], "done"):
        transaction.entries.add((EVIDENCE_BOOK, new.route, hour_of(new.accepted_at), entry))
    return True
