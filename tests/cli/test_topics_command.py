"""`esb topics` shows the lag of subscribers and replays their events, at a running bus and at a stopped one."""

from pathlib import Path

import pytest
from support.bus_process import ESB, BusProcess
from support.command_bus import CommandBus
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "told"
[defaults]
owner = "sales@example.org"
[target.bank]
file = "bank"
[topic."order.created"]
about = "An order was taken"
[route.orders]
from = { memory = "topic-orders" }
to = ["topic:order.created"]
[route.billing]
from = { topic = "order.*" }
to = ["bank"]
"""


def test_an_operator_sees_which_subscriber_lags_and_replays_its_events(tmp_path: Path) -> None:
    made = CommandBus(tmp_path, CONFIG)
    bank = tmp_path / "bank"
    with made.running():
        made.accepted("orders", "one")
        block_until(lambda: len(list(bank.glob("[!.]*"))) == 1)
        assert made.call("pause", "route", "billing", "--reason", "closed").exit_code == 0
        made.accepted("orders", "two")
        (behind,) = made.json("topics")["subscriptions"]
        assert (behind["name"], behind["lag"]) == ("billing", 1)
        assert "billing has 1 unread event" in made.call("status").output
        (tmp_path / "routes.toml").write_text(CONFIG.replace("[route.billing]", "[route.invoices]"))
        output = '! subscription billing is removed and has 1 unread event. If it was renamed, name = "billing" keeps its position'
        assert output in made.call("plan").output
        (tmp_path / "routes.toml").write_text(CONFIG)
    assert "order.created\t2\t" in made.call("topics").output
    assert "billing gets 2 events again" in made.call("topics", "replay", "billing", "--from", "earliest").output
    with made.running():
        assert made.call("resume", "route", "billing").exit_code == 0
        block_until(lambda: len(list(bank.glob("[!.]*"))) == 3)
        assert made.json("account")["balanced"]


def test_a_plan_says_how_many_old_events_a_new_subscriber_begins_with(tmp_path: Path) -> None:
    made = CommandBus(tmp_path, CONFIG)
    later = '[route.shipping]\nfrom = { topic = "order.created", start = "%s" }\nto = ["bank"]\n'
    with made.running():
        made.accepted("orders", "one")
        made.accepted("orders", "two")
        (tmp_path / "routes.toml").write_text(CONFIG + later % "new")
        assert made.json("plan")["begins"] == []
        (tmp_path / "routes.toml").write_text(CONFIG + later % "earliest")
        output = made.call("plan")
        reported = "subscription shipping is new: it begins with the 2 stored events of order.created"
        assert reported in output.stdout.splitlines()
        assert made.call(*output.stderr.split()[-4:]).exit_code == 0
        block_until(lambda: len(list((tmp_path / "bank").glob("[!.]*"))) == 4)
        (tmp_path / "routes.toml").write_text(CONFIG)
        assert made.json("plan")["begins"] == []


def test_a_message_can_be_sent_right_after_the_start_of_the_bus(tmp_path: Path) -> None:
    made = CommandBus(tmp_path, CONFIG)
    running_bus = BusProcess(tmp_path, [*ESB, "run", "-f", str(tmp_path / "routes.toml")])
    running_bus.start()
    try:
        made.accepted("orders", "one")
    finally:
        assert running_bus.stop() == 0
