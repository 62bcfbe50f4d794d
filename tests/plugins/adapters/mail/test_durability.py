"""A mail counts as delivered only when the server has taken it over."""

from support.durable_targets import assert_awaits_confirmation


async def test_the_target_smtp_waits_for_the_reply_to_the_end_of_the_mail(tmp_path):
    await assert_awaits_confirmation("smtp", tmp_path)
