"""Waiting lines share one write, and each delivery keeps its own result."""

from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.file import journal
from esb_plugins.adapters.file.target import TARGET
from support.file_bus import file_bus
from support.plugin_context import FakeServices, make_context, options_of
from support.waiting import record_calls, until

from esb import Delivery, Incoming

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "all.txt"
append = true
paused = "filling"
concurrency = {concurrency}
[route.lines]
from = {{ memory = "in" }}
to = ["out"]
"""


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 8])
async def test_all_waiting_lines_are_written_in_order_with_one_sync(tmp_path: Path, concurrency: int) -> None:
    lines, file = [b"line %d\n" % number for number in range(60)], tmp_path / "out" / "all.txt"
    async with file_bus(tmp_path, CONFIG.format(concurrency=concurrency)) as bus:
        for line in lines:
            await bus.inbound.inject("lines", Incoming(body=line))
        with record_calls(journal, "append_bytes") as writes:
            await bus.pauses.resume("target", "out")
            await until(lambda: file.exists() and file.read_bytes() == b"".join(lines))
    assert [path.name for path, *_ in writes.begun] == [".esb-all.txt.journal", "all.txt"]


async def appended(folder: Path, *lines: tuple[str, str, bytes], **options: Any) -> list[str]:
    """The note or the error code for each id, file name and body. The first line of a body is its header."""
    deliveries = {
        at: Delivery(id=name, message_id=name, route="r", target="t", content=body, head=2, values={"name": file})
        for at, (name, file, body) in enumerate(lines)
    }
    results: dict[int, Any] = {}
    context = make_context(FakeServices(folder=folder))
    async with TARGET.open(options_of(TARGET, folder=".", append=True, **options), context) as target:
        await target.deliver_pipelined(deliveries, results)
    return [getattr(result, "code", None) or result.note for result in results.values()]


async def test_a_bad_delivery_or_a_repeat_holds_no_other_of_its_write(tmp_path: Path) -> None:
    await appended(tmp_path, ("0", "a", b"h\n0\n"))
    (tmp_path / "folder").mkdir()
    lines = [("1", "a", b"h\n1\n"), ("1", "a", b"h\n1\n"), ("2", "a", b"x\n2\n"), ("3", "a", b"h\n3\n")]
    lines += [("0", "a", b"h\n0\n"), ("4", "folder", b"h\n4\n"), ("5", "b", b"h\n5\n"), ("6", "a", b"h\n6\n")]
    before = "a, written before"
    assert await appended(tmp_path, *lines) == ["a at 4", before, "D473", "a at 6", before, "D472", "b at 0", "a at 8"]
    assert (tmp_path / "a").read_bytes() == b"h\n0\n1\n3\n6\n"


async def test_a_file_rolls_within_the_waiting_lines(tmp_path: Path) -> None:
    await appended(tmp_path, *((str(n), "a", b"h\n%d\n" % n) for n in range(5)), roll={"rows": 2})
    assert [file.read_bytes() for file in sorted(tmp_path.glob("a-*"))] == [b"h\n0\n1\n", b"h\n2\n3\n", b"h\n4\n"]


async def test_a_target_that_parks_unknown_outcomes_has_no_more_under_way_than_its_concurrency(tmp_path: Path) -> None:
    text = CONFIG.format(concurrency='2\nretry = "careful"') + '[retry.careful]\nunknown = { as = "park" }\n'
    file = tmp_path / "out" / "all.txt"
    async with file_bus(tmp_path, text) as bus:
        for _ in range(6):
            await bus.inbound.inject("lines", Incoming(body=b"a\n"))
        with record_calls(journal, "append_bytes") as writes:
            await bus.pauses.resume("target", "out")
            await until(lambda: file.exists() and file.read_bytes() == b"a\n" * 6)
    assert max(data.count(b"\n") for _, data in writes.begun) <= 2
