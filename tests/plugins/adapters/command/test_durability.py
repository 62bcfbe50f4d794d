"""A message counts as delivered only when the program has ended well."""

import pytest
from support.durable_targets import assert_awaits_confirmation

pytestmark = pytest.mark.slow


async def test_the_target_run_waits_for_the_exit_code(tmp_path):
    await assert_awaits_confirmation("run", tmp_path)
