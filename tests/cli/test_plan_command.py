"""`esb plan` shows the effect of a change of the configuration, at a running bus and at a stopped one."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.command_bus import CommandBus
from support.waiting import block_until

from esb.cli import esb
from esb.engine.store.config_changes import plan_hash

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "planned"
[defaults]
owner = "sales@example.org"
[target.erp]
file = "erp"
[target.bank]
file = "bank"
[target.old]
file = "nowhere"
paused = "moves out"
[map.order]
id = "body.id"
total = "body.total"
[route.orders]
from = { memory = "plan-orders" }
owner = "orders@example.org"
do = [{ read = "json" }]
cases = [
  { name = "big", when = "body.total >= 100", to = ["bank"] },
  { name = "rest", otherwise = true, do = [{ map = "order" }, { write = "json" }], to = ["erp"] },
]
[route.lines]
from = { memory = "plan-lines" }
do = [{ read = "json" }, { split = "body.lines" }, { write = "json" }]
to = ["erp"]
[route.left]
from = { memory = "plan-left" }
to = ["old"]
"""
CONTRACT = '{"type": "object", "properties": {"total": {"type": "integer", "maximum": %d}}}'


class Shop(CommandBus):
    """A bus that took some orders."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, CONFIG)
        self.orders: dict[int, str] = {}

    def fill(self) -> None:
        for total in (10, 50, 100, 200):
            self.orders[total] = self.accepted("orders", json.dumps({"id": total, "total": total, "token": "s3cret"}))
        self.accepted("lines", '{"lines": [{"n": 1}, {"n": 2}]}')
        self.accepted("left", "x")
        block_until(lambda: sum(item["delivered"] for item in self.json("status")["targets"]) == 6)

    def plan(self, *changes: tuple[str, str], words: tuple[str, ...] = ()) -> Any:
        """The output of `esb plan` for the configuration with these replacements."""
        self.change(*changes)
        return self.json("plan", *words)

    def change(self, *changes: tuple[str, str]) -> None:
        text = CONFIG
        for old, new in changes:
            assert old in text
            text = text.replace(old, new)
        (self.folder / "routes.toml").write_text(text)


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    made = Shop(tmp_path_factory.mktemp("shop"))
    with made.running():
        made.fill()
        yield made


def counts(answer: Any) -> dict[str, int]:
    return {kind: n for kind, n in answer["impact"]["counts"].items() if n}


def test_the_plan_of_the_running_configuration_has_no_change(shop: Shop) -> None:
    answer = shop.plan()
    assert (answer["changes"], answer["hash"], counts(answer)) == ([], None, {})


def test_a_wider_case_lists_the_rerouted_messages_and_their_owners_r20(shop: Shop) -> None:
    before = shop.json("account")
    answer = shop.plan(("total >= 100", "total >= 50"))
    assert answer["changes"] == [
        {
            "kind": "route", "name": "orders", "how": "in place",
            "said": "case big: when: body.total >= 50, was body.total >= 100",
        }
    ]  # fmt: skip
    (group,) = answer["impact"]["groups"]
    assert (group["what"], group["owner"], group["examples"]) == (
        "to bank, was to erp", "orders@example.org", [shop.orders[50]]
    )  # fmt: skip
    assert (answer["impact"]["looked"], answer["impact"]["same"]) == (6, 5)
    assert answer["hash"] == plan_hash(answer["running"], answer["wanted"], {})
    assert answer["running"] == shop.json("status")["hash"]
    assert shop.json("account") == before, "nothing was stored or sent"


def test_a_plan_counts_a_topic_as_a_destination(shop: Shop) -> None:
    answer = shop.plan(('{ write = "json" }], to = ["erp"]', '{ write = "json" }], to = ["topic:order.small"]'))
    (group,) = answer["impact"]["groups"]
    assert (group["what"], group["count"]) == ("to topic:order.small, was to erp", 2)


def test_a_map_that_changes_shows_the_bodies_side_by_side(shop: Shop) -> None:
    answer = shop.plan(('total = "body.total"', 'total = "body.total * 2"\nnew = "1"\ntoken = "body.token"'))
    assert [(item["kind"], item["said"]) for item in answer["changes"]] == [
        ("map", "total: body.total * 2, was body.total"), ("map", "new is new: 1"), ("map", "token: changed, the value is hidden"),
    ]  # fmt: skip
    (group,) = answer["impact"]["groups"]
    assert (group["kind"], group["count"], group["what"]) == ("body", 2, "to erp")
    assert set(group["details"]) == {"total: 100, was 50", "new: 1", "token: changed, the value is hidden"}


def test_messages_that_now_fail_a_check_are_counted_by_cause(shop: Shop) -> None:
    (shop.folder / "contracts").mkdir()
    (shop.folder / "contracts" / "order@1.json").write_text(CONTRACT % 50)
    answer = shop.plan(('do = [{ read = "json" }]', 'do = [{ read = "json" }, { check = "order@1" }]'))
    assert {"kind": "file", "name": "contracts/order@1.json", "said": "is new", "how": "in place"} in answer["changes"]
    assert counts(answer) == {"fails": 2}
    (group,) = answer["impact"]["groups"]
    assert group["what"].startswith("quarantined M231")
    (shop.folder / "contracts" / "order@1.json").unlink()


def test_the_parts_of_a_split_are_compared_too(shop: Shop) -> None:
    answer = shop.plan(
        ('{ split = "body.lines" }, {', '{ split = "body.lines" }, { set = { "body.n" = "body.n + 1" } }, {')
    )
    assert counts(answer) == {"body": 1}
    assert answer["impact"]["groups"][0]["details"] == ["n: 2, was 1"]


def test_a_part_that_no_longer_fails_is_reported_by_its_own_reason(tmp_path: Path) -> None:
    steps = """{ set = { "body.n" = 'int(body.n)' } }, { enrich = "articles", with = "{body.sku}", into = "body.it" }"""
    config = CONFIG.replace('{ split = "body.lines" }', f'{{ split = "body.lines" }}, {steps}')
    bus = CommandBus(tmp_path, f'{config}[lookup.articles]\ncsv = "articles.csv"\nkey = "sku"\n')
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "articles.csv").write_text("sku,name\nA,Bolt\n")
    with bus.running():
        lines = [{"sku": "A", "n": "x"}, {"sku": "B", "n": 1}, {"sku": "C", "n": 1}]
        bus.accepted("lines", json.dumps({"lines": lines}))
        block_until(lambda: len(bus.json("held", "list", "--kind", "quarantine")["messages"]) == 3)
        (tmp_path / "lookups" / "articles.csv").write_text("sku,name\nA,Bolt\nB,Nut\n")
        (group,) = bus.json("plan")["impact"]["groups"]
    assert (group["kind"], "no such row, at lookup.articles" in group["what"]) == ("passes", True), group


def test_a_removed_target_lists_its_waiting_deliveries_and_can_be_replaced(shop: Shop) -> None:
    gone = ('[target.old]\nfile = "nowhere"\npaused = "moves out"\n', ""), ('to = ["old"]', 'to = ["erp"]')
    answer = shop.plan(*gone)
    assert answer["waiting"] == [{"target": "old", "waiting": 1, "to": "", "has": 0}]
    moved = shop.plan(*gone, words=("--move", "old=erp"))
    assert moved["waiting"] == [{"target": "old", "waiting": 1, "to": "erp", "has": 0}]
    assert moved["hash"] != answer["hash"], "where they go is part of the plan"
    for move, code in (("old=nobody", "C431"), ("erp=bank", "C430"), ("old", "Write --move old=NAME")):
        output = shop.call("plan", "--move", move)
        assert (output.exit_code, code in output.output) == (2, True), output.output
    shop.change(*gone, ('name = "planned"', 'name = "planned"\nhttp = "127.0.0.1:8099"'))
    output = shop.call("plan", "--move", "old=erp")
    assert (output.exit_code, "C455" in output.output) == (2, True), "a start would park what waits"


def test_a_plan_is_printed_as_text(shop: Shop) -> None:
    mended = ("total >= 100", "total >= 50")
    shop.change(mended)
    assert "next: esb apply " in shop.call("plan").output
    shop.change(mended, ('name = "planned"', 'name = "planned"\nhttp = "127.0.0.1:8099"'))
    output = shop.call("plan")
    assert output.exit_code == 0, output.output
    for line in (
        "restart needed\tbus\t\thttp: 127.0.0.1:8099, was 127.0.0.1:8080",
        "1 of the last 6 messages would change",
        "route orders (orders@example.org): 1 message would go to bank, not to erp",
        f"    for example {shop.orders[50]}",
        "! restart needed",
        "next: restart the bus",
    ):
        assert line in output.output


def test_the_effects_are_sentences_and_name_messages_by_their_keys(tmp_path: Path) -> None:
    config = CONFIG.replace('owner = "orders@example.org"', 'keys = { order = "{body.id}" }')
    bus = CommandBus(tmp_path, config)
    with bus.running():
        for number, total in ((4711, 200), (4712, 200), (4713, 1)):
            bus.accepted("orders", json.dumps({"id": number, "total": total}))
        changed = config.replace('to = ["bank"]', 'drop = "has not paid"')
        (tmp_path / "routes.toml").write_text(changed.replace("otherwise = true", 'when = "body.total == 2"'))
        running = bus.call("plan").stdout
    assert running.splitlines()[-6:] == [
        "3 of the last 3 messages would change, and 1 of them would fail",
        "route orders (sales@example.org): 2 messages would be dropped (has not paid) instead of going to bank",
        "    for example order 4712; order 4711",
        "route orders (sales@example.org): 1 message would fail and be held (no case is true)",
        "    no case is true",
        "    for example order 4713",
    ]
    assert bus.call("plan").stdout == running, "the store of a stopped bus has the keys too"


def test_a_stopped_bus_is_compared_with_the_configuration_that_ran_last(tmp_path: Path) -> None:
    made = Shop(tmp_path)
    output = made.call("plan")
    assert (output.exit_code, "nothing to compare with" in output.output) == (1, True)
    with made.running():
        made.fill()
    answer = made.plan(("total >= 100", "total >= 50"))
    assert counts(answer) == {"elsewhere": 1}
    other = tmp_path / "routes.next.toml"
    other.write_text((tmp_path / "routes.toml").read_text())
    output = CliRunner().invoke(esb, ["plan", "-f", str(other), "--json"])
    assert output.exit_code == 0, output.output
    assert counts(json.loads(output.stdout)) == {"elsewhere": 1}
    (tmp_path / "var" / "last-good" / "routes.toml").write_text("esb = 2\n[damaged")
    output = made.call("plan")
    assert (output.exit_code, "cannot be loaded" in output.output) == (1, True)
    made.change(('to = ["bank"]', 'to = ["banc"]'))
    output = made.call("plan")
    assert (output.exit_code, "E206" in output.output) == (2, True)


def test_deliveries_of_a_removed_target_are_not_moved_to_a_target_that_has_the_message_r13(shop: Shop) -> None:
    shop.change(('to = ["old"]', 'to = ["old", "erp"]'))
    assert shop.call("apply", shop.json("plan")["hash"]).exit_code == 0
    both = shop.accepted("left", "both")
    block_until(lambda: len(list((shop.folder / "erp").glob(f"{both}*"))) == 1)
    gone = ('[target.old]\nfile = "nowhere"\npaused = "moves out"\n', ""), ('to = ["old"]', 'to = ["erp"]')
    answer = shop.plan(*gone, words=("--move", "old=erp"))
    assert answer["waiting"] == [{"target": "old", "waiting": 2, "to": "erp", "has": 1}]
    assert (
        "1 of them are not sent (superseded): erp has these messages already"
        in shop.call("plan", "--move", "old=erp").output
    )
    assert shop.call("apply", answer["hash"], "--move", "old=erp").exit_code == 0
    block_until(lambda: all(item["waiting"] == 0 for item in shop.json("status")["targets"]))
    journey = {
        item["target"]: (item["state"], item["reason"]) for item in shop.json("messages", "show", both)["deliveries"]
    }
    assert journey == {"erp": ("delivered", ""), "old": ("superseded", "erp has this message already")}
    assert len(list((shop.folder / "erp").glob(f"{both}*"))) == 1
    assert shop.json("account")["balanced"]


def test_an_invalid_configuration_is_reported_once_on_apply(shop: Shop) -> None:
    shop.change(('to = ["old"]', 'to = ["nobody"]'))
    output = shop.call("apply", "0123456789")
    assert (output.exit_code, output.output.count('"nobody"'), "1 problems" in output.output) == (1, 1, False), (
        output.output
    )


def test_plan_apply_rollback_and_a_start_name_the_binding_that_stays(tmp_path: Path) -> None:
    text = """esb = 2
[defaults]
owner = "sales@example.org"
[target.erp]
file = "erp"
[route.events]
off = "needs no broker"
from = { amqp = "amqp://127.0.0.1:9", queue = "erp", declare = true, exchange = "ex", bindings = ["old"] }
to = ["erp"]
"""
    bus, file = CommandBus(tmp_path, text), tmp_path / "routes.toml"
    with bus.running() as process:
        file.write_text(text.replace("old", "new"))
        assert 'stays bound to "ex" with "old"' in bus.call("plan").output
        assert len(bus.json("apply", "--yes")["leftovers"]) == 1
        assert 'stays bound to "ex" with "new"' in bus.call("rollback").output
        file.write_text(text.replace("old", "third"))
        bus.json("apply", "--yes")
    assert 'with "old"' in process.tail()
    file.write_text(text)
    with bus.running() as process:
        block_until(lambda: 'with "third"' in process.tail())
