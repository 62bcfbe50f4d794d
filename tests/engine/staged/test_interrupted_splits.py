"""A split that a failure or a time limit ends sends each row once when its file comes again, or says that it cannot."""

import json
from typing import Any

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.staged.chunk_limit import MAX_CHUNK_PARTS
from esb.engine.staged.part_reader import PartReader
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES
from esb.errors import StepTimeout
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
duplicate = "drop"
to = ["erp"]
"""
IDS = list(range(MAX_CHUNK_PARTS + 10))
FILE = "id,n\n" + "".join(f"{id},1\n" for id in IDS)


async def drop(bus: Harness, text: str = FILE) -> None:
    await bus.send("orders", text, about={"name": "a.csv", "path": "drop/a.csv", "size": len(text)})
    await bus.advance(1)


async def release(bus: Harness) -> None:
    await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="test"))
    bus.bus.outbound.wake()
    await bus.advance(1)


def sent(bus: Harness) -> list[int]:
    return sorted(int(json.loads(body)["id"]) for body in bus.targets["erp"].bodies)


def fail_in_second_chunk(patch: pytest.MonkeyPatch, error: Exception) -> None:
    plan = PartReader._to_message

    def plan_or_fail(reader: PartReader, part: Any, last: bool) -> Any:
        if part.line == MAX_CHUNK_PARTS + 5:
            raise error
        return plan(reader, part, last)

    patch.setattr(PartReader, "_to_message", plan_or_fail)


@pytest.mark.parametrize("mend", [drop, release])
@pytest.mark.parametrize("error", [RuntimeError("a bug"), StepTimeout("too slow")], ids=["failure", "time limit"])
async def test_each_row_of_an_interrupted_file_is_sent_once(error: Exception, mend: Any) -> None:
    async with open_harness(CONFIG) as bus:
        with pytest.MonkeyPatch.context() as patch:
            fail_in_second_chunk(patch, error)
            await drop(bus)
        assert MAX_CHUNK_PARTS <= len(sent(bus)) < len(IDS)
        await mend(bus)
        assert sent(bus) == IDS


async def test_a_file_that_crashed_the_process_names_the_parts_that_are_sent() -> None:
    async with open_harness(CONFIG) as bus:
        with pytest.MonkeyPatch.context() as patch:
            fail_in_second_chunk(patch, RuntimeError("a bug"))
            await drop(bus)
            patch.setattr(StageContext, "count_crashes", lambda _, row, done=0: MAX_CRASHES * ("split" in row.stage))
            await release(bus)
        [letter] = await held_items.found(bus.bus.store, "quarantine")
        assert letter.reason.startswith("poison")
        assert f"{MAX_CHUNK_PARTS} rows are passed on already. Release it" in letter.reason
        await release(bus)
        assert sent(bus) == IDS


async def test_a_file_that_breaks_off_again_after_an_edit_is_remembered_to_its_new_end() -> None:
    async with open_harness(CONFIG) as bus:
        await drop(bus, 'id,n\n1,1\n"2,1')
        [letter] = await held_items.found(bus.bus.store, "quarantine")
        await held_items.edit(bus.bus.store, letter.id, b'id,n\n1,1\n2,1\n"3,1', OperatorAction(what="test"))
        await release(bus)
        assert sent(bus) == [1, 2]
        await drop(bus, "id,n\n1,1\n2,1\n3,1\n")
        assert sent(bus) == [1, 2, 3]


async def test_a_faulty_file_whose_second_reading_breaks_off_parks_the_rows_of_its_correction() -> None:
    read_rows = PartReader.read_rows
    async with open_harness(CONFIG) as bus:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(PartReader, "read_rows", lambda reader, limit: read_rows(reader, limit - 2))
            await drop(bus, "id,n\n1,1\n2,1\n3,1\n4,1\n5\n")
        await drop(bus, "id,n\n1,1\n2,1\n3,1\n4,1\n5,1\n")
        assert sent(bus) == [1, 2, 3, 4]
        assert len(await held_items.found(bus.bus.store, "parked")) == 5
