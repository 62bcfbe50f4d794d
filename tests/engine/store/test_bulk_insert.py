"""Rows that are inserted together arrive as they would one by one."""

import random
import sqlite3
from contextlib import closing

from esb.engine.store.sqlite.bulk_insert import MAX_STATEMENT_ROWS, BulkInsert


def test_rows_arrive_whole_and_in_order_whichever_values_they_share() -> None:
    dice = random.Random(3)
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE t (a INTEGER, b TEXT, c BLOB, d REAL) STRICT")
        for count in (0, 1, 2, 3, 5, 64, 65, MAX_STATEMENT_ROWS, MAX_STATEMENT_ROWS + 1, 600):
            insert, wanted = BulkInsert("t (a, b, c, d)"), []
            for _ in range(4):
                values = ([0, 7, None], ["", "a\0b", "0", None], [b"", b"\0", None], [0.0, 0.1, None])
                choices = [dice.sample(column, dice.choice([1, 1, 3])) for column in values]
                rows = [tuple(dice.choice(column) for column in choices) for _ in range(count)]
                insert.insert(db, rows)
                wanted += rows
            assert db.execute("SELECT * FROM t ORDER BY rowid").fetchall() == wanted
            db.execute("DELETE FROM t")
