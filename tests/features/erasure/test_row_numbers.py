"""The position of a row in its file is not a value of a person, even where it has the digits of a key."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.subject_bus import call, files_with, remains

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.db]
sql = "sqlite:///shop.db"
table = "people"
[route.people]
from = { memory = "people" }
do = [{ read = "csv" }, { split = "rows", keys = { customer = "{body.id}" } }, { write = "json" }]
to = ["db"]
"""
KEY = 1012
NAME = "Qzann7"


async def erase_from(folder: Path, rows: list[str]) -> Any:
    """Delivers a file of these rows, erases the customer `KEY`, and returns the receipt."""
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.execute("CREATE TABLE people (id TEXT, name TEXT)")
    async with open_harness(CONFIG, folder=folder, real=["db"]) as bus:
        await bus.send("people", "\n".join(["id,name", *rows]))
        await bus.advance(5)
        assert await bus.bus.store.read(lambda db: db.execute("SELECT count(*) FROM joined").fetchone()[0])
        assert files_with(bus.bus.store.folder, NAME)
        receipt = await call(bus, "erase", subject=f"customer={KEY}")
        assert files_with(bus.bus.store.folder, NAME) == []
    return receipt


@pytest.mark.parametrize(("count", "position"), [(1100, KEY), (1100, KEY - 1), (KEY, 5)])
async def test_a_key_that_equals_a_line_or_the_number_of_rows_is_erased_completely(
    tmp_path: Path, count: int, position: int
) -> None:
    rows = [f"c{number},other" for number in range(1, count + 1)]
    rows[position - 1] = f"{KEY},{NAME}"
    assert remains(await erase_from(tmp_path, rows)) == {}


async def test_the_key_in_the_content_of_another_row_is_still_found(tmp_path: Path) -> None:
    rows = [f"c{number},other" for number in range(50)]
    receipt = await erase_from(tmp_path, [f"{KEY},{NAME}", f"c,friend of {KEY}", *rows])
    assert "message.body" in remains(receipt)["route.people"]
