"""Planning that goes on after the commit: chunks of parts with their parent's place, messages planned again (R1, R5)."""

from pathlib import Path

import msgspec
import pytest
from support import held_items
from support.store_builders import NOW, accept, check_books, delivery, message, opened, rows_of, settle, state_of

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.engine_queries import message_state, read_due
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.stages import OpenMessage, StageProgress
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.message.ids import derived_uid


def part(parent: OpenMessage, index: int, *targets: str, **more: object) -> NewMessage:
    return message(
        *targets, made="part", part=index, uid=derived_uid(parent.uid, "part", str(index)), parent=parent.uid,
        route=parent.route, **more,
    )  # fmt: skip


async def staged(store: Store, **more: object) -> OpenMessage:
    await accept(store, stage="split:1", data=b"a\nb\nc\n", **more)  # type: ignore[arg-type]
    (found,) = await store.staged.open_messages(10)
    return found


async def test_a_message_with_planning_left_is_open_and_found_again(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store, headers={"x": "y"}, about={"name": "f", "size": 3}, config_hash="h", caller="c")
        assert (row.stage, row.body, row.media, row.size) == ("split:1", b"a\nb\nc\n", "application/xml", 6)
        assert (row.headers, row.source, row.config_hash, row.caller) == (
            {"x": "y"},
            {"name": "f", "size": 3},
            "h",
            "c",
        )
        assert await store.staged.open_messages(10, row.row) == []
        assert await state_of(store, row.uid) == "open"
        await check_books(store)


async def test_a_chunk_and_the_parents_place_are_one_commit_r5(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store)
        made = [part(row, 1, "erp"), part(row, 2, state="quarantined", reason="bad row")]
        rows = await store.staged.save_progress(StageProgress(message=row, made=made, stage="split:1", next_index=2))
        assert [item.uid for item in rows] == [made[0].uid]
        (row,) = await store.staged.open_messages(10)
        assert row.parts_done == 2
        await check_books(store)
        await store.staged.save_progress(
            StageProgress(message=row, made=[part(row, 3, "erp", last=True)], next_index=3, state="split")
        )
        assert await store.staged.open_messages(10) == []
        fate = await store.read(message_state, row.uid)
        assert fate is not None
        assert (fate.state, fate.parts, fate.stage) == ("split", 3, "")
        journey = await store.query(read_journey, row.uid)
        assert journey is not None
        assert journey.parts == {"open": 2, "quarantined": 1}
        await check_books(store)


async def test_after_a_crash_a_split_goes_on_where_it_was_and_no_row_gets_a_second_message_r5(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store)
        chunk = StageProgress(message=row, made=[part(row, 1, "erp")], stage="split:1", next_index=1)
        await store.staged.save_progress(chunk)
        with pytest.raises(StoreError, match="is in another state: 1 part made"):
            await store.staged.save_progress(chunk)
        assert rows_of(tmp_path, "SELECT count(*) FROM message WHERE made = 'part'") == [(1,)]
        await check_books(store)
    async with opened(tmp_path) as store:
        (row,) = await store.staged.open_messages(10)
        assert row.parts_done == 1
        with pytest.raises(StoreError):
            await store.staged.save_progress(
                StageProgress(message=row, made=[part(row, 1, "erp")], stage="split:1", next_index=2)
            )
        await check_books(store)


async def test_an_input_that_breaks_off_ends_as_quarantined_and_its_parts_stand_r5(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store)
        await store.staged.save_progress(
            StageProgress(message=row, made=[part(row, 1, "erp")], stage="split:1", next_index=1)
        )
        reason = "1 part made, stopped at line 2: unclosed quote"
        await store.staged.save_progress(StageProgress(message=row, state="quarantined", reason=reason, next_index=1))
        fate = await store.read(message_state, row.uid)
        assert fate is not None
        assert (fate.state, fate.reason, fate.parts) == ("quarantined", reason, 1)
        assert len((await store.read(read_due, "erp", NOW, 10))[0]) == 1
        await check_books(store)


TRACE = msgspec.msgpack.encode({"part": [2, None, False, 7]})


