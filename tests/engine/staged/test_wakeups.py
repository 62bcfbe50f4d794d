"""A message wakes only the tasks that the steps of its route need."""

from collections.abc import Awaitable, Callable

import pytest

from esb.engine.staged.stage_loop import StageLoop
from esb.plugin.targets import Reply
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.catalogue]
http = "GET http://127.0.0.1:1/products/{body}"
[route.rows]
from = { memory = "rows" }
do = [{ read = "csv" }, { split = "rows" }, STEP{ write = "json" }]
to = ["erp"]
"""
ENRICH = '{ enrich = "catalogue", with = "{body.sku}", into = "body.product" }, '
GATHER = '{ gather = "{body.sku}", until = { count = "1" } }, '


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "others"), [("", []), (ENRICH, ["RequestReply"]), (GATHER, ["Aggregator"])], ids=["none", "ask", "gather"]
)
async def test_a_row_of_a_csv_file_wakes_no_task_that_its_route_does_not_use(
    monkeypatch: pytest.MonkeyPatch, step: str, others: list[str]
) -> None:
    woken: set[str] = set()
    run = StageLoop.run

    async def run_recorded(loop: StageLoop, process: Callable[[], Awaitable[float | None]]) -> None:
        def recorded() -> Awaitable[float | None]:
            woken.add(getattr(process, "func", process).__qualname__.partition(".")[0])
            return process()

        await run(loop, recorded)

    monkeypatch.setattr(StageLoop, "run", run_recorded)
    async with open_harness(CONFIG.replace("STEP", step)) as bus:
        await bus.settled()
        assert woken == {"Splitter", "Aggregator", "RequestReply"}, "each task looks for work at the start"
        woken.clear()
        bus.targets["catalogue"].answer(Reply(body=b"{}"))
        await bus.send("rows", "sku,amount\nA-1,2\n")
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 1
        assert woken == {"Splitter", *others}
