"""The log names the route and the function that has blocked the event loop."""

from pathlib import Path

import pytest

from esb.config.loader import load
from esb.config.with_plugins import load_config_plugins
from esb.testing.harness import open_config_harness

CONFIG = """
esb = 2
[bus]
plugins = "code"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ python = "pricing:discount" }]
to = ["erp"]
"""


async def test_a_python_step_that_blocks_is_logged_with_its_route_and_function(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.plugin.watchdog.STALL_S", -1.0)
    (tmp_path / "code").mkdir(mode=0o755)
    (tmp_path / "code" / "pricing.py").write_text("def discount(message):\n    return message\n")
    (tmp_path / "routes.toml").write_text(CONFIG)
    registry = load_config_plugins(tmp_path / "routes.toml")
    async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
        await bus.send("orders", "{}")
    assert "route orders: step python pricing:discount blocked the event loop for" in caplog.text
