"""The step `log` writes pseudonyms in the place of hidden values."""

import logging
import re

import pytest
from support.dry_runs import HEAD

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    ["{body.no} for {body.buyer}", "{body.no} {body.buyer.upperAscii()}", "{body.no} {body.copy}", "{body}"],
)
async def test_a_hidden_value_is_not_in_the_log(tmp_path, caplog, text):
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.toml").write_text('[field]\nno = {}\nbuyer = { class = "pii" }\n')
    (tmp_path / "routes.toml").write_text(f"""{HEAD}[route.a]
from = {{ memory = "a" }}
do = [{{ read = "json" }}, {{ check = "order@1" }}, {{ set = {{ "body.copy" = "body.buyer" }} }}, {{ log = "{text}" }}]
to = ["out"]
""")
    registry = load_plugins()
    caplog.set_level(logging.INFO, "esb.steps")
    async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
        await bus.send("a", '{"no": "A-17", "buyer": "Ida Moser"}')
        await bus.settled()
    [line] = [record.getMessage() for record in caplog.records if record.name == "esb.steps"]
    assert "moser" not in line.lower()
    assert re.search(r"A-17.*pii:[0-9a-f]{8}", line)
