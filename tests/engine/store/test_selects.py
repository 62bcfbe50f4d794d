"""The cells of a row have the names that the text of its columns gives them."""

import sqlite3
from contextlib import closing

import pytest

from esb.engine.store.sqlite.selects import Columns, select_value


def test_a_cell_is_named_by_its_column_or_its_alias() -> None:
    columns = Columns("t.a, coalesce(max(t.a, 5), 0) AS most,\nb")
    with closing(sqlite3.connect(":memory:")) as db:
        cells = db.execute(f"SELECT {columns} FROM (SELECT 1 AS a, 2 AS b) t").fetchone()
    row = columns.read(cells)
    assert (row.a, row.most, row.b, columns.read(None)) == (1, 5, 2, None)
    assert (columns.positions("b", "a"), columns.replace(cells, most=7)) == ([2, 0], (1, 7, 2))


@pytest.mark.parametrize("sql", ["d.state, m.state", "a, (SELECT 1)"])
def test_a_column_without_a_name_of_its_own_is_refused(sql: str) -> None:
    with pytest.raises(ValueError, match="a name of its own"):
        Columns(sql)


def test_a_single_value_is_none_without_a_row() -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        assert [select_value(db, "SELECT 0 WHERE ?", (found,)) for found in (True, False)] == [0, None]
