"""A time whose offset is a guess holds only the messages that use it."""

import json
from pathlib import Path

import pytest
from support.shop_database import read_rows, sell
from support.written_bodies import written

TWICE = "2026-10-25 02:30:00"
GUESSED = "2026-10-25T02:30:00+02:00"
STEPS = """{ read = "json" }, { set = { "body.x" = 'lookup("t", body.key).COLUMN' } }, { write = "json" }"""
WAIVER = '[[waive]]\ncode = "W481"\nat = "route.r"\ndoubt = "time-zone"\nreason = "it is right"\n'


@pytest.mark.parametrize(
    ("key_column", "key", "column", "more", "sent"),
    [
        ("sku", "A-1", "name", "", []),
        ("sku", "A-1", "name", WAIVER, [GUESSED]),
        ("sku", "A-1", "sku", "", ["A-1"]),
        ("sku", "A-2", "name", "", ["2026-07-03T00:30:00+02:00"]),
        ("name", GUESSED, "sku", "", ["A-1"]),
    ],
)
async def test_only_a_message_that_reads_the_repeated_hour_is_held(
    tmp_path: Path, key_column: str, key: str, column: str, more: str, sent: list[str]
) -> None:
    sell(tmp_path, ("A-1", TWICE, 1), ("A-2", "2026-07-03 00:30:00", 1))
    rows = read_rows("sqlite:shop.db", "SELECT sku, name FROM product", None, tmp_path, "Europe/Berlin")
    lookup = f'[lookup.t]\ncsv = "t.csv"\nkey = "{key_column}"\n'
    files = {"lookups/t.csv": rows.decode()}
    bodies = await written(json.dumps({"key": key}), STEPS.replace("COLUMN", column), lookup + more, files)
    assert [json.loads(body)["x"] for body in bodies] == sent
