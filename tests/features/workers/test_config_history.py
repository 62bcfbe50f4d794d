"""The history of configurations survives a change of the number of workers."""

from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.users import SECTIONS

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "crew"
drain = "3s"
[defaults]
owner = "%s@example.org"
[target.out]
file = "out"
[route.orders]
from = { memory = "history-orders" }
to = ["out"]
"""


def test_history_and_rollback_reach_back_before_the_workers(tmp_path: Path) -> None:
    bus = CommandBus(tmp_path, CONFIG % "first" + SECTIONS["ada"])
    with bus.running():
        first = bus.json("status")["hash"]
    (tmp_path / "routes.toml").write_text(CONFIG % "second")
    with bus.running("--workers", "2"):
        assert [item["table"] for item in bus.json("history")["changes"]][1:] == [first]
        done = bus.json("rollback")
        assert (done["earlier"], done["kept"], done["table"]) == (first, ["user.ada"], bus.json("status")["hash"])
    with bus.running():
        assert bus.json("status")["hash"] == done["table"]
        assert bus.json("rollback", first, "--restore", "user.ada")["table"] == first
