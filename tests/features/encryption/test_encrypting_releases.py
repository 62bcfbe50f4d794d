"""The stores that earlier releases have written can be encrypted, or get another key. `.ci/compat` runs them as they
are."""

from functools import partial
from pathlib import Path

import pytest
from support.encryption import NEW_KEY, cipher_of
from support.releases import LAST_RELEASE, RELEASE_ARCHIVES, unpack_stores

from esb.admin.store import message_queries
from esb.clock import SystemClock
from esb.engine.store.journeys import read_journey
from esb.engine.store.opening import open_store
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.store import Store
from esb.features.encryption.conversion import Conversion

VALUE = 'ä€😀 \\"q\\" <b>'.encode()
"""A part of the orders in each of these stores."""
ARCHIVES = [
    pytest.param(archive, marks=() if LAST_RELEASE in archive.name else pytest.mark.soak)
    for archive in RELEASE_ARCHIVES
]


async def contents(store: Store) -> tuple[object, ...]:
    numbers = await store.read(lambda db: db.execute("SELECT id FROM body").fetchall())
    journeys = [
        await store.query(read_journey, item.uid) for item in await store.query(message_queries.messages, limit=10_000)
    ]
    return journeys, [await store.body_rows.read(number) for (number,) in numbers]


def files_with_value(folder: Path) -> list[Path]:
    """Searches the data folders. Beside them an archive has what its buses have delivered."""
    return [path for path in folder.glob("**/var/**/*") if path.is_file() and VALUE in path.read_bytes()]


@pytest.mark.slow
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name)
async def test_a_store_of_an_earlier_release_gets_a_new_key_and_keeps_all(tmp_path: Path, archive: Path) -> None:
    stores = unpack_stores(archive, tmp_path)
    assert stores and (all(stores.values()) or files_with_value(tmp_path))
    for folder, keys in stores.items():
        opened = partial(open_store, folder, clock=SystemClock(), durable=False)
        async with opened(cipher=cipher_of(*keys) if keys else None) as store:
            before = await contents(store)
        async with opened(cipher=cipher_of(NEW_KEY, *keys)) as store:
            await Conversion(store).run_once()
        async with opened(cipher=cipher_of(NEW_KEY)) as store:
            assert await contents(store) == before
            assert (await store.query(check_accounting_now)).balanced
    assert files_with_value(tmp_path) == []
    assert {path.suffix for path in tmp_path.glob("**/bodies/*")} == {".enc"}
