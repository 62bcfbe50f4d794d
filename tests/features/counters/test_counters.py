"""An operator sees and sets the counters, and closes the problems of acknowledgements."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.http_peer import peer
from support.interchanges import PAIR, control, functional_ack, isa13, problems, ship, shipment, shipping
from support.order_bus import rewrite_in_version
from support.store_builders import accept, opened, rows_of

from esb.admin.endpoints import list_endpoints
from esb.admin.monitoring.journal import list_actions
from esb.admin.monitoring.status import read_status
from esb.admin.operation.pauses import resume
from esb.admin.request_parsing import BadRequest, NotFound
from esb.admin.store.backup import back_up_open, restore
from esb.cli.monitoring.status_problems import list_problems, needs_attention, next_command
from esb.cli.offline_store import call_stores
from esb.config.loader import load
from esb.engine.store.sqlite import migrations
from esb.features.alerts.watcher import AlertWatcher, group_reader
from esb.features.counters.acknowledgements import close_acknowledgements, list_acknowledgements
from esb.features.counters.endpoints import confirm_counters, list_counters, set_counter
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

WHY = {"reason": "test", "actor": "ann"}


async def test_a_counter_is_set_with_a_journal_entry_and_lowered_only_on_request() -> None:
    async with open_harness(shipping()) as bus:
        api = control(bus)
        assert (await set_counter(api, {"name": PAIR, "number": 50, **WHY}))["before"] is None
        await ship(bus)
        with pytest.raises(BadRequest, match="the next number is 51"):
            await set_counter(api, {"name": PAIR, "number": 50, **WHY})
        await set_counter(api, {"name": PAIR, "number": 1, "lower": True, **WHY})
        shown = [(item["id"], item["number"]) for item in (await list_counters(api, {}))["counters"]]
        assert (isa13(bus.targets["shop"].bodies), shown) == ([50], [(PAIR, 1), (f"{PAIR}/groups", 2)])
        actions = (await list_actions(api, {"who": "ann"}))["actions"]
        assert {item["object"] for item in actions} == {f"counter {PAIR} from {x}" for x in ("none to 50", "51 to 1")}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "number"), [("a", 0), ("a", 10**9), ("a", "5"), ("a", True), ("", 1), ("a\n", 1)])
async def test_a_wrong_name_or_number_is_refused(name: str, number: object) -> None:
    async with open_harness(shipping()) as bus:
        with pytest.raises(BadRequest):
            await set_counter(control(bus), {"name": name, "number": number, **WHY})


def test_a_viewer_may_read_and_only_an_operator_may_change() -> None:
    roles = {item.path: item.needed_role for item in list_endpoints() if item.path.startswith(("/counters", "/acks"))}
    changes = dict.fromkeys(["/counters/set", "/counters/confirm", "/acks/close"], "operator")
    assert roles == {"/counters": "viewer", "/acks": "viewer", **changes}


@pytest.mark.slow
async def test_after_a_restore_no_counter_gives_a_number_until_it_is_set_or_confirmed(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, shipping(), {}), registry)
    async with open_config_harness(config, registry, tmp_path / "first") as bus:
        await ship(bus)
        await back_up_open(bus.bus.store, tmp_path / "backup")
    restored = restore(tmp_path / "backup", tmp_path / "second" / "var", bus.clock.now())
    assert "2 counters wait until you set or confirm them" in str(restored.copied)
    async with open_config_harness(config, registry, tmp_path / "second", maintenance_s=1e12) as bus:
        api, shop = control(bus), bus.targets["shop"]
        await resume(api, {"scope": "bus", "name": ""})
        await ship(bus, shipment(), shipment(to="NEW"))
        await bus.advance(600)
        (problem,) = await problems(bus)
        assert (shop.received, "set or confirm them: 4: they are from a copy of" in problem) == ([], True)
        for name in (PAIR, f"{PAIR}/groups"):
            await set_counter(api, {"name": name, "number": 10, **WHY})
        await bus.settled()
        assert isa13(shop.bodies) == [10]
        assert (await confirm_counters(api, WHY))["confirmed"] == 2
        await bus.settled()
        assert (isa13(shop.bodies), [item.attempt for item in shop.received]) == ([10, 1], [1, 1])
        assert await problems(bus) == []


@pytest.mark.slow
async def test_a_store_of_format_16_is_read_as_it_is_and_migrated_by_a_change(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, shipping(), {}), load_plugins())
    async with opened(config.data_folder) as store:
        await accept(store, "shop")
    rewrite_in_version(config.data_folder / "esb.db", 16)
    assert (await call_stores(config, "GET", "/counters", {}))["counters"] == []
    assert (await call_stores(config, "GET", "/acks", {}))["acks"] == []
    assert rows_of(config.data_folder, "PRAGMA user_version") == [(16,)]
    await call_stores(config, "POST", "/counters/set", {"name": "a", "number": 7, **WHY})
    assert (await call_stores(config, "GET", "/counters", {}))["counters"][0]["number"] == 7
    with closing(sqlite3.connect(config.data_folder / "esb.db")) as db:
        assert (migrations.needs_migration(db), db.execute("SELECT state FROM delivery").fetchall()) == (
            False,
            [("due",)],
        )


@pytest.mark.slow
async def test_the_status_names_the_newest_overdue_interchanges_and_counts_the_others() -> None:
    async with open_harness(shipping('acknowledged_within = "1s"\norder_by = "all"'), sources=True) as bus:
        api = control(bus)
        await ship(bus, *[shipment()] * 23)
        await bus.advance(1)
        status = await read_status(api, {})
        lines = list_problems(status)
        assert (len(lines), needs_attention(status), next_command(status)) == (21, True, "esb acks")
        assert lines[0].startswith("! Interchange 23 (group 23) to ZZ:SHOP")
        assert "not acknowledged: 3" in lines[-1]
        first = (await list_acknowledgements(api, {"limit": 1}))["acks"][0]["id"]
        assert (await close_acknowledgements(api, {"ids": [first], **WHY}))["closed"] == 1
        with pytest.raises(NotFound):
            await close_acknowledgements(api, {"ids": [first], **WHY})
        assert (await close_acknowledgements(api, {"target": "shop", **WHY}))["closed"] == 22
        assert len((await list_actions(api, {"what": "close"}))["actions"]) == 23


@pytest.mark.slow
async def test_an_alert_names_partner_number_and_message_and_ends_with_a_late_answer() -> None:
    async with peer() as hook:
        alert = f"""[notify.ops]\nwebhook = "{hook.url("/ops")}"\n[alert.edi]\nnotify = ["ops"]\ntargets = ["shop"]
problems = true\nfor = "0"\nresolve_after = "0"\n"""
        async with open_harness(shipping('acknowledged_within = "1s"', more=alert), real=["acks"]) as bus:
            watcher = AlertWatcher(bus.bus, group_reader(bus.bus))
            (uid,) = await ship(bus)
            await bus.advance(1)
            await watcher.check()
            await ship(bus, functional_ack(1), route="in")
            await watcher.check()
    opened_, resolved = (json.loads(item.body) for item in hook.seen)
    assert (opened_["event"], resolved["event"]) == ("opened", "resolved")
    assert opened_["title"] == f"Interchange 1 (group 1) to ZZ:SHOP (message {uid}) is not acknowledged in time"
