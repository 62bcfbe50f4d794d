"""Looks up which source message ids a route has already received, and the hash of the body that came with each."""

import hashlib
import sqlite3
from collections.abc import Iterator, Sequence

import msgspec

from esb.engine.store.encryption.key_names import SOURCE_ID_SCOPE, stored_names
from esb.engine.store.outbox.idempotency.registration import DIGEST_BYTES
from esb.engine.store.outbox.idempotency.source_ids import row_key
from esb.engine.store.sqlite import body_table, uid_index
from esb.message.ids import uid_of_source_id
from esb.message.source_names import seed_at_source, source_number

_DIGESTS = """SELECT l.key, l.sha256 FROM json_each(?2) listed
CROSS JOIN ledger l ON l.scope = ?1 AND l.key = listed.value WHERE l.sha256 IS NOT NULL"""
_BODIES = f"""SELECT m.uid, b.sha256, {body_table.content()} FROM message m JOIN body b ON b.id = m.body
WHERE m.id IN {uid_index.ROWS_OF_UIDS}"""


def find_digests(
    db: sqlite3.Connection, route: str, sources: Sequence[str], source_ids: Sequence[str]
) -> list[tuple[str, bytes]]:
    """Returns the source message ids that these sources have brought, each with the start of its body's SHA-256."""
    found: list[tuple[str, bytes]] = []
    for source in sources:
        digests = dict(_find_in_ledger(db, route, source, source_ids))
        others = [source_id for source_id in source_ids if source_id not in digests]
        digests.update(_find_in_messages(db, route, source, others))
        found += digests.items()
    return found


def _find_in_ledger(
    db: sqlite3.Connection, route: str, source: str, source_ids: Sequence[str]
) -> Iterator[tuple[str, bytes]]:
    """Yields each source message id that the ledger has for this source, with the digest of its body. It looks for both
    forms of a key, `SOURCE:ID` and `SOURCE;ROW`, which outlive the message.
    """
    names = stored_names(db, [(SOURCE_ID_SCOPE, f"{source}:{source_id}") for source_id in source_ids])
    by_key = {key: source_id for (_, key), source_id in zip(names, source_ids, strict=True)}
    by_uid = {uid_of_source_id(route, source_id): source_id for source_id in source_ids}
    for uid, row in uid_index.find_entries(db, list(by_uid)):
        by_key[row_key(source, row)] = by_uid[uid]
    for key, digest in db.execute(_DIGESTS, (SOURCE_ID_SCOPE, msgspec.json.encode(list(by_key)))):
        yield by_key[key], digest


def _find_in_messages(
    db: sqlite3.Connection, route: str, source: str, source_ids: Sequence[str]
) -> Iterator[tuple[str, bytes]]:
    """Yields each source message id whose message is stored, with the digest of its body. A message with a position has
    no entry in the ledger.
    """
    seeds = source_ids
    if source_number(source, route):
        seeds = [seed_at_source(source, source_id) for source_id in source_ids]
    by_uid = {uid_of_source_id(route, seed): source_id for seed, source_id in zip(seeds, source_ids, strict=True)}
    for uid, sha256, content, _ in db.execute(_BODIES, (msgspec.json.encode(list(by_uid)),)):
        if sha256 is not None or content is not None:
            digest = sha256 or hashlib.sha256(content).digest()
            yield by_uid[uid], digest[:DIGEST_BYTES]
