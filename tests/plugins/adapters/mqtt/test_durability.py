"""A message counts as delivered only when the broker has taken it over."""

from esb_plugins.adapters.mqtt import peers
from support.durable_targets import assert_awaits_confirmation, deliver_in_each_way


async def test_the_target_mqtt_waits_for_the_acknowledgement(tmp_path):
    await assert_awaits_confirmation("mqtt", tmp_path)


async def test_the_target_mqtt_publishes_with_qos_1(tmp_path, monkeypatch):
    levels = set()
    read_packet = peers.read_packet

    async def recording(reader):
        first, content = await read_packet(reader)
        if first >> 4 == peers.PUBLISH:
            levels.add(first >> 1 & 3)
        return first, content

    monkeypatch.setattr(peers, "read_packet", recording)
    await deliver_in_each_way("mqtt", tmp_path)
    assert levels == {1}
