"""A connection whose opening is cancelled is closed."""

import asyncio
import sqlite3
import threading

import pytest
from support.waiting import until

from esb.engine.store.sqlite import connection


async def test_a_connection_whose_opening_is_cancelled_is_closed(tmp_path, monkeypatch):
    may_go_on, events = threading.Event(), []

    class Slow(sqlite3.Connection):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            events.append("opened")
            may_go_on.wait(30)

        def close(self):
            super().close()
            events.append("closed")

    (tmp_path / "esb.db").touch()
    monkeypatch.setattr(connection, "connection_class", lambda cipher: Slow)
    opening = asyncio.ensure_future(connection.open_read_only(tmp_path / "esb.db"))
    await until(lambda: events)
    opening.cancel()
    await asyncio.sleep(0)
    may_go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await opening
    assert events == ["opened", "closed"]
