"""A message counts as delivered only when the receiver has accepted it."""

from support.durable_targets import assert_awaits_confirmation


async def test_the_target_mllp_waits_for_a_positive_acknowledgement(tmp_path):
    await assert_awaits_confirmation("mllp", tmp_path)