async def test_rejected_rows_come_back_with_line_bytes_and_reason(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store)
        bad = {"state": "quarantined", "reason": "qty is not a number", "trace": TRACE}
        large = {"state": "quarantined", "reason": "too long"}
        made = [part(row, 1, "erp"), part(row, 2, data=b"b,many", **bad), part(row, 3, data=b"x" * 70_000, **large)]
        await store.staged.save_progress(StageProgress(message=row, made=made, next_index=3, state="split"))
        assert await store.staged.rejected_parts(row.uid) == [
            (7, b"b,many", "qty is not a number"), (None, b"x" * 70_000, "too long"),
        ]  # fmt: skip
        assert await store.staged.rejected_parts("nonsense") == []


async def test_rejected_rows_beyond_the_limit_are_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.store.staged.open_messages.MAX_REJECTED_PARTS", 2)
    async with opened(tmp_path) as store:
        row = await staged(store)
        bad = {"state": "quarantined", "reason": "qty is not a number", "trace": TRACE}
        made = [part(row, n, data=b"b,many", **bad) for n in range(1, 6)]
        await store.staged.save_progress(StageProgress(message=row, made=made, next_index=5, state="split"))
        *rows, last = await store.staged.rejected_parts(row.uid)
        assert len(rows) == 2
        assert last == (None, b"", "and 3 more, which are not in this file: esb held export ID")


async def test_ordered_parts_stand_in_line_across_chunks_r14(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store)
        uids = []
        for index in (1, 2):
            made = [
                message(delivery("erp", order_key="k"), made="part", part=index * 10 + n, route="orders")
                for n in range(2)
            ]
            uids += [item.uid for item in made]
            await store.staged.save_progress(
                StageProgress(message=row, made=made, stage="split:1", next_index=index * 2)
            )
        taken = []
        rows, _ = await store.read(read_due, "erp", NOW, 10)
        while rows:
            assert len(rows) == 1
            taken.append(rows[0].uid)
            rows = list((await settle(store, rows[0])).promoted)
        assert taken == uids
        await check_books(store)


async def test_a_released_message_gets_its_deliveries_from_its_new_plan(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        stored = await accept(store, state="quarantined", reason="bad", data=b"<bad/>")
        await held_items.edit(store, stored.uid, b"<good/>", OperatorAction(what="edit"))
        await held_items.release(store, "quarantine", Selection(), OperatorAction(what="release"))
        (row,) = await store.staged.open_messages(10)
        plan = [delivery("erp"), delivery("wms", body=b"{}")]
        rows = await store.staged.save_progress(StageProgress(message=row, deliveries=plan, state="open", trace=b"new"))
        assert [(item.target, item.content) for item in rows] == [("erp", b"<good/>"), ("wms", b"{}")]
        assert await store.staged.open_messages(10) == []
        await check_books(store)
        ((again,), _) = await store.read(read_due, "erp", NOW, 10)
        assert again == rows[0]
        assert [(await settle(store, item)).state for item in rows] == ["open", "done"]
        await check_books(store)


async def test_a_released_message_may_end_in_planning_again(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        stored = await accept(store, state="unmatched", reason="no case")
        await held_items.release(store, "parked", Selection(), OperatorAction(what="release"))
        (row,) = await store.staged.open_messages(10)
        await store.staged.save_progress(StageProgress(message=row, state="unmatched", reason="no case still"))
        fate = await store.read(message_state, stored.uid)
        assert fate is not None
        assert (fate.state, fate.reason) == ("unmatched", "no case still")
        assert [group.count for group in await held_items.groups(store, "parked")] == [1]
        await check_books(store)


async def test_a_released_message_with_one_large_body_is_delivered_from_a_file(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await accept(store, state="unmatched", reason="no case")
        await held_items.release(store, "parked", Selection(), OperatorAction(what="release"))
        (row,) = await store.staged.open_messages(10)
        (made,) = await store.staged.save_progress(
            StageProgress(message=row, deliveries=[delivery("erp", body=b"y" * 70_000)])
        )
        assert made.body_file is not None
        assert await store.body_rows.read(made.body_id) == b"y" * 70_000
        assert (await settle(store, made)).state == "done"


async def test_a_message_can_be_planned_without_any_delivery(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        row = await staged(store)
        assert await store.staged.save_progress(StageProgress(message=row, state="dropped", reason="empty file")) == []
        assert await state_of(store, row.uid) == "dropped"
        await check_books(store)
