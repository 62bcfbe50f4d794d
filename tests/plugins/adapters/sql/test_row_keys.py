"""The key by which a statement overwrites a row is known, or `esb check` asks for an order."""

import pytest
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.row_keys import ANY_ROWS, RowKey, has_unknown_key, overwrites


@pytest.mark.parametrize(
    ("statement", "fields"),
    [
        ("UPDATE t SET a = :a WHERE t.shop = :s AND id = :id AND at < :at", ("s", "id")),
        ("UPDATE t SET version = :new WHERE id = :id AND version = :old", ("id",)),
        ("DELETE FROM t WHERE id = :id", ("id",)),
        ("INSERT INTO t (a, id) VALUES (:a, :n) ON CONFLICT (id) DO UPDATE SET a = :a", ("n",)),
        (
            "WITH l AS (INSERT INTO u (id) VALUES (:a)) INSERT INTO t (id) VALUES (:n) ON CONFLICT (id) DO UPDATE",
            ("n",),
        ),
        ("UPDATE t SET a = :a WHERE id = :id OR code = :code", ()),
        ("UPDATE t SET a = :a", ()),
        ("INSERT OR REPLACE INTO t VALUES (:id, :a)", ()),
        ("REPLACE INTO t VALUES (:id, :a)", ()),
        ("INSERT INTO t VALUES (:id, :a) ON DUPLICATE KEY UPDATE a = :a", ()),
        ("INSERT INTO t VALUES (:id) ON CONFLICT (id) DO NOTHING", None),
        ("SELECT a FROM t WHERE id = :id FOR UPDATE", None),
    ],
)
def test_a_statement_has_its_key_or_a_warning_or_overwrites_nothing(statement: str, fields: tuple[str] | None) -> None:
    options = SqlTarget(sql="sqlite:shop.db", statement=statement)
    assert overwrites(options) == (RowKey(fields, "t") if fields else None)
    assert has_unknown_key(options) == (fields == ())


def test_spellings_that_a_column_may_take_for_one_value_are_one_key() -> None:
    key = RowKey(("shop", "id"))
    assert key(b'{"shop":"a","id":7}') == key(b'{"ID":"007","shop":"A"}') != key(b'{"shop":"a","id":70}')
    assert key(b'{"shop":"a","id":-7}') == key(b'{"shop":"a","id":"-07"}') != key(b'{"shop":"a","id":"+7"}')
    assert key(b'{"shop":"a","id":0}') == key(b'{"shop":"a","id":"-0"}') == key(b'{"shop":"a","id":"+0.0"}')
    assert key(b'{"shop":"a"}') is None
    assert key(b'{"rows":[]}') == key(b"[]") == ANY_ROWS
