"""The members of a batch stay together."""

from pathlib import Path

from support.store_builders import accept, opened

from esb.admin.store.dead_letters import in_whole_batches
from esb.engine.store.outbox.delivery_batches import save_batches


async def test_a_release_in_several_commits_divides_no_batch(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        a, b, c, d, e = rows = [(await accept(store, "erp")).deliveries[0].row for _ in range(5)]
        await store.write(lambda transaction: save_batches(transaction, [("one.erp", [b, d])]))
        assert await store.query(in_whole_batches, rows, 2) == [[a, b, d], [c, e]]
        assert await store.query(in_whole_batches, [], 2) == []
