"""A part does not repeat the fields of its parent, and has them whatever happens to the parent."""

from pathlib import Path

import pytest
from support.encryption import encrypting
from support.subject_bus import BEGIN, call, open_subject_bus

from esb.admin.store import message_queries
from esb.engine.store.journeys import read_journey

CONFIG = f"""{BEGIN}
[target.erp]
memory = "erp"
[route.rows]
from = {{ memory = "rows" }}
do = [{{ read = "csv" }}, {{ split = "rows", keys = {{ customer = "{{body.id}}" }} }}]
to = ["erp"]
"""
ABOUT = {"name": "größe.csv", "size": 0, "path": "/in" * 100}
PARTS = """SELECT uid, d.id, length(headers) + length(source) + length(table_hash)
FROM message m JOIN delivery d ON d.message = m.id WHERE made = 'part' ORDER BY part"""


@pytest.mark.slow
@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("event", ["erasure", "pruning"])
async def test_a_dead_part_keeps_the_fields_of_its_parent(tmp_path: Path, is_encrypted: bool, event: str) -> None:
    async with open_subject_bus(tmp_path, encrypting(CONFIG, tmp_path) if is_encrypted else CONFIG) as bus:
        store, body = bus.bus.store, "id,n\nQzann7-id,1\nQzbob7-id,2\n"
        bus.targets["erp"].answer("400", "400")
        uid = (await bus.send("rows", body, headers={"plant": "north"}, about=ABOUT)).id
        await bus.settled()
        whole = await store.query(read_journey, uid)
        _, (part_uid, delivery, stored_bytes) = await store.query(lambda db: db.execute(PARTS).fetchall())
        assert stored_bytes < 64
        assert len(await store.query(message_queries.messages, config_hash=whole.config_hash)) == 3

        if event == "erasure":
            await call(bus, "erase", subject="customer=Qzann7-id")
            assert not (await store.query(read_journey, uid)).headers
        else:
            bus.clock.advance(200 * 86400)
            await bus.settled()
            await bus.bus.maintenance.run_once()

        part = await store.query(read_journey, part_uid)
        assert (part.headers, part.config_hash) == (whole.headers, whole.config_hash)
        assert part.source == {**ABOUT, "head": [], "foot": []}
        (stored,) = await store.write(lambda transaction: transaction.read_deliveries([delivery]))
        assert stored.headers["plant"] == "north"
