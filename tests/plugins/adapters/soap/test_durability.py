"""A call counts as delivered only by its response."""

import pytest
from support.durable_targets import assert_awaits_confirmation

pytestmark = pytest.mark.slow


async def test_the_target_soap_waits_for_a_response_without_a_fault(tmp_path):
    await assert_awaits_confirmation("soap", tmp_path)
