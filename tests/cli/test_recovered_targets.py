"""Commands report a target that is back or that paused itself, and name the command that continues."""

import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.ports import free_port
from support.waiting import block_until

pytestmark = pytest.mark.slow

HEAD = """
esb = 2
[bus]
name = "back"
http = "127.0.0.1:PORT"
[defaults]
owner = "tests@example.org"
[retry.strict]
permanent = { pause_after = "3 in a row" }
[target.wms]
file = "wms"
name = "{message.id}"
"""
ERP = """
[target.erp]
file = "erp"
name = "{header.name}"
retry = "strict"
"""
ROUTE = """
[route.orders]
from = [{ memory = "back-orders" }, { http = "POST /orders" }]
do = [{ read = "json" }, { write = "json" }]
to = ["%s"]
"""


class Shop(CommandBus):
    def __init__(self, folder: Path) -> None:
        self.port = free_port()
        super().__init__(folder, "")
        self.write(HEAD + ERP + ROUTE % "erp")
        (folder / "erp").mkdir()

    def write(self, config: str) -> None:
        (self.folder / "routes.toml").write_text(config.replace("PORT", str(self.port)))

    def send(self, *names: str) -> list[str]:
        """Orders that the ERP takes as files of these names; gives the ids of their deliveries."""
        return [f"{self.accepted('orders', '{}', '-H', f'name={name}')}.erp" for name in names]

    def output_lines(self, *words: str) -> list[str]:
        """The text output of a command, line by line."""
        output = self.call(*words)
        return [*output.stdout.splitlines(), *output.stderr.splitlines()]

    def follow(self, lines: list[str]) -> list[str]:
        """Types the command that an answer ends with."""
        return self.output_lines(*lines[-1].removeprefix("next: esb ").split())


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    made = Shop(tmp_path_factory.mktemp("back"))
    with made.running():
        yield made


def test_deliveries_parked_for_a_target_that_is_back_are_reported_and_released_r11(shop: Shop) -> None:
    assert shop.call("pause", "target", "erp", "--reason", "moves out").exit_code == 0
    shop.send("one", "two")
    shop.write(HEAD + ROUTE % "wms")
    assert shop.call("apply", shop.json("plan")["hash"]).exit_code == 0
    block_until(lambda: "! target.erp has held deliveries (parked): 2" in shop.output_lines("status"))
    assert shop.output_lines("status")[-1] == f"next: esb held list {shop.option}"
    output = shop.output_lines("rollback")
    assert "! 2 deliveries are held for erp, which exists again: esb held release --target erp" in output
    assert output[-1] == f"next: esb held release --target erp {shop.option}"
    assert "any more" not in " ".join(shop.output_lines("held", "list", "--kind", "parked")), "it has one again"
    assert shop.follow(output)[0] == "2 released"
    assert shop.call("resume", "target", "erp").exit_code == 0
    block_until(lambda: sorted(path.name for path in (shop.folder / "erp").iterdir()) == ["one", "two"])
    shop.write(HEAD + ERP + ROUTE % "erp")
    assert shop.json("account")["balanced"]


def test_a_target_that_paused_itself_is_shown_so_by_every_command(shop: Shop) -> None:
    for name in ("a", "b", "c"):
        (shop.folder / "erp" / name).touch()
    dead = shop.send("a", "b", "c")
    block_until(lambda: len(shop.json("held", "list", "--kind", "dead")["deliveries"]) == 3)
    block_until(lambda: shop.output_lines("status")[-1] == f"next: esb held list --target erp {shop.option}")
    (line,) = [line for line in shop.output_lines("status") if line.startswith("! target.erp is ")]
    assert line.startswith("! target.erp is paused by the bus: 3 messages rejected in a row: ")
    assert "fix the target, then resume it" in line
    assert line.endswith("Resume: esb resume target erp")
    for words in (("waiting", "now", "erp"), ("now", "erp")):
        output = shop.output_lines(*words)
        assert output[0] == "0 deliveries are due now"
        assert output[1].startswith(
            "! nothing is sent while the target is paused by the bus: 3 messages rejected in a row: "
        )
        assert output[-1] == f"next: esb held list --target erp {shop.option}"
    assert {item["id"] for item in shop.json("held", "list", "--kind", "dead")["deliveries"]} == set(dead)
    for name in ("a", "b", "c"):
        (shop.folder / "erp" / name).unlink()
    output = shop.output_lines("held", "replay", "--kind", "dead", "--target", "erp", "--through", "now")
    assert {"target erp was paused after rejections, and is resumed", "3 arrived"} < {*output}


def test_json_that_came_as_a_form_goes_out_and_is_shown_as_json(shop: Shop) -> None:
    (shop.folder / "erp" / "form").touch()
    posted = urllib.request.Request(f"http://127.0.0.1:{shop.port}/orders", b'{"id": 1}', {"name": "form"})
    with urllib.request.urlopen(posted, timeout=30):
        block_until(lambda: bool(shop.json("held", "list", "--kind", "dead")["deliveries"]))
    (shown,) = shop.json("held", "show", "--kind", "dead", "--all")["letters"]
    assert shown["original"]["media"] == "application/x-www-form-urlencoded", "as it was sent"
    assert shown["failing"]["media"] == "application/json", "as it went out"
