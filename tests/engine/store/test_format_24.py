"""Format 24 adds one column, and keeps out the releases that name sources by their places."""

from pathlib import Path

import pytest
from support.order_bus import rewrite_in_version
from support.store_builders import accept, opened, rows_of

from esb.engine.store.reader import query_store
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.conversion_room import MB, migration_bytes
from esb.errors import StoreError


async def test_format_23_is_read_unchanged_and_a_start_closes_it_to_its_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with opened(tmp_path) as store:
        await accept(store, "erp")
    rewrite_in_version(tmp_path / "esb.db", 23)
    assert query_store(tmp_path, migration_bytes) == MB
    assert rows_of(tmp_path, "PRAGMA user_version") == [(23,)]
    async with opened(tmp_path):
        pass
    assert rows_of(tmp_path, "SELECT target FROM delivery") == [("erp",)]
    monkeypatch.setattr(migrations, "MIGRATIONS", migrations.MIGRATIONS[:22])
    with pytest.raises(StoreError, match="written by a newer esb"):
        async with opened(tmp_path):
            pass
