"""A codec's stream stays in one thread from its first part to its close. C libraries such as lxml rely on that."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from esb_plugins.formats.xml.codec import XmlCodec

from esb.engine.staged.chunk_limit import MAX_CHUNK_PARTS
from esb.engine.staged.part_reader import PartReader
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "xml" }, { split = "body.Order.Line" }, { write = "json" }]
to = ["erp"]
"""
ORDER = f"<Order>{'<Line>1</Line>' * (MAX_CHUNK_PARTS + 10)}</Order>"


@pytest.mark.slow
@pytest.mark.parametrize("breaks_off", [False, True])
async def test_each_stream_has_one_thread_until_it_is_closed(breaks_off: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    parts, to_message = XmlCodec.parts, PartReader._to_message
    streams: list[set[threading.Thread]] = []
    closed = threading.Semaphore(0)

    def recorded(codec: XmlCodec, *arguments: Any) -> Iterator[Any]:
        streams.append(threads := set())
        try:
            for part in parts(codec, *arguments):
                threads.add(threading.current_thread())
                yield part
        finally:
            threads.add(threading.current_thread())
            closed.release()

    def fail_at_last(reader: PartReader, part: Any, last: bool) -> Any:
        if breaks_off and reader._index == 3:
            raise RuntimeError("a bug")
        return to_message(reader, part, last)

    monkeypatch.setattr(XmlCodec, "parts", recorded)
    monkeypatch.setattr(PartReader, "_to_message", fail_at_last)
    async with open_harness(CONFIG) as bus:
        await bus.send("orders", ORDER)
        await bus.advance(1)
        assert closed.acquire(timeout=30)
        [[thread]] = streams
        thread.join(30)
        assert not thread.is_alive()  # a thread of the common pool would wait for other work
