"""A rewritten template of a target is a difference only for the messages that get another text from it."""

from pathlib import Path

import pytest

from esb.config.loader import load
from esb.dry_run.impact import impact_on
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "t@example.org"
[target.out]
file = "out/{body.town}"
name = "order-{body.id}.json"
exists = "replace"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { write = "json" }]
to = ["out"]
"""
SAME_NAME = CONFIG.replace("order-{body.id}", "{'order-' + body.id}")


@pytest.mark.slow
async def test_the_names_are_compared_and_not_their_templates(tmp_path: Path) -> None:
    async with open_harness(CONFIG, folder=tmp_path) as harness:
        bus = harness.bus
        for name in ("a", "B"):
            await harness.send("r", f'{{"id": "{name}", "town": "Kiel"}}')
        await harness.settled()

        async def compare(text: str) -> dict[str, int]:
            new = load(bus.config.file, bus.registry, text_overrides={"routes.toml": text})
            sides = (bus.config, bus.registry), (new, bus.registry)
            impact = await impact_on([bus.store.folder], 10, *sides, frozenset({"r"}))
            return {group.what: group.count for group in impact.groups}

        assert await compare(SAME_NAME) == {}
        assert await compare(CONFIG.replace("body.id", "body.id.lowerAscii()")) == {"the name at out": 1}
        assert await compare(SAME_NAME.replace("body.town", "body.id")) == {"the address at out": 2}
