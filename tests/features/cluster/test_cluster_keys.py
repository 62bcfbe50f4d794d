"""A message that waits for the group's answer about its `once` key never waits for ever (R27)."""

from pathlib import Path

from support.store_builders import NOW, accept, opened, rows_of

from esb.clock import VirtualClock
from esb.engine.store.outbox.handed_over import KEY_OWNED, KEY_PENDING
from esb.features.cluster.store import cluster_keys


async def test_a_message_whose_key_expired_before_any_node_answered_goes_on(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        first = await accept(store, key="4711", payload=b"p" * 32, once_for=60.0, stage=KEY_PENDING)
        assert len(await store.query(cluster_keys.read_pending, store.node, 10, ())) == 1
        assert not await store.query(cluster_keys.has_expired)
        clock.advance(61)
        again = await accept(store, key="4711", payload=b"p" * 32, once_for=60.0, stage=KEY_PENDING)
        assert not again.duplicate
        assert len(await store.query(cluster_keys.read_pending, store.node, 10, ())) == 1, (
            "the first one has lost its key"
        )
        assert await store.query(cluster_keys.has_expired)
        assert await store.write(cluster_keys.release_expired) == 1
        stages = dict(rows_of(tmp_path, "SELECT uid, stage FROM message"))
        assert stages == {first.uid: KEY_OWNED, again.uid: KEY_PENDING}


async def test_the_query_for_keys_reads_only_the_waiting_ones(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        for query in (cluster_keys._PENDING, f"SELECT 1 FROM message WHERE {cluster_keys._EXPIRED} LIMIT ?"):
            steps = await store.query(
                lambda db, asked: db.execute(f"EXPLAIN QUERY PLAN {asked}", (1,)).fetchall(), query
            )
            assert steps[0][3].endswith("USING INDEX message_staged")
