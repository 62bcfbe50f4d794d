"""The rows of a split keep their order in an appended file that several nodes write (R14)."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support.nodes import PLAIN, group
from support.servers.rabbit import Rabbit
from support.waiting import until

ROWS = 150


@pytest.mark.parametrize("size", [20, 1])
async def test_rows_keep_their_order_through_an_outage_r14(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    file = tmp_path / "out" / "ledger.csv"
    file.mkdir(parents=True)
    text = PLAIN.replace('memory = "erp"', f'file = "{file.parent}"\nname = "{file.name}"\nappend = true')
    split = '{{ split = "rows", size = SIZE }}'.replace("SIZE", str(size))
    text = text.replace(
        '{{ read = "json" }}', '{{ read = "csv" }}, ' + split + ', {{ write = "csv", header = "once" }}'
    )
    lines = ["number", *map(str, range(ROWS))]
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b", text=text)
        await nodes[0].send("\n".join(lines))
        await until(lambda: any(node.bus.outbound.lanes["erp"].outcomes.outage.has_failed for node in nodes))
        file.rmdir()
        await until(lambda: file.exists() and len(file.read_text().split()) > ROWS)
    assert file.read_text().split() == lines
