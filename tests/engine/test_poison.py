"""A message that kills the process is set aside after three crashes, and the others go on (R15)."""

from pathlib import Path

import aiohttp
import pytest
from support.bus_process import BusProcess, Peer
from support.faulty_bus import comes_to, ended, sums
from support.poison import CONFIG, DEADLY, PLUGIN, WAYS, prepared
from support.ports import free_port
from support.waiting import until

from esb.engine.store.sqlite.inflight_journal import is_deadly

pytestmark = pytest.mark.slow


async def test_a_file_that_kills_the_process_comes_back_after_three_crashes_r15(tmp_path: Path) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "drop" / "a.txt").write_text("fatal")
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():
        await until(lambda: (tmp_path / "drop" / "bad" / "a.txt").exists(), "the file comes back")
        (reason,) = (tmp_path / "drop" / "bad").glob("*.reason.txt")
        assert "M295" in reason.read_text()
        assert "died 3 times" in reason.read_text()
        assert (tmp_path / "drop" / "bad" / "a.txt").read_text() == "fatal"
        (tmp_path / "drop" / "b.txt").write_text("good")
        await until(lambda: list((tmp_path / "out").glob("*.txt")), "the other goes out")
        assert await running_bus.balanced()


REQUESTS = """
[route.orders]
from = { http = "POST /orders/{name}" }
do = [{ fatal = "x" }]
to = ["out"]
"""


async def test_a_request_that_kills_the_process_bars_no_other_address_with_the_same_body_r15(tmp_path: Path) -> None:
    running_bus, port = prepared(tmp_path), free_port()
    (tmp_path / "plugins" / "fatal.py").write_text(
        PLUGIN.replace('b"fatal" in message.raw', '"fatal" in message.source["url"]')
    )
    running_bus.table.write_text(CONFIG.replace("[bus]", f'[bus]\nhttp = "127.0.0.1:{port}"') + REQUESTS)

    async def post(name: str) -> int:
        async with aiohttp.request("POST", f"http://127.0.0.1:{port}/orders/{name}", json={}) as response:
            return response.status

    for _ in range(3):
        running_bus.start()
        await running_bus.ready(port)
        with pytest.raises(aiohttp.ClientError):
            await post("fatal")
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running(port):
        assert (await post("fatal"), await post("good")) == (422, 202)


async def test_neighbours_of_a_delivery_that_kills_the_process_are_not_set_aside_with_it_r15(tmp_path: Path) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "plugins" / "fatal.py").write_text(DEADLY)
    rows = 'do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]'
    deadly = CONFIG.replace('file = "out"\nname = "{message.id}.txt"', 'deadly = "x"\nconcurrency = 20')
    running_bus.table.write_text(deadly.replace('do = [{ fatal = "x" }]', rows))
    (tmp_path / "drop" / "a.csv").write_text("what\n" + "good\n" * 4 + "fatal\n" + "good\n" * 4)
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():
        await comes_to(running_bus, "deliveries", "delivered", 8)
        assert (await sums(running_bus, "deliveries"))["parked"] == 1, "the one that was tried at the third death"


OUT = 'file = "out"\nname = "{message.id}.txt"'
STEPS = 'do = [{ fatal = "x" }]'
SLOW_SPLIT = 'do = [{ read = "csv" }, { split = "rows" }, { slow = "x" }, { write = "json" }]'


def with_ways(folder: Path, target: str = 'deadly = "x"', steps: str = "", more: str = "") -> BusProcess:
    running_bus = prepared(folder)
    (folder / "plugins" / "fatal.py").write_text(WAYS)
    running_bus.table.write_text(CONFIG.replace(OUT, target).replace(STEPS, steps) + more)
    return running_bus


