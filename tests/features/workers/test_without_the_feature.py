"""An installation without the feature leaves no store of a worker behind."""

from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.paths import ROOT

from esb.admin.store.data_folder import worker_folder
from esb.clock import SystemClock
from esb.engine.store.opening import open_store
from esb.engine.store.sqlite.locations import find_stores


@pytest.mark.slow
async def test_a_bus_with_stores_of_workers_does_not_start_alone(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text("esb = 2\n")
    async with open_store(worker_folder(tmp_path / "var", 1), clock=SystemClock()):
        pass
    bus = BusProcess(tmp_path, env={"PYTHONPATH": str(ROOT / "tests" / "support" / "without_features")})
    with pytest.raises(AssertionError, match=r"ended with 2:\n.*needs the feature workers"):
        async with bus.running():
            pass
    assert list(find_stores(tmp_path / "var")) == [1]
