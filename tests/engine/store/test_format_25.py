"""Format 25 numbers the holds and edits of held items."""

from pathlib import Path

from support.order_bus import rewrite_in_version
from support.store_builders import accept, opened, rows_of, settle

from esb.admin.store.dead_letter_queries import read_dead_letters
from esb.admin.store.held_marks import keep_seen, read_seen
from esb.engine.store.reader import query_store


async def test_the_mark_of_an_older_store_covers_its_held_items_and_no_later_one(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await settle(store, (await accept(store, "erp")).deliveries[0], "dead")
    rewrite_in_version(tmp_path / "esb.db", 24)
    seen = query_store(tmp_path, read_seen)
    assert rows_of(tmp_path, "PRAGMA user_version") == [(24,)]
    async with opened(tmp_path) as store:
        await settle(store, (await accept(store, "erp")).deliveries[0], "parked")
        earlier, later = await store.query(read_dead_letters, "held")
        assert await store.query(keep_seen, [earlier, later], seen) == [earlier]
        assert await store.query(keep_seen, [earlier, later], await store.query(read_seen)) == [earlier, later]
