"""A message counts as delivered only when a queue has it on disk."""

from esb_plugins.adapters.amqp import peers
from pamqp import commands, header
from support.durable_targets import assert_awaits_confirmation, deliver_in_each_way, record_frames


async def test_the_target_amqp_waits_for_the_confirm(tmp_path):
    await assert_awaits_confirmation("amqp", tmp_path, refusal="later")


async def test_the_target_amqp_publishes_persistent_and_mandatory_with_confirms(tmp_path):
    with record_frames(peers) as frames:
        await deliver_in_each_way("amqp", tmp_path)
    kinds = list(map(type, frames))
    assert commands.Confirm.Select in kinds[: kinds.index(commands.Basic.Publish)]
    assert {frame.mandatory for frame in frames if isinstance(frame, commands.Basic.Publish)} == {True}
    assert {frame.properties.delivery_mode for frame in frames if isinstance(frame, header.ContentHeader)} == {2}
