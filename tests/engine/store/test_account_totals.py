"""The totals of the accounting are its sums over all hours, and a commit of the present hour does not write them."""

import random
import sqlite3
from contextlib import closing

import pytest
from support.old_stores import create_old_schema

from esb.engine.store.outbox.accounting import AccountingEntries
from esb.engine.store.sqlite import migrations


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        yield db


def add(db, name, hour, n):
    entries = AccountingEntries()
    entries.add(("messages", name, hour, "accepted"), n)
    entries.write(db)


@pytest.mark.slow
def test_the_totals_follow_each_change_in_any_order_of_hours(db):
    chance = random.Random(1)
    create_old_schema(db, 20)
    for step in range(400):
        if step == 30:
            assert migrations.migrate(db)
        name, hour = chance.choice("ab"), step // 40 + chance.randint(-3, 3)
        if chance.random() < 0.2:
            db.execute("DELETE FROM account WHERE name = ? AND hour = ?", (name, hour))
        else:
            add(db, name, hour, chance.randint(-2, 9))
        sums = db.execute("SELECT name, sum(n) FROM account GROUP BY 1 HAVING sum(n)").fetchall()
        assert db.execute("SELECT name, n FROM account_total WHERE n ORDER BY 1").fetchall() == sums


def test_an_entry_of_the_newest_hour_changes_one_row(db):
    migrations.create_schema(db, "node")
    add(db, "a", 1, 1)
    add(db, "a", 2, 1)
    before = db.total_changes
    add(db, "a", 2, 1)
    assert db.total_changes == before + 1
