"""The parts of a message share the values that are equal, and each keeps those that differ."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from esb_plugins.formats.csv import CsvCodec
from msgspec.structs import replace

from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.head" = "default(source.head, 'none')" } }, { write = "json" }]
to = ["erp"]
"""
HEADS = ["a", "a", "b", None, None, "b", 1, True]


async def test_each_part_sees_the_source_fields_that_its_codec_gave_it(monkeypatch: pytest.MonkeyPatch) -> None:
    parts = CsvCodec.parts

    def with_heads(codec: CsvCodec, chunks: Any, path: str) -> Iterator[Any]:
        for part, head in zip(parts(codec, chunks, path), HEADS, strict=True):
            yield replace(part, about={} if head is None else {"head": head})

    monkeypatch.setattr(CsvCodec, "parts", with_heads)
    async with open_harness(CONFIG) as bus:
        await bus.send("orders", "id,n\n" + "".join(f"{at},1\n" for at in range(len(HEADS))))
        await bus.settled()
        rows = sorted(map(json.loads, bus.targets["erp"].bodies), key=lambda row: row["id"])
    assert [repr(row["head"]) for row in rows] == [repr(head or "none") for head in HEADS]
