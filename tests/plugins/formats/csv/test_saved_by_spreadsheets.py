"""A CSV that somebody saved anew in a spreadsheet goes the same way as before."""

import pytest

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.big]
memory = "big"
[target.small]
memory = "small"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
cases = [
  { name = "big", when = 'decimal(body.total) > 1000', to = ["big"] },
  { name = "rest", otherwise = true, to = ["small"] },
]
"""
SAVED = "id,total\r\n1,1500\r\n2,15\r\n"


@pytest.mark.parametrize(
    "saved",
    [
        SAVED,
        "\ufeff" + SAVED,
        SAVED.replace("id,total", "id,total "),
        SAVED.replace("id,total", "id, total"),
        SAVED + ",\r\n,\r\n",
        SAVED.replace("\r\n", ",,\r\n"),
        "sep=,\r\n" + SAVED,
    ],
)
async def test_each_row_reaches_its_target(saved: str) -> None:
    async with open_harness(CONFIG) as bus:
        await bus.send("orders", saved)
        await bus.settled()
        assert bus.targets["big"].bodies == [b'{"id":"1","total":"1500"}']
        assert bus.targets["small"].bodies == [b'{"id":"2","total":"15"}']
