"""A CSV file without rows is a file: it goes on with its header."""

from pathlib import Path

import pytest
from support.open_codecs import csv_codec
from support.small_configs import find_problems

from esb import EncodeError
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

CONFIGURATION = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.days]
from = { memory = "days" }
do = [{ read = "csv", delimiter = ";" }, STEPS{ write = "csv" }]
to = ["out"]
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "body"),
    [
        ("", "id;name\r\n"),
        ("", "\ufeffid;name"),
        ('{ set = { "body.rows" = \'body.rows.filter(row, row.id != "0")\' } }, ', "id;name\r\n0;x\r\n"),
    ],
)
async def test_the_header_that_was_read_is_written(steps: str, body: str) -> None:
    async with open_harness(CONFIGURATION.replace("STEPS", steps)) as bus:
        await bus.send("days", body)
        await bus.settled()
        assert bus.targets["out"].bodies == [b"id,name\r\n"]


def test_a_list_without_rows_from_elsewhere_needs_columns() -> None:
    with pytest.raises(EncodeError, match="List them in the option columns"):
        csv_codec().encode([])


def test_nothing_is_appended_to_a_file_that_has_its_header_once() -> None:
    codec = csv_codec(header="once")
    read = codec.decode(b"id,name\n")
    assert codec.encode(read.tree, read.memory) == codec.head(read.tree) == b""


@pytest.mark.parametrize(
    ("steps", "codes"),
    [
        ('{ read = "json" }, { write = "csv" }', ["W327"]),
        ('{ read = "json" }, { write = "csv", columns = ["id"] }', []),
        ('{ read = "json" }, { split = "" }, { write = "csv" }', []),
        ('{ read = "csv" }, { write = "csv", delimiter = ";" }', []),
    ],
)
def test_a_list_that_can_be_empty_is_reported_before_its_first_day(
    steps: str, codes: list[str], tmp_path: Path
) -> None:
    text = CONFIGURATION.replace('{ read = "csv", delimiter = ";" }, STEPS{ write = "csv" }', steps)
    (tmp_path / "routes.toml").write_text(text)
    found = find_problems(tmp_path / "routes.toml", load_plugins())
    assert [problem.code for problem in found] == codes
