"""A split or an `each` tells an unexpected document from one that omits an empty list."""

from pathlib import Path

import pytest
from support.small_configs import registry

from esb.config.loader import load
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
defaults = { owner = "a" }
target.out.memory = "out"
route.r = { from.memory = "r", do = [STEPS], to = ["out"] }
map.line.n = "item.n"
map.order.lines = { each = "body.L.O", map = "line" }
"""
SPLIT = '{ read = "json" }, { split = "body.L.O" }'
EACH = '{ read = "json" }, { map = "order" }, { write = "json" }'
JSON = ('{"L": {"O": [{"n": 1}], "day": 1, "by": 1}}', '{"L": {"day": 2, "count": 0}}', '{"L": {"fault": "closed"}}')
XML = ("<L><O><n>1</n></O><Day>1</Day></L>", "<L><Day>2</Day></L>", "<L><Fault>closed</Fault></L>")
JOBS = {
    "split": (SPLIT, *JSON),
    "split of a tree": (SPLIT.replace("}, {", '}, { keep = "has(body.L)", reason = "other" }, {'), *JSON),
    "large split": (SPLIT, JSON[0] + " " * 1_100_000, *JSON[1:]),
    "split of xml": (SPLIT.replace("json", "xml"), *XML),
    "each": (EACH, JSON[0], '{"L": {"day": 2, "by": 1, "note": "optional"}}', JSON[2]),
    "each of xml": (EACH.replace('"json"', '"xml", arrays = ["L.O"]', 1), *XML),
}


async def run(folder: Path, text: str, *bodies: str) -> tuple[int, int]:
    """The numbers of notices and of quarantined messages after a run with these messages."""
    config = load(write_config(folder, text, {}), registry())
    async with open_config_harness(config, registry(), folder) as bus:
        for body in bodies:
            await bus.send("r", body)
            await bus.settled()
        query = "SELECT reason FROM message WHERE state = 'quarantined'"
        held = await bus.bus.store.read(lambda db: db.execute(query).fetchall())
        assert all("not the expected" in reason for (reason,) in held), held
        return len(bus.bus.notices.list_open()), len(held)


@pytest.mark.parametrize("job", JOBS)
async def test_new_names_in_place_of_the_list_are_found_after_a_restart(tmp_path, job):
    steps, good, empty, bad = JOBS[job]
    text = CONFIG.replace("STEPS", steps)
    assert await run(tmp_path, text, empty, good, empty) == (0, 0)
    assert await run(tmp_path, text, bad, bad) == (0, 2)


async def test_default_says_that_a_list_is_optional(tmp_path):
    text = CONFIG.replace("STEPS", EACH).replace("body.L.O", "default(body.L.O, [])")
    assert await run(tmp_path, text, *JSON) == (0, 0)


@pytest.mark.parametrize("read", ['"xml"', '"xml", arrays = ["L.O"]'])
async def test_a_first_xml_document_with_only_other_items_is_held(tmp_path, read):
    text = CONFIG.replace("STEPS", SPLIT.replace('"json"', read))
    item = "<P><n>1</n></P>"
    empty = ("<L/>", f"<L>{item}</L>", f"<L><No>7</No>{item * 2}</L>", "<L><Note>a</Note><Note>b</Note></L>")
    assert await run(tmp_path, text, f'<L day="1">{item * 2}</L>', *empty[1:], empty[0]) == (0, 1)
