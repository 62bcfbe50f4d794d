"""The report and the data quality count the bad rows of a file alike."""

from esb.admin.control_bus import create_control_bus
from esb.features.quality.commands import bad_share
from esb.features.quality.endpoints import score_routes
from esb.features.report.commands import _failed_share
from esb.features.report.endpoints import report_period
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[map.row]
amount = 'decimal(body.Amount)'
day = 'int(body.Day)'
[route.r]
from = { memory = "in" }
do = [
  { read = "csv", delimiter = ";", decimal = "," }, { split = "rows", max_bad = 5 },
  { check = "o@1" }, { map = "row" }, { write = "json" },
]
to = ["erp"]
"""
FILES = {"contracts/o@1.toml": '[field]\nAmount = { type = "decimal", range = "0..1000" }'}
ROWS = "Amount;Day\n" + "12,50;1\n" * 7 + "5.000;1\n1;x\n1;2;3\n"


async def test_quality_and_report_give_the_same_share_of_bad_rows() -> None:
    async with open_harness(CONFIG, files=FILES) as bus:
        await bus.send("r", ROWS)
        await bus.settled()
        assert bad_share((await score_routes(create_control_bus(bus.bus), {}))["routes"]) == 0.3
        assert _failed_share((await report_period(create_control_bus(bus.bus), {}))["routes"][0]) == "30 %"
