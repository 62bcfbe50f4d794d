"""R3: the former spellings of the keys of one commit are looked up together."""

import asyncio
from pathlib import Path

from support.store_builders import accept, message, opened

from esb.engine.store.records import Acceptance, Stored
from esb.engine.store.store import Store
from esb.message.values.filled_key import FilledKey


async def accept_together(store: Store, numbers: range) -> list[Stored]:
    keys = [FilledKey(f"{number}", f"{number}.0") for number in numbers]
    return await asyncio.gather(*(store.accept(Acceptance(message=message("erp"), key=key)) for key in keys))


async def test_one_key_in_its_former_spelling_is_found_among_new_ones(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await accept(store, "erp", key="2.0")
        stored = await accept_together(store, range(4))
        assert [item.duplicate for item in stored] == [False, False, True, False]


async def test_new_keys_with_a_former_spelling_need_no_query_each(tmp_path: Path) -> None:
    statements: list[str] = []
    async with opened(tmp_path) as store:
        await store.write(lambda transaction: transaction.db.set_trace_callback(statements.append))
        await accept_together(store, range(20))
        assert 0 < sum(statement.startswith("SELECT") for statement in statements) < 10
