"""A replay of failed or delivered messages: a preview first, then a slow start."""

import http.server
import json
import re
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "replayed"
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:%d/orders"
id_header = "Idempotency-Key"
[map.order]
id = "body.id"
[route.orders]
from = { memory = "replay-orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]
"""
BANKS = """
[target.bank]
file = "bank"
name = "{message.id}.bank"
[target.erp2]
file = "bank2"
name = "{message.id}.erp2"
"""


class Erp:
    """Takes orders that have a currency, but for those it does not like; remembers who came with which id."""

    def __init__(self) -> None:
        self.taken: list[tuple[int, str, str | None]] = []
        self.wants = "currency"
        self.dislikes: set[int] = set()
        self.awake = threading.Event()
        self.awake.set()
        erp = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                erp.awake.wait(60)
                good = erp.wants in order and order["id"] not in erp.dislikes
                if good:
                    erp.taken.append((order["id"], self.headers["Idempotency-Key"], self.headers["esb-replay"]))
                self.send_response(200 if good else 422)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *output: object) -> None:
                """Nothing."""

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True)


class Shop(CommandBus):
    def __init__(self, folder: Path, erp: Erp) -> None:
        super().__init__(folder, CONFIG % erp.server.server_port)
        self.erp = erp

    def dead(self, *orders: int) -> list[str]:
        """Orders that the ERP does not take; their ids when they are dead."""
        names = [f"{self.accepted('orders', json.dumps({'id': order}))}.erp" for order in orders]
        block_until(lambda: self.held() >= set(names))
        return names

    def held(self) -> set[str]:
        return {item["id"] for item in self.json("held", "list", "--kind", "dead")["deliveries"]}

    def mend(self) -> str:
        """The map says the currency; gives the plan's name."""
        file = self.folder / "routes.toml"
        file.write_text((CONFIG % self.erp.server.server_port).replace('"body.id"', '"body.id"\ncurrency = \'"EUR"\''))
        return f"plan:{self.json('plan')['hash'][:12]}"


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    erp = Erp()
    erp.thread.start()
    made = Shop(tmp_path_factory.mktemp("replay"), erp)
    with made.running():
        yield made
    erp.server.shutdown()
    erp.server.server_close()


def test_a_group_is_shown_with_what_a_plan_makes_of_it_then_released_with_new_ids_r13(shop: Shop) -> None:
    names = shop.dead(1, 2, 3)
    plan = shop.mend()
    (group,) = shop.json("held", "list", "--kind", "dead")["groups"]
    shown = shop.json("held", "replay", "--kind", "dead", group["group"], "--through", plan, "--diff")
    assert shown["counts"] == {"changes": 3}
    assert [(item["id"], item["details"]) for item in shown["deliveries"]] == [
        (name, ['currency: "EUR"']) for name in names
    ]
    assert "422" in shown["deliveries"][0]["failure"]
    seen = shop.json("held", "list")["seen"]
    assert shown["next"] == f"esb held replay --kind dead --group {group['group']} --through {plan} --seen {seen}"
    assert (shop.held(), shop.erp.taken) == (set(names), []), "to look sends nothing"
    output = shop.call("held", "replay", "--kind", "dead", group["group"], "--through", plan)
    assert (output.exit_code, "3 replayed" in output.output) == (0, True), output.output
    assert sorted(shop.erp.taken) == [(order, f"{name}.c1", None) for order, name in enumerate(names, 1)]
    assert shop.held() == set()
    assert shop.json("account")["balanced"]


def test_a_comparison_warns_that_a_correction_would_be_replaced(shop: Shop, tmp_path: Path) -> None:
    (name,) = shop.dead(9)
    corrected = tmp_path / "corrected.json"
    corrected.write_text('{"id":9,"currency":"CHF"}')
    shop.json("held", "edit", name, str(corrected))
    assert "would be replaced: 1." in shop.call("held", "replay", name, "--diff").output
    assert "would be replaced" not in shop.call("held", "replay", name, "--through", "sent", "--diff").output
    assert shop.json("held", "replay", name, "--through", "sent")["replayed"] == 1


def test_three_new_failures_in_a_row_end_a_replay_and_its_rest_omits_them(shop: Shop) -> None:
    names = shop.dead(11, 12, 13, 14, 15)
    plan = shop.mend()
    shop.erp.dislikes = {11, 12, 13}
    output = shop.call("held", "replay", "--kind", "dead", "--all", "--through", plan, "--rate", "5/s")
    assert (output.exit_code, f"! {names[0]} failed again" in output.output) == (1, True), output.output
    assert "0 arrived, 3 held again" in output.output
    assert shop.held() == set(names)
    rest = re.search(
        f"next: esb (held replay --kind dead --all --through {plan} --rate 5/s --rest-of \\w+)", output.output
    )
    assert rest, output.output
    assert shop.json(*rest[1].split())["arrived"] == 2
    shop.erp.dislikes = set()
    assert shop.json("held", "replay", "--kind", "dead", "--all", "--through", plan, "--rate", "100/s")["replayed"] == 3
    assert shop.json("account")["balanced"]


def test_a_replay_that_exceeds_the_limit_of_one_command_says_so(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.features.replay.planned_commands.MAX_DELIVERIES", 1)
    names = shop.dead(16, 17)
    plan = shop.mend()
    output = shop.call("held", "replay", "--kind", "dead", "--all", "--through", plan)
    assert (output.exit_code, "! only the oldest 1 are taken" in output.output) == (0, True), output.output
    assert f"next: esb held replay --kind dead --all --through {plan}" in output.output
    assert shop.held() == {names[1]}
    assert shop.json("held", "replay", "--kind", "dead", "--all", "--through", plan)["has_more"] is False


@pytest.mark.parametrize("option", [("--rate", "1/s"), ("--through", "sent")])
def test_an_option_that_does_not_go_with_delivered_is_reported(shop: Shop, option: tuple[str, str]) -> None:
    output = shop.call("held", "replay", "--kind", "dead", "--until", "2001-01-01", "--delivered", *option)
    assert "has no effect with" in output.stderr
    assert "esb messages replay" in output.stderr


def test_a_repeat_of_delivered_items_shows_its_effect_first(shop: Shop) -> None:
    (name,) = shop.dead(18)
    shop.call("held", "replay", name, "--through", shop.mend())
    taken = len(shop.erp.taken)
    output = shop.call("held", "replay", name, "--delivered", "--diff")
    assert ("! 1 to " in output.stdout, len(shop.erp.taken)) == (True, taken)
    assert "added a second time" in shop.call("held", "replay", name, "--delivered").stderr


def test_a_slow_target_is_reported_as_slow_and_not_as_failed(shop: Shop) -> None:
    names = shop.dead(18, 19)
    plan = shop.mend()
    shop.erp.awake.clear()
    output = shop.call("held", "replay", "--kind", "dead", "--all", "--through", plan, "--wait", "100ms")
    assert (output.exit_code, "failed" in output.output) == (1, False), output.output
    assert f"{names[0]} has no outcome yet: erp is slow" in output.output
    assert "next: esb waiting --target erp" in output.output
    shop.erp.awake.set()
    block_until(lambda: shop.held() == {names[1]})
    assert shop.json("held", "replay", "--kind", "dead", "--all", "--through", plan)["open"] == []


def test_a_dead_letter_of_the_wrong_target_goes_to_the_right_one_once(shop: Shop) -> None:
    names = shop.dead(16, 17)
    file = shop.folder / "routes.toml"
    file.write_text((CONFIG % shop.erp.server.server_port).replace('to = ["erp"]', 'to = ["bank", "erp2"]') + BANKS)
    plan = f"plan:{shop.json('plan')['hash'][:12]}"
    shown = shop.json("held", "replay", *names, "--through", plan, "--diff")
    assert shown["counts"] == {"untried": 2}, "the new targets do not run yet"
    assert shop.call("apply", plan.removeprefix("plan:")).exit_code == 0
    shown = shop.json("held", "replay", *names, "--through", plan, "--diff")
    assert shown["deliveries"][0]["details"] == ["to bank, erp2, not to erp"]
    output = shop.json("held", "replay", *names, "--through", plan)
    assert (output["replayed"], output["failed"], shop.held()) == (2, [], set())
    assert sorted(path.name for path in shop.folder.glob("bank*/*")) == sorted(
        f"{name.removesuffix('.erp')}.{target}" for name in names for target in ("bank", "erp2")
    )
    journey = shop.json("messages", "show", names[0])
    assert {item["id"].rpartition(".")[2]: item["state"] for item in journey["deliveries"]} == {
        "erp": "superseded", "bank": "delivered", "erp2": "delivered"
    }  # fmt: skip
    assert (journey["state"], shop.json("account")["balanced"]) == ("done", True)
    file.write_text(CONFIG % shop.erp.server.server_port)
    assert shop.call("apply", shop.json("plan")["hash"]).exit_code == 0


def test_a_delivered_message_is_sent_again_marked_as_a_replay(shop: Shop) -> None:
    shop.erp.wants = "id"
    name = f"{shop.accepted('orders', json.dumps({'id': 21}))}.erp"
    block_until(lambda: shop.json("messages", "show", name)["state"] == "done")
    since = shop.json("messages", "show", name)["accepted"]
    which = ("messages", "replay", "--route", "orders", "--target", "erp", "--since", since)
    shown = shop.json(*which, "--through", shop.mend(), "--diff")
    assert shown["deliveries"][0]["details"] == ['currency: "EUR"']
    assert shop.json(*which)["replayed"] == 1
    assert shop.erp.taken[-1] == (21, f"{name}.r1", "1")
    assert shop.json(*which, "--through", "sent")["replayed"] == 1
    assert shop.erp.taken[-1] == (21, f"{name}.r2", "1")
    output = shop.call(*which, "--first-time")
    assert (output.exit_code, "there is nothing to replay" in output.output) == (1, True), "it was replayed before"
    shop.erp.dislikes = {21}
    assert shop.call(*which).exit_code == 1
    shop.erp.dislikes = set()
    left = shop.json("held", "replay", f"{name}.r3", "--through", "now")
    assert (left["replayed"], left["had"]) == (1, 0), "an earlier round does not prove that the target has this one"
    assert shop.erp.taken[-1] == (21, f"{name}.r3", "1")
    assert shop.json("account")["balanced"]


def test_an_unknown_plan_and_an_unknown_option_value_are_usage_errors(shop: Shop) -> None:
    for through, output in (("plan:0123456789", "C432"), ("tomorrow", "plan:HASH")):
        result = shop.call("held", "replay", "--kind", "dead", "--all", "--through", through)
        assert (result.exit_code, output in result.output) == (2, True), result.output


def test_a_waiting_delivery_goes_out_as_planned_unless_it_is_replanned_r11(shop: Shop) -> None:
    file = shop.folder / "routes.toml"
    file.write_text(CONFIG % shop.erp.server.server_port)
    if (plan := shop.json("plan")["hash"]) is not None:
        assert shop.call("apply", plan).exit_code == 0
    shop.erp.wants = "currency"
    shop.call("pause", "target", "erp", "--reason", "it refuses orders")
    names = [f"{shop.accepted('orders', json.dumps({'id': order}))}.erp" for order in (31, 32, 33)]
    plan = shop.mend().removeprefix("plan:")
    command = "esb waiting replay erp --through now"
    output = "3 waiting or parked deliveries for erp keep their earlier plan. To reprocess them"
    assert f"{output} after esb apply: {command}\n" in shop.call("plan").output
    assert f"sent with their old content. To update them: {command}\n" in shop.call("apply", plan).output
    before = shop.json("account")
    shown = shop.json("waiting", "replay", "erp", "--through", "now", "--diff")
    assert [(item["id"], item["details"]) for item in shown["deliveries"]] == [
        (name, ['currency: "EUR"']) for name in names
    ]
    assert shop.json("account") == before, "to look changes nothing"
    assert shop.json(*command.split()[1:])["replanned"] == 3
    assert shop.json(*command.split()[1:])["counts"] == {"same": 3}, "there is nothing more to plan"
    assert shop.call("resume", "target", "erp").exit_code == 0
    block_until(lambda: len([order for order, _, _ in shop.erp.taken if order > 30]) == 3)
    assert sorted(shop.erp.taken)[-3:] == [(order, name, None) for order, name in zip((31, 32, 33), names, strict=True)]
    assert shop.held().isdisjoint(names)
    assert shop.json("account")["balanced"]


def test_a_command_with_the_mark_of_a_list_leaves_a_later_item_alone(shop: Shop, tmp_path: Path) -> None:
    shop.erp.dislikes.add(99)
    seen = shop.json("held", "list")["seen"]
    (name,) = shop.dead(99)
    for words in (["release"], ["replay", "--through", "now"], ["discard", "--why", "a test"]):
        output = shop.call("held", *words, name, "--seen", seen)
        assert (output.exit_code, "1 item was left alone" in output.output) == (1, True), output.output
    (tmp_path / "body").write_text("{}")
    assert "C409" in shop.call("held", "edit", name, str(tmp_path / "body"), "--seen", seen).output
    assert "S570" in shop.call("rollback", "--running", "0" * 12).output
    seen = shop.json("held", "list")["seen"]
    assert shop.json("held", "discard", name, "--why", "a test", "--seen", seen)["discarded"] == 1
