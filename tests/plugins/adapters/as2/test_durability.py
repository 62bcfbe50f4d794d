"""A document counts as delivered only by its receipt."""

import pytest
from support.durable_targets import assert_awaits_confirmation

pytestmark = pytest.mark.slow


async def test_the_target_as2_waits_for_a_receipt_without_an_error(tmp_path):
    await assert_awaits_confirmation("as2", tmp_path)
