"""`[bus] approve`: a new configuration needs the signatures of several keys, or a visible emergency override."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import Result
from support.command_bus import CommandBus

from esb.admin.store.data_folder import worker_folder
from esb.clock import SystemClock
from esb.engine.store.opening import open_store

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "signed"
approve = 2
approvers = "approvers"
[auth.approvers]
api-key = "file:approvers"
[defaults]
owner = "sales@example.org"
[target.out]
memory = "signed"
[route.orders]
from = { memory = "signed" }
to = ["out"]
"""


PRICES = """
[lookup.prices]
sql = "SELECT sku, price FROM product"
url = "sqlite:shop.db"
key = "sku"
"""


class Signed(CommandBus):
    """A bus whose configuration needs two keys."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch, config: str = CONFIG) -> None:
        super().__init__(folder, config)
        self._table = config
        (folder / "approvers").touch(0o600)
        self._patch = patch
        self._keys = {name: self.call("key", "new", "approvers", name).stdout.strip() for name in ("ann", "bob")}

    def plan(self, number: int) -> str:
        """For another configuration on disk."""
        (self.folder / "routes.toml").write_text(self._table + f"[var]\nx = {number}\n")
        return str(self.json("plan")["hash"])

    def sign(self, plan: str, name: str) -> Result:
        self._patch.setenv("ESB_KEY", self._keys.get(name, "nobody.at-all"))
        return self.call("approve", plan)


def test_a_plan_is_applied_when_two_keys_have_signed_it_or_in_an_emergency(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bus = Signed(tmp_path, monkeypatch)
    with bus.running():
        plan = bus.plan(1)
        assert "S572" in bus.call("apply", plan).output
        assert bus.sign(plan, "ann").exit_code == 0
        assert bus.sign(plan, "ann").exit_code == 0
        output = bus.call("apply", plan)
        assert (output.exit_code, "1 of 2 signatures" in output.output) == (1, True), output.output
        assert bus.sign(plan, "somebody").exit_code == 1
        output = bus.sign(plan, "bob")
        assert f"next: esb apply {plan[:12]}" in output.output
        assert bus.call("apply", plan).exit_code == 0
        assert bus.json("status")["problems"] == []

        other = bus.plan(2)
        assert "S572" in bus.call("apply", other).output, "each plan has its own"
        output = bus.call("apply", other, "--break-glass", "orders stand still")
        assert output.exit_code == 0, output.output
        (problem,) = bus.json("status")["problems"]
        assert problem["component"] == "approval"
        assert "orders stand still" in problem["reason"]
        assert bus.json("history")["changes"][0]["what"] == "break-glass"
        running = bus.json("status")["hash"]
        third = bus.plan(3)
    with bus.running():
        status = bus.json("status")
        assert status["hash"] == running, "a restart is no way around"
        assert {item["component"] for item in status["problems"]} == {"table", "approval"}
        assert [bus.sign(third, name).exit_code for name in ("ann", "bob")] == [0, 0]
    with bus.running():
        assert bus.json("status")["hash"] != running
        assert bus.json("status")["problems"] == []


def test_one_signature_of_two_opens_no_way_around_by_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bus = Signed(tmp_path, monkeypatch)
    with bus.running():
        running = bus.json("status")["hash"]
        assert bus.sign(bus.plan(1), "ann").exit_code == 0
        assert [item["what"] for item in bus.json("history")["changes"]] == ["start"], (
            "a signature changes no configuration"
        )
    with bus.running():
        assert bus.json("status")["hash"] == running


async def begins(store: Path) -> None:
    """A worker has made its store, and knows of no configuration yet."""
    async with open_store(store, clock=SystemClock()):
        pass


def test_signatures_hold_when_the_number_of_workers_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bus = Signed(tmp_path, monkeypatch)
    with bus.running():
        running = bus.json("status")["hash"]
        plan = bus.plan(1)
        assert bus.sign(plan, "ann").exit_code == 0
    asyncio.run(begins(worker_folder(tmp_path / "var", 1)))
    with bus.running("--workers", "2"):
        assert bus.json("status")["hash"] == running, "other workers are no way around"
        assert "1 of 2 signatures (by ann-" in bus.call("apply", plan).output
        assert bus.sign(plan, "bob").exit_code == 0
        assert bus.call("apply", plan).exit_code == 0


def test_new_rows_of_a_database_leave_a_plan_and_its_signatures_as_they_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bus = Signed(tmp_path, monkeypatch, CONFIG + PRICES)

    def sells(price: int) -> None:
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
            db.executescript(f"DROP TABLE IF EXISTS product; CREATE TABLE product AS SELECT 'A' sku, {price} price;")
        assert bus.call("lookups").exit_code == 0

    sells(1)
    with bus.running():
        plan = bus.plan(1)
        assert bus.sign(plan, "ann").exit_code == 0
        sells(2)
        assert bus.json("plan")["hash"] == plan
        assert bus.sign(plan, "bob").exit_code == 0
        sells(3)
        output = bus.call("apply", plan)
        assert output.exit_code == 0, output.output
        assert bus.json("history")["changes"][0]["plan"] == plan
    sells(4)
    with bus.running():
        assert "table" not in {item["component"] for item in bus.json("status")["problems"]}, "and need none at a start"
