"""A message counts as delivered only when the broker has it on disk."""

from esb_plugins.adapters.stomp import peers
from support.durable_targets import assert_awaits_confirmation, deliver_in_each_way, record_frames


async def test_the_target_stomp_waits_for_the_receipt(tmp_path):
    await assert_awaits_confirmation("stomp", tmp_path)


async def test_the_target_stomp_sends_persistent_messages(tmp_path):
    with record_frames(peers) as frames:
        await deliver_in_each_way("stomp", tmp_path)
    assert {frame.headers["persistent"] for frame in frames if frame.command == "SEND"} == {"true"}
