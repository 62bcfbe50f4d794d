"""A request counts as delivered only by its response."""

from support.durable_targets import assert_awaits_confirmation


async def test_the_target_http_waits_for_a_status_of_success(tmp_path):
    await assert_awaits_confirmation("http", tmp_path)
