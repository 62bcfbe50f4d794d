"""With `ack`, a frame counts as delivered only when the receiver has acknowledged it."""

from support.durable_targets import assert_awaits_confirmation


async def test_the_target_tcp_waits_for_its_ack(tmp_path):
    await assert_awaits_confirmation("tcp", tmp_path)


async def test_the_target_serial_waits_for_its_ack(tmp_path):
    await assert_awaits_confirmation("serial", tmp_path)
