"""A message that is processed again replaces its own file, and no other."""

import html
import json
from pathlib import Path

import pytest
from support.page_bus import open_page_bus
from support.waiting import until

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "ops"
[target.out]
file = "out"
name = "{body.id}.json"
[route.orders]
from = { file = "in" }
do = [{ read = "json" }, { set = { "body.rule" = "0" } }, { write = "json" }]
to = ["out"]
"""


@pytest.mark.parametrize("padding", [0, 300_000])
async def test_each_correction_replaces_the_file_that_nobody_has_changed(tmp_path: Path, padding: int) -> None:
    def read_rule(name: str) -> int:
        return int(json.loads((tmp_path / "out" / name).read_bytes())["rule"])

    async with open_page_bus(tmp_path, CONFIG, real=["out"]) as bus:
        for name in ("own", "edited"):
            await bus.harness.send("orders", json.dumps({"id": name, "text": "x" * padding}))
        await bus.harness.settled()
        (tmp_path / "out/edited.json").write_text('{"rule": 9}')
        for rule in (1, 2):
            await bus.harness.apply_config(CONFIG.replace('"0"', f'"{rule}"'))
            preview = await (await bus.client.get("/process-again?route=orders")).json()
            basis = {name: preview[name] for name in ("last", "configuration")}
            fields = {"route": "orders", "name": f"again-{rule}", **basis}
            await bus.client.post("/process-again", json=fields, raise_for_status=True)
            await until(lambda rule=rule: read_rule("own.json") == rule)
            await bus.harness.advance(60)
        assert read_rule("edited.json") == 9
        assert 'exists = "replace"' in html.unescape(await bus.text("/ui/held/dead"))
