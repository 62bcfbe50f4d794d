"""Removes what erased messages have left outside their own rows: keys, responses, examples and reasons."""

import hashlib
import sqlite3
from collections.abc import Collection, Mapping

import msgspec

from esb.engine.store import journal_chain
from esb.engine.store.encryption.key_names import read_names, stored_name, stored_names
from esb.engine.store.outbox.idempotency.ledger import IS_KEY
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.uid_index import find_row
from esb.features.erasure.store.family import Family, RelatedMessage
from esb.features.erasure.store.subject import ERASED, Subject
from esb.features.replay import records

_REQUESTS = ("view payloads", "view keys", "refused login", "refused request")
"""The kinds of records whose object has the path of a request, such as `/trace/KEY`."""

_IN = "(SELECT value FROM json_each(:listed))"
_KEYS = f"""SELECT scope, key FROM ledger WHERE message IN (:uid, 'faulty:' || :uid) AND {IS_KEY}
UNION SELECT scope, key FROM ledger WHERE message_row = :row"""
_HAS_ONCE_KEY = f"SELECT 1 FROM ledger WHERE message = ? AND {IS_KEY} AND +scope GLOB 'once:*'"
_CLAIM_LINK = "claim:"
"""Leads to the key that a released message has claimed at another worker."""
_HAS_REPLY = f"SELECT 1 FROM ledger WHERE message = ? AND {IS_KEY} AND answer_body IS NOT NULL"
_REPLY_LINK = "stored-reply:"
"""Leads to a reply that another worker has copied together with its key."""
_SENT_ELSEWHERE = "SELECT 1 FROM delivery WHERE message = ? AND (holder IS NOT NULL OR attempts > 0) LIMIT 1"


def find_links(db: sqlite3.Connection, family: Family, erased: Mapping[int, RelatedMessage]) -> set[str]:
    """Returns references by which other workers and nodes find their data of these messages: delivery receipts, and
    copies of idempotency keys.
    """
    own = [item for item in erased.values() if item.row in family.own]
    links = {_CLAIM_LINK + item.uid for item in own if db.execute(_HAS_ONCE_KEY, (item.uid,)).fetchone()}
    links |= {_REPLY_LINK + item.uid for item in erased.values() if db.execute(_HAS_REPLY, (item.uid,)).fetchone()}
    if db.execute("SELECT 1 FROM keyring UNION ALL SELECT 1 FROM delivery WHERE holder IS NOT NULL").fetchone() is None:
        return links
    links |= {f"receipt:{item.uid}" for item in erased.values() if db.execute(_SENT_ELSEWHERE, (item.row,)).fetchone()}
    return links | {_key_link(*key) for item in own for key in _read_keys(db, item)}


def _read_keys(db: sqlite3.Connection, member: RelatedMessage) -> list[tuple[str, str]]:
    return read_names(db, _KEYS, {"uid": member.uid, "row": member.row})


def _key_link(scope: str, key: str) -> str:
    plain = msgspec.json.encode([scope, key])
    return f"key:{hashlib.sha256(plain).hexdigest()}"


def erase_keys(db: sqlite3.Connection, member: RelatedMessage, *, is_own: bool) -> None:
    """Deletes the idempotency keys and source message ids of a message. A shared one keeps them, so that the other
    people's rows are not sent twice, and loses the stored reply or reason."""
    for scope, key in _read_keys(db, member):
        name = stored_name(db, (scope, key))
        if is_own:
            db.execute("DELETE FROM ledger WHERE scope = ? AND key = ?", name)
            db.execute("DELETE FROM keyring WHERE scope = ? AND key = ?", stored_name(db, (scope, key), "keyring"))
        else:
            column = "sha256" if scope.startswith("faulty:") else "answer_body"
            db.execute(f"UPDATE ledger SET {column} = NULL WHERE scope = ? AND key = ?", name)


def erase_copied_keys(db: sqlite3.Connection, links: Collection[str]) -> None:
    """Deletes this store's copies of the keys and replies that other nodes or workers erase."""
    claimed = [link.removeprefix(_CLAIM_LINK) for link in links if link.startswith(_CLAIM_LINK)]
    foreign = [(uid,) for uid in claimed if find_row(db, uid) is None]
    db.executemany(f"DELETE FROM ledger WHERE message = ? AND {IS_KEY}", foreign)
    replied = [(link.removeprefix(_REPLY_LINK),) for link in links if link.startswith(_REPLY_LINK)]
    db.executemany(f"UPDATE ledger SET answer_body = NULL WHERE message = ? AND {IS_KEY}", replied)
    if any(link.startswith("key:") for link in links):
        found = [key for key in read_names(db, "SELECT scope, key FROM keyring") if _key_link(*key) in links]
        db.executemany("DELETE FROM keyring WHERE scope = ? AND key = ?", stored_names(db, found, "keyring"))


def erase_reports(transaction: Transaction, uids: Collection[str]) -> None:
    """Deletes the responses and reasons in comparisons of targets, acknowledgements and replays."""
    db = transaction.db
    given = _listed(uids)
    db.execute(f"DELETE FROM heard WHERE message IN {_IN}", given)
    db.execute(f"UPDATE comparison SET example = '' WHERE message IN {_IN}", given)
    answered = db.execute("SELECT id, messages FROM awaited WHERE reason <> ''").fetchall()
    named = [(ERASED, name) for name, messages in answered if any(uid in uids for uid in messages.split())]
    db.executemany("UPDATE awaited SET reason = ? WHERE id = ?", named)
    records.replace_reasons(transaction, uids, ERASED)


def erase_from_journal(transaction: Transaction, subject: Subject, uids: Collection[str], actor: str) -> int:
    """Removes the value from the reasons that people have given, and from the paths of views and refused requests.
    Returns the number of records. A short value is in many reasons by chance, and is removed only from those about
    these messages."""
    count = 0
    condition = f"(why <> '' OR what IN {_REQUESTS}) AND NOT {journal_chain.IS_CHAIN_ACTION}"
    for item in journal_chain.read_records(transaction.db, condition):
        is_distinct = subject.is_distinct
        has_reason = subject.is_in(item.why) and (is_distinct or item.object.partition(" ")[2][:36] in uids)
        has_path = item.what in _REQUESTS and subject.is_in(item.object)
        has_path = has_path and (is_distinct or f"/{subject.value} " in f"{item.object} ")
        if has_reason or has_path:
            object = subject.removed_from(item.object) if has_path else item.object
            why = subject.removed_from(item.why) if has_reason else item.why
            journal_chain.redact_record(transaction, item.row, object, why, actor)
            count += 1
    return count


def _listed(items: Collection[object]) -> dict[str, str]:
    return {"listed": msgspec.json.encode(list(items)).decode()}
