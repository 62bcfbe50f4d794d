"""A message that kills the process is set aside after three crashes, and the others go on (R15)."""

from __future__ import annotations

from pathlib import Path

import pytest
from support.faulty_bus import comes_to, ended, sums
from support.poison import CONFIG, DEADLY, prepared
from support.waiting import until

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
