"""A repair asks the stores of the other workers for later messages, and answers "unknown" only where it cannot know."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.waiting import until
from support.wrong_plant import Plant, open_plant

from esb import Incoming
from esb.admin.repair.kinds import Cause
from esb.admin.repair.overtaken_retries import OvertakenRetries

pytestmark = pytest.mark.slow

BEFORE = """
esb = 2
defaults = { owner = "it@example.org" }
target.erp = { memory = "erp" }
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
to = ["erp"]
"""
WITH_PORTAL = BEFORE.replace('["erp"]', '["erp", "portal"]')
KEYS = 'keys = { order = "{body.id}" }\n'
PUT = WITH_PORTAL + '[target.portal]\nhttp = "PUT https://portal.example.org/{body.id}"\n'
ORDERED = WITH_PORTAL + '[target.portal]\nmemory = "portal"\norder_by = "{body.id}"\n'
KEYED = WITH_PORTAL + KEYS + '[target.portal]\nmemory = "portal"\n'
each_order = pytest.mark.parametrize("config", [PUT, ORDERED, KEYED], ids=["record", "order key", "business key"])


class Machine:
    """Two buses whose stores lie where those of workers do."""

    def __init__(self, one: Plant, two: Plant) -> None:
        self.one = one
        self.two = two

    async def advance(self, seconds: float) -> None:
        for plant in (self.one, self.two):
            await plant.harness.advance(seconds)

    async def send(self, plant: Plant, order: int, state: str) -> None:
        await plant.harness.send("orders", json.dumps({"id": order, "state": state}))
        await self.advance(0.01)

    async def apply(self, config: str) -> None:
        for plant in (self.one, self.two):
            await plant.apply(config)
        self.two.harness.targets["portal"].received = self.one.harness.targets["portal"].received

    async def fill(self, path: str = "/process-again", **fields: Any) -> list[Any]:
        async def read_runs() -> list[Any]:
            return [await plant.get("/replays/fill") for plant in (self.one, self.two)]

        async def has_ended() -> bool:
            await self.advance(0.2)
            return all(run["phase"] != "running" for run in await read_runs())

        for plant in (self.one, self.two):
            started = await plant.post(path, name="fill", target="portal", **fields)
            assert "selected" in started, started
        await until(has_ended)
        return await read_runs()

    async def preview(self) -> str:
        return str(await self.one.get("/process-again?target=portal"))

    def states(self, order: int) -> list[str]:
        bodies = map(json.loads, self.one.harness.targets["portal"].bodies)
        return [body["state"] for body in bodies if body["id"] == order]


@asynccontextmanager
async def open_worker(folder: Path, number: str, config: str) -> AsyncIterator[Plant]:
    store = folder / "workers" / number
    store.mkdir(parents=True, mode=0o700)
    (folder / number).mkdir()
    (folder / number / "var").symlink_to(store)
    async with open_plant(folder / number, config) as plant:
        yield plant


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[Machine]:
    async with open_worker(tmp_path, "1", BEFORE + KEYS) as one, open_worker(tmp_path, "2", BEFORE + KEYS) as two:
        yield Machine(one, two)


@each_order
async def test_only_the_order_that_another_worker_has_cancelled_is_left_out(machine: Machine, config: str) -> None:
    await machine.send(machine.one, 1, "open")
    await machine.send(machine.one, 2, "open")
    await machine.apply(config)
    await machine.send(machine.two, 1, "cancelled")
    await machine.fill()
    assert (machine.states(1), machine.states(2)) == (["cancelled"], ["open"])


@each_order
async def test_two_workers_fill_a_target_in_the_order_of_each_key(
    machine: Machine, config: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.replay.turns.MAX_LISTED", 2)
    await machine.send(machine.two, 2, "open")
    for plant, state in zip([machine.two, machine.one] * 2, "abcd", strict=True):
        await machine.send(plant, 1, state)
    await machine.apply(config)
    assert [(run["phase"], run["note"]) for run in await machine.fill()] == [("done", "")] * 2
    assert machine.states(1) == list("abcd")


async def test_an_amendment_that_another_worker_repeats_too_keeps_no_order_back(machine: Machine) -> None:
    await machine.apply(KEYED)
    await machine.send(machine.one, 1, "open")
    await machine.send(machine.two, 1, "amended")
    assert [run["replayed"] for run in await machine.fill("/replays", kind="delivered", all=True)] == [1, 1]


@pytest.mark.parametrize(("later", "is_sent"), [("", True), ("open", True), ("cancelled", False)])
async def test_a_release_stops_only_at_a_later_and_different_value(machine: Machine, later: str, is_sent: bool) -> None:
    await machine.apply(PUT)
    await machine.send(machine.two, 1, "offered")
    machine.one.harness.targets["portal"].answer("422")
    await machine.send(machine.one, 1, "open")
    await machine.send(machine.two, 1 if later else 2, later)
    run = await machine.one.replay(kind="dead", all=True)
    assert run["replayed"] == is_sent


async def test_values_that_another_worker_has_pruned_leave_a_doubt(machine: Machine) -> None:
    await machine.send(machine.one, 1, "open")
    await machine.apply(PUT)
    await machine.two.apply(PUT.replace("do =", 'retain = { body = "1m", journey = "1m" }\ndo ='))
    await machine.send(machine.two, 1, "cancelled")
    await machine.advance(7300)
    assert "later values, which are pruned" in await machine.preview()


@pytest.mark.parametrize(("config", "said"), [(PUT, "cannot be read"), (KEYED, "may have sent")], ids=["put", "post"])
async def test_a_damaged_store_leaves_a_doubt(machine: Machine, tmp_path: Path, config: str, said: str) -> None:
    await machine.send(machine.one, 1, "open")
    await machine.apply(config)
    (tmp_path / "esb.db").write_text("not a database" * 100)
    assert said in await machine.preview()


@pytest.mark.parametrize(("cancelled", "states"), [(1, ["cancelled"]), (2, ["open"])])
async def test_a_retry_does_not_overwrite_what_another_worker_has_sent_meanwhile(
    machine: Machine, cancelled: int, states: list[str]
) -> None:
    bus = machine.one.harness.bus
    bus.delivery_doubts.find_overtaken = OvertakenRetries(bus).find
    await machine.send(machine.one, 1, "open")
    await machine.apply(PUT)
    machine.one.harness.targets["portal"].answer("500 for 60s")
    await machine.fill()
    await machine.send(machine.two, cancelled, "cancelled")
    await machine.advance(600)
    assert machine.states(1) == states
    assert len((await machine.one.get("/held/parked"))["deliveries"]) == (cancelled == 1)


@pytest.mark.parametrize(("later", "last"), [(2, "open"), (1, "shipped")])
async def test_a_retry_overwrites_only_what_the_operator_has_agreed_to(machine: Machine, later: int, last: str) -> None:
    bus = machine.one.harness.bus
    bus.delivery_doubts.find_overtaken = OvertakenRetries(bus).find
    await machine.send(machine.one, 1, "open")
    await machine.apply(PUT)
    await machine.send(machine.two, 1, "cancelled")
    machine.one.harness.targets["portal"].answer("500 for 60s")
    await machine.fill(keep_newer=False)
    await machine.send(machine.two, later, "shipped")
    await machine.advance(600)
    assert machine.states(1) == ["cancelled", last]


async def test_a_subscriber_whose_event_is_in_no_store_is_named_with_its_publisher(machine: Machine) -> None:
    subscriber = '[route.reader]\nfrom = { topic = "news" }\nto = ["erp"]\n'
    await machine.one.apply(BEFORE.replace('["erp"]', '["topic:news"]') + subscriber)
    about = {"topic": "news", "event": str(uuid4()), "route": "orders"}
    await machine.one.harness.bus.inbound.inject("reader", Incoming(body=b"{}", about=about))
    assert (await machine.one.get("/process-again?route=orders"))["left_out"] == {Cause.PARTLY.value: 1}
