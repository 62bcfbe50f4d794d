"""The rows of a large faulty file are remembered in small pieces, and compared in little memory."""

import random
import tracemalloc

import pytest
from support.encryption import encrypting

from esb.engine.staged.row_likeness import mark_repeats
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged import faulty_files
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]
to = ["erp"]
"""


async def drop(bus, last):
    """Returns the size of the largest entry of the ledger afterwards."""
    text = "n\n" + "".join(f"{n}\n" for n in (*range(99), last))
    await bus.send("orders", text, about={"name": "a.csv", "path": "drop/a.csv", "size": len(text)})
    await bus.advance(1)
    return await bus.bus.store.query(select_value, "SELECT max(length(answer_body)) FROM ledger")


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_a_file_in_many_pieces_is_recognised_and_then_forgotten(tmp_path, monkeypatch, is_encrypted):
    monkeypatch.setattr(faulty_files, "PIECE_BYTES", 100)
    async with open_harness(encrypting(CONFIG, tmp_path) if is_encrypted else CONFIG, folder=tmp_path) as bus:
        assert await drop(bus, "x") < 200
        assert await drop(bus, "99") is None
        assert len(bus.targets["erp"].bodies) == 100


def test_each_good_row_marks_its_first_repeat():
    a, b, c = (bytes([1] * 7 + [n]) for n in range(3))
    assert list(mark_repeats(a + b + a + c, {4}, c + a + a + a + b)) == [0, 1, 1, 0, 1]


def test_a_comparison_needs_no_object_for_each_row():
    rows = 30_000
    digests = random.Random(1).randbytes(rows * faulty_files.DIGEST_BYTES)
    tracemalloc.start()
    try:
        assert all(mark_repeats(digests, (), digests))
        assert tracemalloc.get_traced_memory()[1] < 40 * rows
    finally:
        tracemalloc.stop()
