"""An erasure follows stored facts. The words of a reason neither add a relative nor hide one."""

import json
from pathlib import Path

import pytest
from support.order_bus import rewrite_in_version_11
from support.own_sentences import REASONS
from support.store_builders import opened, rows_of
from support.subject_bus import call, open_subject_bus, send, send_all, small

from esb.testing.harness import Harness


async def find(bus: Harness) -> list[str]:
    return sorted(item["id"] for item in (await call(bus, "export", subject="customer=ann-id"))["exported"])


async def test_the_group_of_a_message_is_found_whatever_its_reason_says(tmp_path: Path) -> None:
    gather = '{ gather = "{body.customer}", until = { count = "1", idle = "1h" } }'
    async with open_subject_bus(tmp_path, small(steps=gather)) as bus:
        await send(bus, "ann")
        other = await send(bus, "bob")
        await bus.advance(1)
        family = await find(bus)
        assert len(family) == 2
        for reason in (f"gathered into {other}", ""):
            await bus.bus.store.write(lambda on, text=reason: on.db.execute("UPDATE message SET reason = ?", (text,)))
            assert await find(bus) == family


@pytest.mark.slow
async def test_a_message_is_erased_whatever_reason_it_was_dropped_with(tmp_path: Path) -> None:
    drops = ",".join(f"{{ keep = 'body.why != {at}', reason = {json.dumps(why)} }}" for at, why in enumerate(REASONS))
    async with open_subject_bus(tmp_path, small(steps=drops)) as bus:
        uids = [await send(bus, "ann", why=at) for at in range(len(REASONS))]
        assert await find(bus) == sorted(uids)
        await call(bus, "erase", subject="customer=ann-id", reason="she has asked")
        assert rows_of(tmp_path / "var", "SELECT DISTINCT cause, body FROM message") == [("erased", None)]


@pytest.mark.slow
async def test_the_migration_derives_the_facts_that_a_bus_stores(tmp_path: Path) -> None:
    query = "SELECT cause, gathered_into FROM message ORDER BY id"
    async with open_subject_bus(tmp_path) as bus:
        await send_all(bus, ("bob", "ann"))
        await call(bus, "erase", subject="customer=ann-id", reason="she has asked")
    stored = rows_of(tmp_path / "var", query)
    assert {cause for cause, _ in stored} == {"", "duplicate", "no-case", "erased"}
    assert any(group for _, group in stored)
    rewrite_in_version_11(tmp_path / "var/esb.db")
    async with opened(tmp_path / "var"):
        assert rows_of(tmp_path / "var", query) == stored
