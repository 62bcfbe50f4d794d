"""Workers agree on the stored names of renamed parts."""

import asyncio
from pathlib import Path

import pytest
from support.bus_process import ESB, BusProcess, typed
from support.releases import unpack_source
from support.renamed_sales import RenamedSales

pytestmark = pytest.mark.slow

WITHOUT_REGISTER = "82e84bf9"


@pytest.mark.parametrize("workers_before", ["1", pytest.param("2", marks=pytest.mark.soak)])
async def test_a_rename_holds_with_an_upgrade_an_apply_and_a_rollback(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, workers_before: str
) -> None:
    sales = RenamedSales(tmp_path)
    old_source = {"PYTHONPATH": str(unpack_source(WITHOUT_REGISTER, tmp_path_factory.mktemp("source")))}
    async with sales.peer.serving():
        sales.write()
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", workers_before], old_source).running() as bus:
            await sales.sell()
            await asyncio.to_thread(bus.stop)
        sales.write("sales_de<sales", "sap<erp")
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running():
            await sales.sell()
            sales.write("sales_eu<sales_de", "sap")
            for words in (("apply", "--yes"), ("rollback",), ("rollback",)):
                code, output = await typed(tmp_path, *words)
                assert code == 0, output
                await sales.sell("aaa")