@pytest.mark.parametrize("way", ["task", "thread", "library", "memory"])
async def test_a_delivery_that_ends_the_process_while_it_seems_to_wait_is_parked_r15(tmp_path: Path, way: str) -> None:
    running_bus = with_ways(tmp_path)
    (tmp_path / "drop" / "a.txt").write_text(way)
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) in (137, -11), running_bus.tail()
    (tmp_path / "drop" / "b.txt").write_text("good")
    async with running_bus.running():
        await comes_to(running_bus, "deliveries", "delivered", 1)
        assert (await sums(running_bus, "deliveries"))["parked"] == 1
    assert ("Segmentation fault" in running_bus.log.read_text()) == (way == "library")


async def test_a_delivery_that_waits_in_a_plugin_is_not_parked_by_kills_r15(tmp_path: Path) -> None:
    running_bus, reached = with_ways(tmp_path), tmp_path / "reached"
    (tmp_path / "drop" / "a.txt").write_text("waits")
    for _ in range(4):
        async with running_bus.running():
            await until(reached.exists, "the delivery is sent again")
        reached.unlink()
    (tmp_path / "answers").touch()
    async with running_bus.running():
        await comes_to(running_bus, "deliveries", "delivered", 1)


@pytest.mark.parametrize(
    "is_request", [pytest.param(False, marks=pytest.mark.soak), True], ids=["delivery", "request of a step"]
)
async def test_messages_that_wait_for_a_hanging_target_are_not_set_aside_by_kills_r15(
    tmp_path: Path, is_request: bool
) -> None:
    async with Peer().serving() as peer:
        http = f'http = "POST {peer.address}/"\nid_header = "Idempotency-Key"'
        enrich = 'do = [{ read = "json" }, { enrich = "erp", with = "x", into = "body.x" }, { write = "json" }]'
        erp = f"[target.erp]\n{http}\n"
        running_bus = with_ways(tmp_path, OUT, enrich, erp) if is_request else with_ways(tmp_path, http)
        peer.withholds = True
        for name in "ab":
            (tmp_path / "drop" / f"{name}.json").write_text(f'{{"name": "{name}"}}')
        for _ in range(5):
            before = peer.unanswered
            async with running_bus.running():
                await until(lambda before=before: peer.unanswered > before, "a request hangs")
                await running_bus.balanced()  # the loop has gone on after the request
        peer.withholds = False
        async with running_bus.running():
            await comes_to(running_bus, "deliveries", "delivered", 4 if is_request else 2)


async def test_a_slow_split_is_not_quarantined_by_kills_r15(tmp_path: Path) -> None:
    running_bus, planned = with_ways(tmp_path, OUT, SLOW_SPLIT), tmp_path / "planned"
    (tmp_path / "drop" / "a.csv").write_text("what,n\n" + "".join(f"good,{n}\n" for n in range(200)))
    for _ in range(4):
        planned.write_text("")
        running_bus.start()
        await until(lambda: len(planned.read_text()) >= 3, "the split goes on")
        running_bus.kill()
    (tmp_path / "answers").touch()
    async with running_bus.running():
        await comes_to(running_bus, "deliveries", "delivered", 200)
        assert len(list((tmp_path / "out").glob("*.txt"))) == 200


@pytest.mark.parametrize("good_rows", [pytest.param(0, marks=pytest.mark.soak), 30])
async def test_a_row_that_kills_the_process_ends_its_split_after_three_crashes_r15(
    tmp_path: Path, good_rows: int
) -> None:
    running_bus = with_ways(tmp_path, OUT, SLOW_SPLIT)
    (tmp_path / "answers").touch()
    (tmp_path / "drop" / "a.csv").write_text("what\n" + "good\n" * good_rows + "fatal\ngood\n")
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():

        async def quarantined() -> list[dict[str, str]]:
            return (await running_bus.ask("/held/quarantine"))[1]["groups"]

        await until(quarantined, "the file is set aside")
        assert "poison: the process died" in (await quarantined())[0]["reason"]
        await until(lambda: len(list((tmp_path / "out").glob("*.txt"))) == good_rows, "the rows before it go out")


def test_a_crash_that_nobody_has_seen_does_not_repeat_for_ever_r15() -> None:
    assert [is_deadly(crashes, was_active=False) for crashes in (3, 19, 20)] == [False, False, True]
