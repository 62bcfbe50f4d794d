"""Frequent queries stay quick with any backlog: none scans a whole table."""

from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
from support.store_builders import opened

from esb.admin.messages import live_tests
from esb.admin.store import dead_letter_queries, message_queries
from esb.admin.store.message_queries import _OLDEST
from esb.engine.store import retention
from esb.engine.store.journeys import MESSAGE
from esb.engine.store.outbox import engine_queries, lifecycle, ordering, transaction
from esb.engine.store.outbox.idempotency import ledger
from esb.engine.store.sqlite import uid_index
from esb.engine.store.sqlite.selects import among
from esb.engine.store.staged import aggregates, continuation, faulty_files, part_keys, replies, step_requests
from esb.engine.store.staged.open_messages import _OPEN, _REJECTED, _STAGED
from esb.engine.store.store import Store

QUERIES: dict[str, str] = {
    "the rows due for a lane": engine_queries._DUE,
    "the next due time": engine_queries._NEXT_DUE,
    "the oldest that waits": _OLDEST,
    "what is planned halfway": _OPEN,
    "what stands in front of a step": _STAGED,
    "messages that go on": continuation._PARENTS,
    "whom they still ask": continuation._ASKED,
    "what they were answered": step_requests._READ_ANSWERS,
    "what they have asked": step_requests._SENT,
    "what they ask no more": step_requests._LEFT,
    "the round of a key": aggregates._FIND,
    "rounds whose time has come": aggregates._READ_DUE,
    "the next time of a round": aggregates._NEXT,
    "what a round keeps": aggregates._ITEMS,
    "parts under way": aggregates._UNPLANNED_PART,
    "parts that never came": aggregates._LOST,
    "rejected parts": _REJECTED,
    "a delivery with its bytes": transaction._READ,
    "a key in the ledger": ledger.FIND_ENTRY,
    "a message by its uid": f"{MESSAGE} WHERE m.id = {uid_index.ROW_OF_UID}",
    "messages by their uids": f"{MESSAGE} WHERE m.id IN {uid_index.ROWS_OF_UIDS}",
    "messages by the start of a uid": uid_index.rows_beginning_with(":start"),
    "the entries of uids": uid_index._ENTRIES.replace("?1", "?"),
    "the entries of pruned messages": uid_index._REMOVE,
    "the keys of pruned messages": ledger._END_OF_KEYS,
    "the source ids of pruned messages": ledger._END_OF_SOURCE_IDS,
    "the keys of pruned parts": part_keys._BEFORE_PRUNING,
    "the entries that get a reply": ledger._SAVE_REPLY,
    "what a target got of a family": replies._CAME_TO,
    "what was set aside of a family": replies._SET_ASIDE,
    "the family of a probe": live_tests._FAMILY,
    "a faulty file": faulty_files._READ,
    "a faulty file that changes": faulty_files._REWRITE,
    "who stands in a line": ordering._LINE_END,
    "the head of a line": ordering._LINE_HEAD,
    "who stands on a slip": ordering._SLIP_END,
    "the next stop of a slip": ordering._SLIP_HEAD,
    "parking a line": ordering._PARK_FOLLOWERS,
    "settling in bulk": lifecycle._DELIVER.format(f"note = ? WHERE id {among([1, 2])[0]}"),
    "settling with several notes": lifecycle._DELIVER.format(lifecycle._WITH_NOTES),
    "settling the heads of lines": lifecycle._DELIVER_FROM_LINES.format(lifecycle._WITH_NOTES),
    "the next heads of lines": ordering._WAITING_HEADS,
    "closing in bulk": lifecycle._CLOSE_AS_DONE.format(among([1, 2])[0]),
    "closing with several deliveries": lifecycle._COUNT_DOWN,
    "settling one": lifecycle._READ_BEFORE,
    "held deliveries": f"{dead_letter_queries._DELIVERIES} AND d.id > :after ORDER BY d.id LIMIT 1",
    "held messages": f"{dead_letter_queries._MESSAGES} AND m.id > :after ORDER BY m.id LIMIT 1",
    "groups of deliveries": f"{dead_letter_queries._DELIVERY_GROUPS} GROUP BY 1, 2",
    "groups of messages": f"{dead_letter_queries._MESSAGE_GROUPS} GROUP BY 1, 2",
    "a message by its key": f"{MESSAGE} WHERE {message_queries._TERMS['key']} ORDER BY m.id DESC LIMIT 1",
    "bodies that may go": retention._WITH_BODY,
    "journeys that may go": retention._WITHOUT_BODY,
    "held ones that may go": retention._HELD_MESSAGES,
    "parts left": retention._PARTS,
    "parts with bodies left": retention._PARTS_WITH_BODY,
    "the bodies of messages": retention._BODIES,
}


async def plan(store: Store, query: str) -> list[str]:
    given: Any = (None,) * query.count("?") or defaultdict(lambda: None)
    rows = await store.query(lambda db: db.execute(f"EXPLAIN QUERY PLAN {query}", given).fetchall())
    return [row[3] for row in rows]


@pytest.mark.slow
@pytest.mark.parametrize("name", QUERIES)
async def test_no_query_of_the_hot_path_scans_a_table(tmp_path: Path, name: str) -> None:
    async with opened(tmp_path) as store:
        steps = await plan(store, QUERIES[name])
        tables = ("message", "delivery", "body", "ledger", "attempt", "hashed_uid", "recent_uid", "entry", "hashed")
        assert [step for step in steps if step.split(" USING ")[0] in {f"SCAN {table}" for table in tables}] == []
        assert [step for step in steps if step in {"SCAN d", "SCAN m", "SCAN p", "SCAN b", "SCAN l"}] == []
        assert steps


async def test_the_check_notices_a_table_scan(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        assert "SCAN delivery" in await plan(store, "SELECT * FROM delivery WHERE size > ?")
