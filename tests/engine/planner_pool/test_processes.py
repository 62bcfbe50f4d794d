"""The processes of the pool."""

import os

import pytest
from support.pool_program import PROGRAM

from esb.engine.planner_pool.processes import ProcessPool

pytestmark = pytest.mark.slow


async def test_another_process_answers():
    pool = ProcessPool(lambda: 1)
    pool.add_setup("a", PROGRAM, lambda: str)
    await pool.wait_until_ready("a")
    assert await pool.ask("a", os.getppid) == os.getpid()
    await pool.close()
