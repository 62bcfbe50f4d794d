"""Equal rows of a lookup count once, and different rows of a database hold only the messages of their key."""

import pytest

from esb.config.sections.tables.lookups import RowIndexer, write_result
from esb.errors import MessageError
from esb.testing.harness import open_harness


async def test_equal_rows_of_a_file_count_once() -> None:
    text = 'esb = 2\ndefaults.owner = "a"\nlookup.t = { csv = "t.csv", key = "no" }'
    async with open_harness(text, files={"lookups/t.csv": "no,name\nC1,Halm\nC2,Nord\nC1,Halm\n"}) as bus:
        assert list(bus.bus.config.lookups["t"].rows) == [("C1",), ("C2",)]


def test_only_the_key_with_different_rows_of_a_query_is_refused() -> None:
    rows = [("AB", "1"), ("AB", "1"), ("CD", "2"), ("CD", "3"), ("EF", "4")]
    indexed = RowIndexer("t", ("key",), "n", ())(write_result(("key", "n"), rows))
    assert [indexed.table.find(key) for key in ("AB", "EF")] == ["1", "4"]
    assert list(indexed.cells["EF",]) == ["EF", "4"]
    for key in ("CD", "cd"):
        with pytest.raises(MessageError, match='different rows for "CD"'):
            indexed.table.find(key, "a default")
