"""Accepts messages one by one in a store and prints each outcome. store/test_failing_disk.py runs it under strace."""

import asyncio
import json
import logging
import sys
from pathlib import Path

from esb.clock import SystemClock
from esb.engine.store.opening import open_store
from esb.engine.store.records import Acceptance, NewBody, NewDelivery, NewMessage
from esb.engine.store.sqlite import disk_reserve
from esb.errors import EsbError
from esb.message.ids import new_uid

disk_reserve.CHECK_INTERVAL_S = 0.01


class LogLines(logging.Handler):
    """Collects log lines."""

    def __init__(self) -> None:
        super().__init__()
        self.said: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.said.append(record.getMessage())


async def main(folder: Path, messages: int) -> None:
    log_lines = LogLines()
    logging.getLogger().addHandler(log_lines)
    clock = SystemClock()
    async with open_store(folder, clock=clock, reserve=100_000) as store:
        for _ in range(messages):
            now = clock.now()
            body = NewBody(data=b"x" * 3000, size=3000)
            new = NewMessage(
                uid=new_uid(now), made="source", route="r", accepted_at=now, body=body,
                deliveries=[NewDelivery(target="t", due=now)],
            )  # fmt: skip
            try:
                stored = await store.accept(Acceptance(message=new))
                output = "stored"
                assert stored.uid == new.uid
            except EsbError as error:
                output = type(error).__name__
                await asyncio.sleep(0.02)
            print(json.dumps({"uid": new.uid, "said": output}), flush=True)
    print(json.dumps({"uid": "", "said": "", "log": log_lines.said}), flush=True)


asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))
