"""After a rename, people see the new names, and their own words as they wrote them."""

import json
import re

import pytest
from support import draft_config
from support.bus_process import BusProcess, typed
from support.otlp_receiver import receiving
from support.table_bus import CONFIG, FILES, open_table_bus
from support.waiting import until

from esb.config.rules import check_rules

pytestmark = pytest.mark.slow

FOLDERS = """esb = 2
[bus]
log = "json"
tracing = { otlp = "URL" }
[defaults]
owner = "ops"
[target.erp]
file = "out"
name = "one.json"
[route.orders]
from = { file = "in", every = "50ms", settled = "10ms" }
do = [{ read = "json" }, { log = "route orders to target erp" }]
to = ["erp"]
"""
OWN_WORDS = "route orders to target erp"


def rename(text):
    text = text.replace('"erp"', '"sap"').replace("[target.erp]", '[target.sap]\nwas = "erp"')
    return text.replace("[route.orders]", '[route.sales]\nwas = "orders"')


async def apply_renames(tables):
    config = tables.bus.config
    (config.folder / "lookups/partners.csv").write_bytes(FILES["lookups/partners.csv"].replace(b"erp", b"sap"))
    await tables.harness.apply_config(rename(config.file.read_text()))


async def test_the_log_the_metrics_and_the_spans_have_the_new_names(tmp_path):
    bus = BusProcess(tmp_path)
    (tmp_path / "in").mkdir()
    with receiving() as receiver:
        bus.table.write_text(FOLDERS.replace("URL", receiver.url))
        async with bus.running():
            bus.table.write_text(rename(bus.table.read_text()))
            assert (await typed(tmp_path, "apply", "--yes"))[0] == 0
            bus.log.write_text("")
            for number, body in enumerate(["[1]", "[2]"]):
                (tmp_path / f"in/{number}.json").write_text(body)
            await until(lambda: "of route sales is dead" in bus.tail(), seconds=30)
            assert (await typed(tmp_path, "pause", "route", "sales", "--reason", OWN_WORDS))[0] == 0
            _, metrics = await bus.ask("/metrics")
            bus.stop()
    assert 'esb_delivered_total{route="sales",target="sap"} 1' in metrics
    assert not re.findall(r".*\b(?:orders|erp)\b.*", metrics)
    assert {"accept sales", "deliver sap"} <= {span.name for span in receiver.spans()}
    lines = [json.loads(line) for line in bus.log.read_text().splitlines()]
    assert {"step.log", "operator.paused"} <= {line["event.code"] for line in lines if OWN_WORDS in line["message"]}
    shown = "\n".join(map(str, [*lines, *receiver.spans()])).replace(OWN_WORDS, "")
    without_ids = re.sub(r"[0-9a-f]{12}\.erp", "", shown)
    assert not re.findall(r".*\b(?:orders|erp)\b.*", without_ids)


async def test_a_routing_table_keeps_its_uses_and_is_edited_with_the_new_names(tmp_path):
    async with open_table_bus(tmp_path, CONFIG) as tables:
        await tables.order(1, partner="b")
        await apply_renames(tables)
        assert [row["used"] for row in (await tables.get("/rows", table="partners.csv"))["rows"]][1] == 1
        assert "sap" in (await tables.get("/rows", "ada", table="route.notes"))["rows"][0]["cells"]
        assert all(table["routes"] == ["sales"] for table in (await tables.get(""))["tables"])
        draft = await tables.draft("partners.csv", key="b", to="sap")
        review = await tables.get("/review", draft=draft["id"])
        assert "would go to sap" in review["effects"][0]["text"]
        assert not re.findall(r".{,60}\b(?:orders|erp)\b", json.dumps(review))
        assert (await tables.act("/apply", draft))["state"] == "applied"


async def test_house_rules_know_the_new_names(tmp_path):
    async with open_table_bus(tmp_path, draft_config.CONFIG) as tables:
        await apply_renames(tables)
        (tmp_path / "policy.toml").write_text("[rule.names]\nabout = 'x'\ncheck = 'route.name != \"sales\"'")
        [breach] = check_rules(tables.bus.config, tables.bus.clock.now()).errors
        assert "sales" in breach.message
