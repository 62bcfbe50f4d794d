"""The interruption of a statement runs beside the thread of its connection."""

import asyncio
from threading import Event
from unittest.mock import Mock

from esb_plugins.adapters.sql.drivers.threaded import ThreadedDatabase
from support.waiting import TIMEOUT_S, until


async def test_a_cursor_is_not_closed_while_its_driver_interrupts_it():
    """An ODBC driver would use the freed statement, and end the process."""
    interrupted = Event()
    closed = Event()
    closed_too_early = []

    def interrupt(connection, cursor):
        interrupted.set()
        closed_too_early.append(closed.wait(0.2))

    cursor = Mock(close=closed.set, nextset=lambda: False, description=None, rowcount=1)
    connection = Mock(cursor=lambda: cursor)
    driver = Mock(connect=lambda: (connection, None), interrupt=interrupt, error=OSError)
    driver.execute.side_effect = lambda *_: interrupted.wait(TIMEOUT_S)
    database = await ThreadedDatabase(driver).open()

    running = asyncio.create_task(database.execute("CALL work()", ()))
    await until(lambda: driver.execute.called)
    await database.close()
    await running
    await until(lambda: connection.close.called)
    assert closed_too_early == [False]
