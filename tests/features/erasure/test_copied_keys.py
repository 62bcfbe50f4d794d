"""An erasure reaches the copy of a key that another worker has taken over."""

import sqlite3
from contextlib import closing

from esb.features.erasure.store import traces
from esb.features.erasure.store.family import Family, RelatedMessage

TABLES = """CREATE TABLE keyring (key); CREATE TABLE delivery (holder);
CREATE TABLE ledger (scope, key, message, answer_body);
INSERT INTO ledger VALUES ('once:r', 'a', 'shared', 'Ann and Bob'), ('once:r', 'b', 'other', 'Bob');"""


def test_the_copied_key_of_a_shared_message_stays_without_its_reply():
    shared = {1: RelatedMessage(1, "shared", "source", "r", "done", None, None, "", is_erased=False)}
    with closing(sqlite3.connect(":memory:")) as first, closing(sqlite3.connect(":memory:")) as second:
        first.executescript(TABLES)
        second.executescript(TABLES)
        traces.erase_copied_keys(second, traces.find_links(first, Family(shared=shared), shared))
        assert second.execute("SELECT key, answer_body FROM ledger").fetchall() == [("a", None), ("b", "Bob")]
