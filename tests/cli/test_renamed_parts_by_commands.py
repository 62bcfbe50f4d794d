"""Commands that read the store by themselves find earlier messages under the new names."""

from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

CONFIG = """esb = 2
[defaults]
owner = "IT"
[target.TARGET]
#was = "erp"
file = "out"
[route.ROUTE]
#was = "orders"
from = { file = "in" }
do = [{ read = "json" }, { set = { "body.v" = "body.n + 1" } }, { write = "json" }]
bad = "quarantine"
to = ["TARGET"]
"""
OLD = CONFIG.replace("TARGET", "erp").replace("ROUTE", "orders")
NEW = CONFIG.replace("TARGET", "sap").replace("ROUTE", "sales").replace("#was", "was").replace("body.n + 1", "7")


@pytest.mark.slow
def test_earlier_messages_are_listed_replayed_and_released_under_the_new_names(tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    bus = CommandBus(tmp_path, OLD)
    with bus.running():
        bus.json("pause", "target", "erp", "--reason", "later")
        bus.accepted("orders", '{"n":1}')
        bus.post("orders", "{}")
    (tmp_path / "routes.toml").write_text(NEW)
    assert [item["route"] for item in bus.json("messages", "--route", "sales")["messages"]] == ["sales", "sales"]
    uid = bus.json("messages")["messages"][0]["id"]
    assert [name for name, _ in bus.json("explain", uid, "--disk")["retries"]] == ["sap"]
    example = bus.json("explain", "sales", str(tmp_path / "sent"), "--at", "2999-01-01T00:00:00Z")
    assert "body.n is missing" in example["reason"]
    assert "2 of 2 messages of route sales" in bus.call("record", "sales", "-o", str(tmp_path / "recorded")).output
    plan = bus.json("plan")["hash"]
    [trial] = bus.json("waiting", "replay", "erp", "--through", f"plan:{plan}", "--diff")["deliveries"]
    assert trial["verdict"] == "changes"

    with bus.running():
        [trial] = bus.json("waiting", "replay", "sap", "--through", "now")["deliveries"]
        assert (trial["route"], trial["target"]) == ("sales", "sap")
        replay = ("held", "replay", "--route", "sales", "--all", "--through", "now")
        assert bus.json(*replay, "--diff")["deliveries"][0]["details"] == ["to sap"]
        assert "sap accepts nothing now" in bus.call(*replay).output
        bus.json("resume", "target", "sap")
        assert bus.json(*replay)["replayed"] == 1
        block_until(lambda: bus.json("status")["targets"][0]["delivered"] == 2)
    assert {file.read_text() for file in (tmp_path / "out").glob("[!.]*")} == {'{"n":1,"v":7}', '{"v":7}'}
