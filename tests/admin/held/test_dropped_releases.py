"""A released item that ends unsent is not counted as released, and is named with its reason."""

import json
import re

import pytest
from click.testing import CliRunner
from support import table_bus
from support.bus_process import ESB, BusProcess, typed
from support.page_bus import open_page_bus
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held, waive_rule
from esb.cli import esb
from esb.cli.repair import release
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

FAULT = '{ set = { "local.a" = "1 / body.ok" } }'
CONFIG = f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "json" }}, {FAULT}, """
TO = ']\nto = ["out"]\n'
NEXT = ']\nto = ["route:s"]\n[route.s]\nfrom = { route = true }\ndo = [{ read = "json" }, '
KEEP = '{ keep = "body.ok == 1", reason = "unwanted" }'
SPLIT = '{ split = "body.lines" }, '
ENDS = {
    "filtered": (KEEP + TO, 0, "unwanted"),
    "filtered in the next route": (NEXT + KEEP + TO, 0, "unwanted"),
    "duplicate number": ('{ resequence = "1", duplicates = "drop" }' + TO, 0, "duplicate"),
    "late": ('{ resequence = "{body.ok + 1}", gap = "1s", late = "drop" }' + TO, 0, "late"),
    "duplicate in the next route": (
        '{ remove = ["body.ok"] }, { write = "json" }' + NEXT + TO + 'once = "{body.id}"',
        0,
        "duplicate",
    ),
    "duplicate rows": ('{ split = "body.lines", once = "{body.ok}" }, { write = "json" }' + TO, 0, "duplicate"),
    "one of two rows": (SPLIT + KEEP + ', { write = "json" }' + TO, 1, "unwanted"),
    "expired": ('{ expire = "1s" }' + TO, 0, "expired"),
}


async def hold_and_mend(harness, config):
    for ok in (0, 1):
        await harness.send("r", json.dumps({"id": 7, "ok": ok, "lines": [{"ok": 0}, {"ok": 1}]}))
        await harness.settled()
    await harness.advance(5)
    await harness.apply_config(config.replace("1 / body.ok", "1"))


@pytest.mark.parametrize(
    "end", [pytest.param(end, marks=() if "duplicate" in end else pytest.mark.soak) for end in ENDS]
)
async def test_the_api_and_the_command_name_an_item_that_ends_unsent(end, monkeypatch):
    route, released, word = ENDS[end]
    async with open_harness(CONFIG + route) as harness:
        await hold_and_mend(harness, CONFIG + route)
        before = len(harness.targets["out"].bodies)
        response = await release_held(create_control_bus(harness.bus), {"kind": "quarantine", "all": True})
        await harness.settled()
        assert response["released"] == len(harness.targets["out"].bodies) - before == released
    [item] = response["dropped"]
    monkeypatch.setattr(release, "call_api", lambda *request: response)
    result = CliRunner().invoke(esb, ["held", "release", item["id"]])
    assert result.exit_code == 0
    assert re.match(f"{released} released\n(.* arrived.*\n)?! {item['id']} is not sent but .*{word}", result.output)


@pytest.mark.parametrize(
    "route",
    [
        NEXT + TO,
        ']\nto = ["topic:t"]\n[route.s]\nfrom = { topic = "t" }\nto = ["out"]',
        '{ reply = "yes" }]',
        SPLIT + '{ gather = "a", until = { count = "2" } }, { write = "json" }' + TO,
    ],
    ids=["next route", "topic", "reply", "gather"],
)
async def test_an_item_without_a_delivery_of_its_own_is_released(route):
    async with open_harness(CONFIG + route) as harness:
        await hold_and_mend(harness, CONFIG + route)
        response = await release_held(create_control_bus(harness.bus), {"kind": "held", "all": True})
        assert (response["released"], response.get("dropped")) == (1, None)


async def test_the_page_names_an_item_that_ends_unsent(tmp_path):
    async with open_page_bus(tmp_path, CONFIG + KEEP + TO) as bus:
        await hold_and_mend(bus.harness, CONFIG + KEEP + TO)
        form = dict(re.findall(r'name="(csrf\w*)" value="([^"]*)"', await bus.text("/ui/held/quarantine")))
        response = await bus.client.post("/ui/held/quarantine/release", data={**form, "route": "r"})
        assert re.search("0 arrived. .* is not sent but dropped: unwanted", await response.text())


async def test_a_waiver_names_an_item_that_ends_unsent():
    config = CONFIG.replace(FAULT, '{ check = "order@1" }') + KEEP + TO
    async with open_harness(
        config, files={"contracts/order@1.toml": '[field]\nok = { type = "int", range = "1.." }'}
    ) as harness:
        held = await harness.send("r", '{"ok": 0}')
        request = {"ids": [held.id], "rule": "body.ok", "reason": "agreed"}
        response = await waive_rule(create_control_bus(harness.bus), request)
        (dropped,) = response["dropped"]
        assert (dropped["id"], dropped["state"], dropped["reason"]) == (held.id, "dropped", "unwanted")


async def test_workers_name_the_items_that_end_unsent(tmp_path):
    config = (CONFIG + KEEP + TO).replace('memory = "out"', 'file = "out"')
    config = config.replace('memory = "r"', 'file = "in", settled = "10ms"')
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a.json").write_text('{"ok": 0}')
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
    bus.table.write_text(config)

    async def is_held():  # the file leaves its folder before it is read
        return (await bus.ask("/held/quarantine"))[1]["groups"]

    async with bus.running():
        await until(is_held)
        bus.stop()
    bus.table.write_text(config.replace("1 / body.ok", "1"))
    async with bus.running():
        code, output = await typed(tmp_path, "held", "release", "--all")
    assert code == 0, output
    assert re.match("0 released\n! .* is not sent but dropped: unwanted", output)


async def test_a_new_row_does_not_count_a_message_that_it_drops_as_released(tmp_path):
    async with table_bus.open_table_bus(tmp_path) as tables:
        await tables.order(1, partner="c")
        outcome = await tables.change("partners", key="c", drop="unwanted")
        assert outcome["notes"] == []
        assert "order 1 is not sent but dropped: unwanted" in str(outcome["warnings"])
